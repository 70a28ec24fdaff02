//! Runs the package on real systemd hosts.

#![allow(clippy::unwrap_used, reason = "helpers may fail the test")]

mod needs_hosts {
    use std::process::Command;

    fn play(program: &str, arguments: &[&str]) {
        let ended = Command::new(program).args(arguments).output().unwrap();
        let stdout = String::from_utf8_lossy(&ended.stdout);
        let stderr = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success(), "{stdout}\n{stderr}");
    }

    #[test]
    fn a_package_becomes_a_cluster_that_rolls_an_app_hot() {
        play(env!("CARGO_BIN_EXE_chaos-hosts"), &["--hosts", "3", "smoke"]);
    }

    #[test]
    #[ignore = "slow: make test-all runs it"]
    fn host_variables_hooks_crashes_and_drains_work_under_systemd() {
        play(env!("CARGO_BIN_EXE_chaos-hosts"), &["--hosts", "3", "smoke", "--full"]);
    }

    /// `make zoo` plays the others.
    #[test]
    fn an_ordinary_release_is_taken_as_it_is() {
        play(env!("CARGO_BIN_EXE_chaos-zoo"), &["plain_mix"]);
    }
}
