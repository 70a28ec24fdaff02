//! What an app is started with.

use jiff::Timestamp;
use relupd_core::ids::SettingsId;
use relupd_core::spec::Network;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Holds the number of the settings that a process was started with.
pub const SETTINGS: &str = "RELUPD_SETTINGS";

pub type Environment = BTreeMap<String, String>;

/// What an app is started with. It has no `Debug`, because the environment may contain secrets.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StartSettings {
    pub id: SettingsId,
    /// Excludes the host variables if systemd adds them.
    pub environment: Environment,
    /// The variables that hold secrets.
    pub secrets: Environment,
    /// The program's arguments, for the restart driver.
    pub arguments: Vec<String>,
    pub user: Option<String>,
    pub network: Network,
    pub host: HostSnapshot,
}

impl StartSettings {
    /// The environment as it is stored or executed, without the secrets.
    #[must_use]
    pub fn encoded_environment(&self) -> Environment {
        self.network.encode_into(self.environment.clone())
    }
}

/// Identifies the host variables that belong to a set of settings.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSnapshot {
    /// When a rollout picked them up.
    pub since: Timestamp,
    /// Whether that rollout deployed these settings. Later ones change no variables on a host that it skipped.
    pub is_first: bool,
}
