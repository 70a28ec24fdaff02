//! How simulated releases behave. A flaw may appear on only one host, where a canary may miss it.

use relupd_core::ids::ReleaseVersion;
use std::time::Duration;

/// How a version behaves on one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseBehaviour {
    pub health: HealthBehaviour,
    /// The relup from the previous version to this one.
    pub relup_up: RelupBehaviour,
    /// The relup from this version back to the previous one.
    pub relup_down: RelupBehaviour,
    pub boot: BootBehaviour,
    /// Some requests crash in a way of their own, which no health check notices.
    pub crashes: bool,
}

impl ReleaseBehaviour {
    pub const GOOD: Self = Self {
        health: HealthBehaviour::Good,
        relup_up: RelupBehaviour::Works,
        relup_down: RelupBehaviour::Works,
        boot: BootBehaviour::Succeeds,
        crashes: false,
    };
}

/// Results of health checks while the version runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthBehaviour {
    Good,
    Unhealthy,
    /// Passes at first, possibly for longer than a bake.
    UnhealthyAfter(Duration),
    /// Occasional rounds fail.
    Flaps {
        per_mille: u64,
    },
    /// The VM dies this long after the version started running.
    DiesAfter(Duration),
}

/// What a relup does in a running VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelupBehaviour {
    Works,
    /// There is no relup.
    Missing,
    /// Fails before the point of no return, but has already changed the environment.
    FailsEarly,
    /// `code_change` crashes: OTP replies, then restarts the VM.
    Crashes,
    /// `code_change` does not return. After its timeout, OTP treats it as a crash.
    Hangs,
    /// A process does not suspend, and OTP skips it silently. The relup succeeds, but that process is not
    /// migrated.
    SkipsProcess,
    /// `code_change` succeeds without migrating anything.
    Lies,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootBehaviour {
    Succeeds,
    /// The VM exits during boot.
    Fails,
    /// The VM neither exits nor connects.
    Hangs,
}

/// `only_on`: a host on which the version behaves differently.
#[derive(Clone, Debug)]
pub struct Release {
    pub version: ReleaseVersion,
    pub everywhere: ReleaseBehaviour,
    pub only_on: Option<(usize, ReleaseBehaviour)>,
}

/// How many of 1000 releases have a flaw.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseOdds {
    pub flawed: u64,
    /// How many of 1000 flaws appear on only one host.
    pub on_one_host: u64,
}

impl ReleaseOdds {
    pub const NONE: Self = Self { flawed: 0, on_one_host: 0 };
}
