//! Formats an app's settings: the changes in a spec, the diff against what is running, and the history.

use super::plan::revision_text;
use crate::output::{human, one_line, table};
use jiff::Timestamp;
use relupd_proto::api::v1;

const ONCE_PASSED: &str = "once the running version passes the checks, otherwise with the next rollout";

/// Says when a change applies, e.g. `PORT, LANG: takes effect with the next rollout, by restart: ...`.
pub(crate) fn change_text(change: &v1::SpecChange, app: &str) -> String {
    let when = match change.effect() {
        v1::Effect::Unspecified => "at a time that this relupctl is too old to show".to_owned(),
        v1::Effect::Restart => {
            format!("with the next rollout, by restart: `relupctl deploy` or `relupctl plan {app}`")
        }
        v1::Effect::OncePassed => ONCE_PASSED.to_owned(),
        v1::Effect::Leave => {
            let nodes = change.leaving.join(", ");
            format!("with the next rollout, which removes the app from {nodes}: `relupctl plan {app}`")
        }
        v1::Effect::AtOnce => "immediately".to_owned(),
        v1::Effect::Setup => format!("when you pass them to `relupctl app setup {app}` on each host"),
    };
    one_line(&format!("{}: takes effect {when}", change.names.join(", ")))
}

pub(crate) fn diff_text(diff: &v1::DiffAppResponse) -> String {
    let v1::DiffAppResponse { app, version, settings, changes, hosts } = diff;
    let revision = format!("{app} {version} runs with settings {settings}");
    let mut parts = Vec::new();
    if changes.is_empty() {
        parts.push(format!("{revision}, which match its spec"));
    } else {
        let mut table = table(&["setting", "running", "spec"]);
        for change in changes {
            table.add_row([change.key.clone(), human::or_dash(&change.runs), human::or_dash(&change.spec)]);
        }
        parts.push(format!("{revision}, which differ from its spec"));
        parts.push(table.text());
    }
    if !hosts.is_empty() {
        let hosts = hosts.iter().map(|host| format!("\n- {}: {}", host.node_name, host.names.join(", ")));
        parts.push(format!("host variables changed since the app started:{}", String::from_iter(hosts)));
    }
    parts.join("\n\n")
}

/// How to deploy the differences.
pub(crate) fn diff_hints(diff: &v1::DiffAppResponse) -> Vec<String> {
    let is_health = |change: &v1::SettingDiff| change.key.starts_with("health.");
    let mut hints = Vec::new();
    if diff.changes.iter().any(is_health) {
        hints.push(format!("health checks take effect {ONCE_PASSED}"));
    }
    if !diff.hosts.is_empty() || !diff.changes.iter().all(is_health) {
        hints.push(format!("to apply these changes, deploy the app, or run `relupctl plan {}`", diff.app));
    }
    hints
}

pub(crate) fn history_text(app: &v1::App, revisions: &[v1::PastPair], now: Timestamp) -> String {
    if revisions.is_empty() {
        return format!("no rollout of {} has completed yet", app.name);
    }
    let columns = ["version", "settings", "since", "by", "changed", "commit"];
    let shown = columns.len() - usize::from(revisions.iter().all(|revision| revision.commit.is_none()));
    let mut table = table(&columns[..shown]);
    for revision in revisions {
        let cells = [
            revision.version.clone(),
            revision.settings.clone(),
            human::ago(revision.since.as_ref(), now),
            human::or_dash(&revision.by),
            human::or_dash(&revision.changed.join(", ")),
            human::or_dash(&revision.commit.as_ref().map(human::commit).unwrap_or_default()),
        ];
        table.add_row(cells.into_iter().take(shown));
    }
    let unusable = revisions.iter().filter(|revision| !revision.unusable.is_empty());
    let unusable: Vec<String> = unusable.map(|revision| format!("- {}", revision_text(revision))).collect();
    if unusable.is_empty() { table.text() } else { format!("{}\n\n{}", table.text(), unusable.join("\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_states_when_it_takes_effect() {
        let change = |effect: v1::Effect, names: &str| v1::SpecChange {
            names: names.split(' ').map(str::to_owned).collect(),
            effect: effect.into(),
            leaving: vec!["web-3".to_owned()],
        };
        for (effect, names, text) in [
            (
                v1::Effect::Restart,
                "PORT LANG",
                "PORT, LANG: takes effect with the next rollout, by restart: `relupctl deploy` or `relupctl plan shop`",
            ),
            (
                v1::Effect::Leave,
                "nodes.labels",
                "nodes.labels: takes effect with the next rollout, which removes the app from web-3: `relupctl plan shop`",
            ),
            (v1::Effect::AtOnce, "upgrade.canary", "upgrade.canary: takes effect immediately"),
        ] {
            assert_eq!(change_text(&change(effect, names), "shop"), text);
        }
    }

    #[test]
    fn a_plan_is_proposed_only_for_what_needs_one() {
        let diff = |keys: &[&str]| v1::DiffAppResponse {
            app: "shop".to_owned(),
            changes: keys
                .iter()
                .map(|&key| v1::SettingDiff { key: key.to_owned(), ..Default::default() })
                .collect(),
            ..Default::default()
        };
        assert!(diff_hints(&diff(&[])).is_empty());
        assert_eq!(diff_hints(&diff(&["health.interval"])).len(), 1);
        let hints = diff_hints(&diff(&["environment.PORT"]));
        assert!(hints.len() == 1 && hints[0].contains("`relupctl plan shop`"), "{hints:?}");
    }
}
