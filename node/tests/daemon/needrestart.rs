//! The package's override for needrestart, evaluated as needrestart evaluates it.

use std::fs;
use std::process::Command;

const OVERRIDE: &str = include_str!("../../../deploy/debian/needrestart.conf");

/// Prints the units that needrestart would restart. Its arguments are the override and the units.
const RESTARTED: &str = r#"
    use strict;
    use warnings FATAL => 'all';
    our %nrconf = (override_rc => {qr(^dbus) => 0});
    eval shift;
    die $@ if $@;
    for my $unit (@ARGV) {
        my ($rule) = grep { $unit =~ /$_/ } keys %{$nrconf{override_rc}};
        print "$unit\n" if !defined $rule || $nrconf{override_rc}{$rule};
    }"#;

#[test]
fn needrestart_restarts_no_unit_that_runs_an_app() {
    let units = tempfile::tempdir().unwrap();
    for (unit, drop_in) in [("web@1.service", "10-relupd.conf"), ("nginx.service", "override.conf")] {
        let directory = units.path().join(format!("{unit}.d"));
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join(drop_in), "").unwrap();
    }
    let spared = [
        "dbus.service",
        "relupd-app@shop.service",
        "relupd-app-b@shop.service",
        "relupd-run@shop.service",
        "relupd-upgrade.service",
        "web@1.service",
    ];
    let restarted = ["relupd.service", "nginx.service", "web@10.service", "my-web@1.service"];
    let text = OVERRIDE.replace("/etc/systemd/system", &units.path().to_string_lossy());
    let output =
        Command::new("perl").args(["-e", RESTARTED, &text]).args(spared).args(restarted).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(Vec::from_iter(String::from_utf8_lossy(&output.stdout).lines()), restarted);
}
