//! Builds the risks that both programs describe: relupctl knows more about some, and a 0.6.0 daemon reports none.

use super::authors::LostEntry;
use super::kind::{FORCE, Risk, RiskKind, SKIP_NODE, TO};
use crate::{Message, message};
use std::fmt::Display;

/// A refusal travels in a header, so its lists are cut off.
const MAX_LISTED: usize = 10;

fn listed(items: impl IntoIterator<Item = impl Display>) -> String {
    let items = Vec::from_iter(items.into_iter().map(|item| item.to_string()));
    match items.split_at_checked(MAX_LISTED) {
        Some((first, more)) if !more.is_empty() => format!("{} and {} more", first.join(", "), more.len()),
        Some(_) | None => items.join(", "),
    }
}

/// The names of migrations, newest first, because they start with a date or a number.
fn migrations(paths: &[String]) -> String {
    listed(paths.iter().rev().map(|path| path.split_once("migrations/").map_or(&**path, |(_, name)| name)))
}

impl Risk {
    /// `None` without entries.
    pub fn overwrites_spec<'e>(entries: impl IntoIterator<Item = &'e LostEntry>) -> Option<Self> {
        let names = Vec::from_iter(entries.into_iter().map(|LostEntry { name, by, .. }| match by {
            Some(by) if !by.is_empty() => format!("{name} (by {by})"),
            Some(_) | None => name.clone(),
        }));
        (!names.is_empty()).then(|| {
            let what = message!(
                "this undoes changes to the spec that your copy lacks: {}", listed(names);
                hint: "to keep them, copy them into your spec from `relupctl app show APP`"
            );
            Self::new(RiskKind::OverwritesSpec, what)
        })
    }

    #[must_use]
    pub fn uncommitted_work(by: &str, version: &str) -> Self {
        let what = message!(
            "{by} deployed changes that were not committed, as {version}, so this may undo them";
            hint: "ask whether your checkout has them"
        );
        Self::new(RiskKind::UncommittedWork, what)
    }

    /// `rollout` is the rollback that `by` started.
    #[must_use]
    pub fn rolled_back(app: &str, version: &str, by: &str, rollout: &str) -> Self {
        let what = message!(
            "{by} rolled back {version} in rollout {rollout}, and this deploys it again";
            hint: "revert or fix its commit first; to apply only new secrets, run `relupctl plan {app}`"
        );
        Self::new(RiskKind::FailedRelease, what)
    }

    /// `None` if no migration is `added`.
    #[must_use]
    pub fn missing_task(added: &[String]) -> Option<Self> {
        (!added.is_empty()).then(|| {
            let what = message!(
                "no task runs these new migrations, so the release may meet an old schema: {}", migrations(added);
                hint: "add a [[task]] to the spec; if they run in another way, write `task = []` above its first [section]"
            );
            Self::new(RiskKind::MissingTask, what)
        })
    }

    /// `None` if no migration is `kept`.
    #[must_use]
    pub fn crosses_migration(version: &str, kept: &[String]) -> Option<Self> {
        (!kept.is_empty()).then(|| {
            let kept = migrations(kept);
            let what =
                format!("the database may not fit {version}, because these migrations stay applied: {kept}");
            Self::new(RiskKind::CrossesMigration, what)
        })
    }

    /// `None` without names.
    #[must_use]
    pub fn restores_secrets(names: &[String]) -> Option<Self> {
        (!names.is_empty()).then(|| {
            let what = message!(
                "these secrets go back to their earlier values: {}", listed(names);
                hint: "if one of those has been revoked or has leaked, add --keep-settings to roll back only the code"
            );
            Self::new(RiskKind::RestoresSecrets, what)
        })
    }

    /// `failure` says what became of the last deploy. The rollback would go from `current` to `target`.
    #[must_use]
    pub fn already_rolled_back(failure: &str, current: &str, target: &str) -> Self {
        let what = format!("{failure}, so a rollback now also removes {current}, which ran before it");
        // The version that runs does not name an earlier revision.
        let flags = if target == current { FORCE.to_owned() } else { format!("{TO} {target}") };
        Self { flags, ..Self::new(RiskKind::AlreadyRolledBack, what) }
    }

    /// `None` without names.
    #[must_use]
    pub fn unreachable_hosts(names: &[String]) -> Option<Self> {
        let is = match names {
            [] => return None,
            [_] => "is",
            [..] => "are",
        };
        let what = message!(
            "{} {is} unreachable; a host that is only cut off keeps serving the old revision until it returns, even \
             against a migrated database",
            names.join(" and ")
        );
        let flags = Vec::from_iter(names.iter().map(|name| format!("{SKIP_NODE} {name}"))).join(" ");
        Some(Self { flags, ..Self::new(RiskKind::UnreachableHost, what) })
    }

    /// A rollout restarts the app on `nodes`, and no other instance is healthy. `None` without nodes.
    #[must_use]
    pub fn stops_last_healthy(app: &str, nodes: &[String]) -> Option<Self> {
        (!nodes.is_empty()).then(|| {
            let nodes = nodes.join(" and ");
            let what =
                format!("{app} has no healthy instance besides {nodes}, so a restart there takes it down");
            Self::new(RiskKind::Downtime, what)
        })
    }

    /// Each of the `harms` completes "draining NODE". `None` without any.
    #[must_use]
    pub fn drains(node: &str, harms: &[String]) -> Option<Self> {
        (!harms.is_empty())
            .then(|| Self::new(RiskKind::Downtime, format!("draining {node} {}", harms.join(", and "))))
    }

    #[must_use]
    pub fn stops_app(app: &str) -> Self {
        let what = Message::from(format!(
            "this stops every instance, so the site goes down until you run `relupctl app start {app}`"
        ));
        Self::new(RiskKind::Downtime, what)
    }
}
