//! The releases and settings of one app, with flaws that are drawn from the seed.

use super::release::{
    BootBehaviour, HealthBehaviour, Release, ReleaseBehaviour, ReleaseOdds, RelupBehaviour,
};
use super::settings::Setting;
use crate::random::Random;
use relupd_core::ids::ReleaseVersion;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// All versions of one app, oldest first.
    pub releases: Vec<Release>,
    /// For each value of `VARIABLE`.
    pub settings: Vec<Setting>,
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
