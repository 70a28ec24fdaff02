//! The settings of a simulated app: which ones its next VM starts with, and how they affect it.

use super::ServiceManager;
use super::release::ReleaseOdds;
use super::state::HostState;
use crate::random::Random;
use relupd_core::ids::{ReleaseVersion, SettingsId};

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

    fn on(self, host: usize) -> SettingsBehaviour {
        match self.only_on {
            Some((only, flawed)) if only == host => flawed,
            Some(_) | None => self.everywhere,
        }
    }
}

impl HostState {
    /// The settings for the next VM of this version. A service manager that starts apps automatically reads the
    /// pointers each time. With any other, the daemon passes the settings that it has prepared.
    pub(super) fn next_settings(&self, version: &ReleaseVersion) -> SettingsId {
        match self.setup.manager {
            ServiceManager::Restarts => {
                let pointers = self.disk.pointers();
                pointers.start_of(pointers.next_start(version))
            }
            ServiceManager::OnRequest => self.prepared.unwrap_or_default(),
        }
    }

    /// How a VM that was started with these settings behaves on this host.
    pub(super) fn behaviour_with(&self, settings: SettingsId) -> SettingsBehaviour {
        let value = self.settings.get(&settings).and_then(|spec| spec.environment.get(VARIABLE));
        let value = value.and_then(|value| value.parse::<usize>().ok());
        let setting = value.and_then(|value| self.catalog.settings.get(value));
        setting.map_or(SettingsBehaviour::Works, |setting| setting.on(self.setup.host))
    }
}
