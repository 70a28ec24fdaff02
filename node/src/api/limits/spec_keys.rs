//! Checks which keys of a spec a limited key changes. `relupd_core::spec` declares the ones that it may change.

use super::key::LimitedKey;
use crate::api::error::Denied;
use crate::api::view;
use relupd_core::spec::{AppSpec, limited_key_may_change};

impl LimitedKey<'_> {
    /// Fails if the specs differ in a key that a limited key may not change, and names each one.
    pub(super) fn may_change(self, before: &AppSpec, after: &AppSpec) -> Result<(), Denied> {
        let mut keys = view::settings::changed_by_author(before, after);
        // A secret is listed too when `[environment]` starts or stops using it.
        keys.retain(|key| !limited_key_may_change(key) && !key.starts_with("secret."));
        if keys.is_empty() {
            return Ok(());
        }
        Err(self.refusal(format!("change `{}` in the spec", keys.join("`, `"))))
    }
}
