//! Notices that a deploy reverts somebody's change to the spec. A deploy that changes only the spec records no commit, so
//! the ancestry of the deployed commit does not show it.

use crate::project::{Project, Selected};
use relupd_proto::api::v1;
use toml::{Table, Value};

/// `changed_keys` differ between the cluster's spec and `selected`. If this checkout has not changed one of them since the
/// deployed commit, something that it lacks has.
pub(super) fn warning(
    project: &Project,
    environment: Option<&str>,
    selected: &Selected,
    deployed: &v1::Commit,
    changed_keys: &[String],
) -> Option<String> {
    // Without a usable spec in that commit there is nothing to compare. The plan still lists the changes.
    let then = project.at_commit(&deployed.id)?.select(environment).ok()?;
    describe(changed_keys, &then.text.parse().ok()?, &selected.text.parse().ok()?)
}

/// The keys whose old defaults a raise of the format has written into the cluster's spec. They may be nobody's change.
const SET_BY_A_RAISE: [&str; 5] = [
    "upgrade.already_unhealthy",
    "upgrade.gates.http_5xx",
    "upgrade.gates.latency",
    "upgrade.old_code",
    "upgrade.unreachable",
];

fn describe(changed_keys: &[String], then: &Table, now: &Table) -> Option<String> {
    let is_reset = |key: &&str| SET_BY_A_RAISE.contains(key) && value(now, key).is_none();
    let (reset, undone): (Vec<_>, Vec<_>) =
        unchanged(changed_keys, then, now).into_iter().partition(is_reset);
    let mut parts = Vec::new();
    if !undone.is_empty() {
        let keys = undone.join(", ");
        parts.push(format!(
            "this undoes changes to the spec that were made after the deployed commit: {keys}"
        ));
    }
    if !reset.is_empty() {
        parts.push(format!(
            "the spec does not set these keys, so they change to their defaults: {}",
            reset.join(", ")
        ));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

fn unchanged<'k>(keys: &'k [String], then: &Table, now: &Table) -> Vec<&'k str> {
    keys.iter().map(String::as_str).filter(|key| value(then, key) == value(now, key)).collect()
}

/// For a key within a list, the whole list.
fn value<'t>(table: &'t Table, key: &str) -> Option<&'t Value> {
    let (first, rest) = key.split_once('.').unwrap_or((key, ""));
    match table.get(first.split('[').next()?)? {
        Value::Table(inner) if !rest.is_empty() => value(inner, rest),
        found => Some(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_that_a_raise_has_kept_is_not_blamed_on_a_colleague() {
        let file = Table::new();
        let warning = describe(&["upgrade.old_code".to_owned()], &file, &file).unwrap();
        assert_eq!(
            warning,
            "the spec does not set these keys, so they change to their defaults: upgrade.old_code"
        );
    }

    #[test]
    fn a_key_that_this_checkout_did_not_change_was_changed_elsewhere() {
        let then = "keep = 3\nenvironment.A = '1'\nhealth.check = [{ tcp = 'a' }]".parse().unwrap();
        let now = "keep = 3\nenvironment.A = '2'\nhealth.check = [{ tcp = 'b' }]".parse().unwrap();
        let keys = ["keep", "environment.A", "environment.B", "health.check[1].tcp"].map(str::to_owned);
        assert_eq!(unchanged(&keys, &then, &now), ["keep", "environment.B"]);
    }
}
