//! The keys of a spec that a limited key may change. The others reach beyond the app: its user and files, its hosts,
//! ports and domains, what root installs, and what would still block a drain after its rollout has been aborted.

use super::key::LimitedKey;
use crate::api::error::Denied;
use crate::api::view;
use relupd_core::spec::AppSpec;

/// An entry that ends in a dot stands for the names that users choose below it.
const ALLOWED: &[&str] = &[
    "environment.",
    "secret.",
    "task.",
    "hooks.before_stop",
    "hooks.after_start",
    "hooks.timeout",
    "paths.writable",
    "service.stop_grace",
    "health.check.",
    "health.interval",
    "health.healthy_after",
    "health.unhealthy_after",
    "health.start_grace",
    "health.restart_after",
    "health.restart_stuck",
    "upgrade.method",
    "upgrade.restart",
    "upgrade.drain",
    "upgrade.hold_drain",
    "upgrade.canary",
    "upgrade.promote",
    "upgrade.max_in_flight",
    "upgrade.max_unavailable",
    "upgrade.bake",
    "upgrade.canary_bake",
    "upgrade.permanent",
    "upgrade.on_failure",
    "upgrade.already_unhealthy",
    "upgrade.unreachable",
    "upgrade.progress_deadline",
    "upgrade.rollout_deadline",
    "upgrade.revert_deadline",
    "upgrade.orphan",
    "upgrade.orphan_after",
    "upgrade.orphan_stagger",
    "upgrade.old_code",
    "upgrade.old_code_wait",
    "upgrade.max_suspend",
    "upgrade.stateful",
    "upgrade.safe_modules",
    "upgrade.restart_children",
    "upgrade.after_load.eval",
    "upgrade.after_load.covers",
    "upgrade.after_load.timeout",
    "upgrade.gates.crashes",
    "upgrade.gates.errors",
    "upgrade.gates.memory",
    "upgrade.gates.http_5xx",
    "upgrade.gates.latency",
    "upgrade.gates.peers",
    "upgrade.gates.min_requests",
];

fn is_allowed(key: &str) -> bool {
    ALLOWED.iter().any(|allowed| key == *allowed || (allowed.ends_with('.') && key.starts_with(allowed)))
}

impl LimitedKey<'_> {
    pub(super) fn may_change(self, before: &AppSpec, after: &AppSpec) -> Result<(), Denied> {
        let mut keys = view::settings::changed_keys(before, after);
        keys.retain(|key| !is_allowed(key));
        if keys.is_empty() {
            return Ok(());
        }
        Err(self.refusal(format!("change `{}` in the spec", keys.join("`, `"))))
    }
}
