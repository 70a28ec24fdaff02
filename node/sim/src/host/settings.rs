//! The settings of a simulated app: how they affect its VM.

use super::release::ReleaseOdds;
use crate::random::Random;

/// The environment variable that an app's behaviour depends on.
pub const VARIABLE: &str = "MODE";

/// The number of values of `VARIABLE`. The first one is harmless.
pub const VALUES: u64 = 5;

/// How an app behaves with one value. `only_on`: a host on which it behaves differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    pub everywhere: SettingsBehaviour,
    pub only_on: Option<(usize, SettingsBehaviour)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingsBehaviour {
    Works,
    /// The app runs, and fails its health checks.
    Unhealthy,
    /// The VM exits during boot.
    CannotBoot,
}

impl Setting {
    pub const GOOD: Self = Self { everywhere: SettingsBehaviour::Works, only_on: None };

    /// Draws one for each value.
    pub fn draw_all(random: &mut Random, hosts: usize, odds: &ReleaseOdds) -> Vec<Self> {
        let one = |value| {
            if value == 0 || !random.chance(odds.flawed) {
                return Self::GOOD;
            }
            let flawed =
                if random.chance(500) { SettingsBehaviour::Unhealthy } else { SettingsBehaviour::CannotBoot };
            if random.chance(odds.on_one_host) {
                let host = usize::try_from(random.below(hosts as u64)).unwrap_or_default();
                Self { only_on: Some((host, flawed)), ..Self::GOOD }
            } else {
                Self { everywhere: flawed, only_on: None }
            }
        };
        (0..VALUES).map(one).collect()
    }

    pub(super) fn on(self, host: usize) -> SettingsBehaviour {
        match self.only_on {
            Some((only, flawed)) if only == host => flawed,
            Some(_) | None => self.everywhere,
        }
    }
}
