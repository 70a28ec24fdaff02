//! Requirements of some tests that no package can provide. Such a test is in a module named after the requirement, and
//! fails without it. The check runner asks what this machine lacks, and leaves those modules out by name.

use crate::crash::cannot_mount;
use crate::hosts::rig::sandbox;
use relupd_net::transport::MulticastGroup;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Where `deploy/setup.sh` installs conda-forge's Erlang and Elixir.
pub const NEWEST_OTP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/conda/elixir");

/// The modules whose tests cannot run on this machine, each with the reason.
#[must_use]
pub fn unmet() -> Vec<(&'static str, String)> {
    [
        ("needs_hosts", sandbox::missing()),
        ("needs_mounts", cannot_mount()),
        ("needs_multicast", no_multicast()),
        ("needs_newest_otp", no_newest_otp()),
        ("needs_otp_25", other_otp()),
    ]
    .into_iter()
    .filter_map(|(module, why)| Some((module, why?)))
    .collect()
}

fn no_multicast() -> Option<String> {
    let echo = || -> anyhow::Result<usize> {
        let MulticastGroup { receiver, sender } = MulticastGroup::join(Ipv4Addr::LOCALHOST.into())?;
        receiver.set_nonblocking(false)?;
        receiver.set_read_timeout(Some(Duration::from_secs(1)))?;
        sender.send(b"?")?;
        Ok(receiver.recv(&mut [0; 1])?)
    };
    echo().err().map(|error| format!("the loopback network has no multicast: {error:#}"))
}

fn no_newest_otp() -> Option<String> {
    let is_missing = !Path::new(NEWEST_OTP).join("bin/mix").exists();
    is_missing.then(|| {
        "the newest OTP is missing; `deploy/setup.sh newest-otp` installs it with micromamba".to_owned()
    })
}

fn other_otp() -> Option<String> {
    let ask = "io:put_chars(erlang:system_info(otp_release)), halt().";
    match Command::new("erl").args(["-noshell", "-eval", ask]).output() {
        Ok(output) if output.stdout == b"25" => None,
        Ok(output) => {
            Some(format!("OTP {} is installed, not OTP 25", String::from_utf8_lossy(&output.stdout)))
        }
        Err(error) => Some(format!("cannot run erl: {error}")),
    }
}
