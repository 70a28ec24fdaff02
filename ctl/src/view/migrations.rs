//! Names the migrations that a plan adds or leaves applied.

use super::risks;
use crate::output::human;
use relupd_core::risk::RiskKind;
use relupd_proto::api::v1;

/// A first deploy can have hundreds. JSON lists them all.
const MAX_LISTED: usize = 10;

pub(crate) fn plan_text(plan: &v1::Plan) -> Vec<String> {
    let Some(migrations) = &plan.migrations else { return Vec::new() };
    let mut parts = Vec::new();
    if !migrations.added.is_empty() {
        let count = human::count(migrations.added.len(), "new migration");
        let unless_run = if plan.tasks.is_empty() { ", but no task will run" } else { "" };
        parts.push(format!("{count}{unless_run}: {}", file_names(&migrations.added)));
    }
    if !risks::includes(&plan.risks, RiskKind::CrossesMigration) {
        parts.extend(kept_text(migrations).map(|text| format!("warning: {text}")));
    }
    parts
}

pub(crate) fn kept_text(migrations: &v1::Migrations) -> Option<String> {
    if migrations.incomplete {
        return Some(
            "cannot compare the migrations of these releases; any that have run stay applied".to_owned(),
        );
    }
    if migrations.kept.is_empty() {
        return None;
    }
    Some(format!(
        "the database may not fit this release, because these migrations stay applied: {}",
        file_names(&migrations.kept)
    ))
}

/// Names start with a date or a number, so the last ones are the newest.
fn file_names(paths: &[String]) -> String {
    let earlier = paths.len().saturating_sub(MAX_LISTED);
    let names = paths[earlier..]
        .iter()
        .map(|path| path.split_once("migrations/").map_or(path.as_str(), |(_, name)| name));
    let names = Vec::from_iter(names).join(", ");
    if earlier == 0 { names } else { format!("{names} and {earlier} more") }
}
