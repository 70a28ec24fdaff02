//! The shell functions with which relupctl runs apt on a host.

use std::process::Command;

const APT: &str = include_str!("../src/hosts/scripts/apt.sh");

/// Each installed package makes the service of its name outdated. As on Ubuntu, needrestart then restarts all outdated
/// services, unless it is suspended. `timeout` stands in for needrestart, which it would run.
const HOST: &str = r#"
    unset NEEDRESTART_SUSPEND
    echo 'NEEDRESTART-SVC: earlier.service' >outdated
    timeout() { [ "$2 $3" = 'needrestart -b' ] && echo 'NEEDRESTART-VER: 3.6' && cat outdated; }
    apt_get() {
        for package; do :; done
        echo "NEEDRESTART-SVC: $package.service" >>outdated
        printenv NEEDRESTART_SUSPEND || mv outdated restarted
    }"#;

#[test]
fn apt_restarts_no_service_and_names_each_that_it_made_outdated_once() {
    let host = tempfile::tempdir().unwrap();
    let installs = "install_packages postgresql; install_packages relupd-app@shop; install_packages cron";
    let script = format!("{HOST}\n{}\n{installs}", APT.replace("apt-get", "apt_get"));
    let output = Command::new("sh").args(["-ec", &script]).current_dir(host.path()).output().unwrap();
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(!host.path().join("restarted").exists());
    let warning = "progress: warning: apt replaced files that these services use, so they await a restart";
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        format!("{warning}: postgresql.service\n{warning}: cron.service\n")
    );
}
