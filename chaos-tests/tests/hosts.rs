//! Runs relupd on real systemd hosts, if this machine can boot them.

#![allow(clippy::unwrap_used, reason = "helpers may fail the test")]

use chaos_tests::hosts::sandbox;
use std::process::Command;

fn can_boot() -> bool {
    let missing = sandbox::missing();
    if let Some(why) = &missing {
        eprintln!("SKIPPED: {why}");
    }
    missing.is_none()
}

fn play(program: &str, arguments: &[&str]) {
    let ended = Command::new(program).args(arguments).output().unwrap();
    let stdout = String::from_utf8_lossy(&ended.stdout);
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "{stdout}\n{stderr}");
}

#[test]
fn a_package_becomes_a_cluster_that_rolls_an_app_hot() {
    if can_boot() {
        play(env!("CARGO_BIN_EXE_chaos-hosts"), &["--hosts", "3", "smoke"]);
    }
}

/// `make zoo` plays the others.
#[test]
fn ordinary_releases_are_taken_as_they_are() {
    if can_boot() {
        play(env!("CARGO_BIN_EXE_chaos-zoo"), &["plain_mix", "new-child", "vm-args-src", "no-erts"]);
    }
}
