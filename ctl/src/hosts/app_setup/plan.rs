//! What `app setup` sets up, and the record of each step.

use super::listen_args::ListenArgs;
use serde::Serialize;
use std::path::PathBuf;

/// The user that relupd runs as. It owns the release roots.
pub(crate) const DAEMON_USER: &str = "relupd";

/// The validated arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setup {
    pub(crate) app: String,
    pub(crate) user: String,
    pub(crate) root: PathBuf,
    pub(crate) unit: String,
    pub(crate) program: Option<PathBuf>,
    pub(crate) arguments: Vec<String>,
    pub(crate) listen: ListenArgs,
}

impl Setup {
    /// Whether the unit is the package's own template.
    pub(crate) fn is_template(&self) -> bool {
        self.unit == self.template()
    }

    pub(crate) fn template(&self) -> String {
        format!("relupd-app@{}.service", self.app)
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Step {
    pub(crate) what: String,
    pub(crate) changed: bool,
}
