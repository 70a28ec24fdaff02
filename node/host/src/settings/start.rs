//! What an app is started with.

use jiff::Timestamp;
use relupd_core::ids::SettingsId;
use relupd_core::spec::Network;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Tells a process with which settings it was started.
pub const SETTINGS: &str = "RELUPD_SETTINGS";

/// Variables of an app.
pub type Environment = BTreeMap<String, String>;

/// What an app is started with. It has no `Debug`, because the environment may contain secrets.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StartSettings {
    pub id: SettingsId,
    /// Without the host's own variables, if systemd adds these.
    pub environment: Environment,
    /// The variables that hold secrets.
    pub secrets: Environment,
    /// Of the program, for the restart driver.
    pub arguments: Vec<String>,
    pub user: Option<String>,
    /// Which of the host's own variables belong to them.
    pub network: Network,
    pub host: Taken,
}

impl StartSettings {
    /// The environment as it is stored or executed, without the secrets.
    #[must_use]
    pub fn encoded_environment(&self) -> Environment {
        self.network.encode_into(self.environment.clone())
    }
}

/// Which of the host's own variables belong to settings.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// When a rollout took them.
    pub since: Timestamp,
    /// Whether these settings came with that rollout. Later ones change nothing on a host that sat it out.
    pub is_first: bool,
}
