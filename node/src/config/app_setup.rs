//! Completes a spec with what `relupctl app setup` recorded on this host.

use super::settings::Settings;
use relupd_core::spec::{AppSpec, ResolveError};
use std::borrow::Cow;

impl Settings {
    /// The file is read each time, so that a setup takes effect without a restart.
    pub(crate) fn complete<'s>(&self, spec: &'s AppSpec) -> Result<Cow<'s, AppSpec>, ResolveError> {
        if !spec.follows_setup() {
            return Ok(Cow::Borrowed(spec));
        }
        let path = self.app_variables.join(format!("{}.setup", spec.name));
        let not_set_up = |why: &str| ResolveError::NotSetUp {
            app: spec.name.clone(),
            reason: format!("{}: {why}", path.display()),
        };
        let text = std::fs::read_to_string(&path).map_err(|error| not_set_up(&error.kind().to_string()))?;
        Ok(Cow::Owned(spec.with_setup(toml::from_str(&text).map_err(|error| not_set_up(error.message()))?)))
    }
}
