//! How simulated releases behave. A flaw may appear on only one host, where a canary may miss it.

use super::settings::Setting;
use crate::random::Random;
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

#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// All versions of one app, oldest first.
    pub releases: Vec<Release>,
    /// For each value of `VARIABLE`.
    pub settings: Vec<Setting>,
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

impl Catalog {
    /// The first version, which initially runs everywhere, has no flaw.
    pub fn draw(random: &mut Random, versions: &[ReleaseVersion], hosts: usize, odds: &ReleaseOdds) -> Self {
        let releases = versions.iter().enumerate().map(|(index, version)| {
            let (mut everywhere, mut only_on) = (ReleaseBehaviour::GOOD, None);
            if index > 0 && random.chance(odds.flawed) {
                let flawed = draw_flaw(random);
                if random.chance(odds.on_one_host) {
                    let host = random.below(hosts as u64);
                    only_on = Some((usize::try_from(host).unwrap_or_default(), flawed));
                } else {
                    everywhere = flawed;
                }
            }
            everywhere.crashes = index > 0 && random.split(index as u64).chance(odds.flawed / 4);
            Release { version: version.clone(), everywhere, only_on }
        });
        Self { releases: releases.collect(), settings: Vec::new() }
    }

    /// Unknown versions have no flaw.
    pub fn on(&self, host: usize, version: &ReleaseVersion) -> ReleaseBehaviour {
        let Some(release) = self.releases.iter().find(|release| release.version == *version) else {
            return ReleaseBehaviour::GOOD;
        };
        match release.only_on {
            Some((only, flawed)) if only == host => flawed,
            Some(_) | None => release.everywhere,
        }
    }

    /// The behaviour of the relup between two versions. OTP takes both directions from the newer version's
    /// relup (release_handler(3), `install_release`).
    pub fn relup_behaviour(&self, host: usize, from: &ReleaseVersion, to: &ReleaseVersion) -> RelupBehaviour {
        let age =
            |version: &ReleaseVersion| self.releases.iter().position(|release| release.version == *version);
        match (age(from), age(to)) {
            (Some(old), Some(new)) if old < new => self.on(host, to).relup_up,
            (Some(_), Some(_)) => self.on(host, from).relup_down,
            (None, _) | (_, None) => RelupBehaviour::Missing,
        }
    }
}

fn draw_flaw(random: &mut Random) -> ReleaseBehaviour {
    let seconds = |random: &mut Random, low, high| Duration::from_secs(random.between(low, high));
    let good = ReleaseBehaviour::GOOD;
    match random.below(14) {
        0 => ReleaseBehaviour { health: HealthBehaviour::Unhealthy, ..good },
        1 => ReleaseBehaviour { health: HealthBehaviour::UnhealthyAfter(seconds(random, 1, 120)), ..good },
        2 => {
            ReleaseBehaviour { health: HealthBehaviour::Flaps { per_mille: random.between(50, 500) }, ..good }
        }
        3 => ReleaseBehaviour { health: HealthBehaviour::DiesAfter(seconds(random, 1, 120)), ..good },
        4 => ReleaseBehaviour { relup_up: RelupBehaviour::Missing, ..good },
        5 => ReleaseBehaviour { relup_up: RelupBehaviour::FailsEarly, ..good },
        6 => ReleaseBehaviour { relup_up: RelupBehaviour::Crashes, ..good },
        7 => ReleaseBehaviour { relup_up: RelupBehaviour::Hangs, ..good },
        8 => ReleaseBehaviour { relup_up: RelupBehaviour::SkipsProcess, ..good },
        13 => ReleaseBehaviour { relup_up: RelupBehaviour::Lies, ..good },
        9 => ReleaseBehaviour { boot: BootBehaviour::Fails, ..good },
        10 => ReleaseBehaviour { boot: BootBehaviour::Hangs, ..good },
        // Unhealthy, with no relup down.
        11 if random.chance(500) => ReleaseBehaviour {
            health: HealthBehaviour::Unhealthy,
            relup_down: RelupBehaviour::Missing,
            ..good
        },
        // Unhealthy, and the relup down leaves the old version unhealthy until it is restarted.
        11 => {
            ReleaseBehaviour { health: HealthBehaviour::Unhealthy, relup_down: RelupBehaviour::Lies, ..good }
        }
        _ => ReleaseBehaviour {
            health: HealthBehaviour::Unhealthy,
            relup_down: RelupBehaviour::Crashes,
            ..good
        },
    }
}
