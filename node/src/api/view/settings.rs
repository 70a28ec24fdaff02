//! Compares a spec with the running settings, and lists an app's committed revisions. Only `diff` shows values, and
//! only values from specs.

use super::{node_name, node_names, optional, time};
use relupd_core::format::FactOrText;
use relupd_core::spec::{AppSpec, to_toml};
use relupd_core::state::ClusterState;
use relupd_core::state::app::{App, HistoryEntry};
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Because, Plan, PlanStep};
use relupd_core::words;
use relupd_proto::api::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use toml::{Table, Value};

/// The spec section with the labels that a node needs to run the app.
const PLACEMENT: &str = "nodes.labels";

/// The spec of the app's committed revision; `None` before the first rollout.
pub(crate) fn running_spec(app: &App) -> Option<&AppSpec> {
    app.settings.get(&app.current.as_ref()?.settings).map(Arc::as_ref)
}

/// The changes in the applied spec. Policy takes effect immediately, so it is compared with the previous spec,
/// `before`.
pub(crate) fn changes(state: &ClusterState, app: &App, before: Option<&AppSpec>) -> Vec<v1::SpecChange> {
    let Some(runs) = running_spec(app) else { return Vec::new() };
    let spec = &app.spec;
    let same_health = AppSpec { health: runs.health.clone(), ..spec.clone() };
    let leaving = node_names(state, &state.misplaced(app));
    let policy = before.map(|before| keys(differences(&before.with_settings_of(spec), spec)));
    let paths = spec.changed_paths(runs);
    let is_listed =
        |key: &String| (leaving.is_empty() || !key.starts_with(PLACEMENT)) && Some(key) != paths.as_ref();
    let policy: Vec<String> = policy.into_iter().flatten().filter(is_listed).collect();
    let placement = if leaving.is_empty() { Vec::new() } else { vec![PLACEMENT.to_owned()] };
    let of_unit = before.map(|before| spec.changed_in_unit(before)).unwrap_or_default();
    let changes = [
        (v1::Effect::Setup, of_unit, Vec::new()),
        (v1::Effect::Restart, spec.changed_settings(runs).into_iter().chain(paths).collect(), Vec::new()),
        (v1::Effect::OncePassed, keys(differences(&same_health, spec)), Vec::new()),
        (v1::Effect::Leave, placement, leaving),
        (v1::Effect::AtOnce, policy, Vec::new()),
    ];
    let changes = changes.into_iter().filter(|(_, names, _)| !names.is_empty());
    changes.map(|(effect, names, leaving)| v1::SpecChange { names, effect: effect.into(), leaving }).collect()
}

/// Compares the running settings with the most recently applied spec.
pub(crate) fn diff(state: &ClusterState, app: &App, current: &RevisionId) -> v1::DiffAppResponse {
    let hosts = app.instances.iter().filter(|(_, instance)| !instance.differs.is_empty());
    let hosts = hosts.map(|(node, instance)| v1::HostDiff {
        node_id: node.to_string(),
        node_name: node_name(state, *node),
        names: instance.differs.iter().cloned().collect(),
    });
    v1::DiffAppResponse {
        app: app.name().to_string(),
        version: current.version.to_string(),
        settings: current.settings.to_string(),
        changes: differences(&app.spec_with(current.settings), &app.spec),
        hosts: hosts.collect(),
    }
}

/// The keys that get another value, and those that only one of the specs leaves to relupd.
pub(crate) fn changed_keys(applied: &AppSpec, proposed: &AppSpec) -> Vec<String> {
    let mut changed = BTreeSet::from_iter(keys(differences(
        applied,
        &AppSpec { secrets: applied.secrets.clone(), ..proposed.clone() },
    )));
    changed.extend(changed_origins(applied, proposed));
    changed.into_iter().collect()
}

/// The keys that a spec's author changes, apart from whatever relupd derives from them.
pub(crate) fn changed_by_author(applied: &AppSpec, proposed: &AppSpec) -> Vec<String> {
    changed_keys(&applied.as_written(), &proposed.as_written())
}

fn changed_origins<'s>(one: &'s AppSpec, other: &'s AppSpec) -> impl Iterator<Item = String> + 's {
    let only_derived_by = |one: &'s AppSpec, other: &'s AppSpec| {
        one.derived.iter().flat_map(|derived| &derived.keys).filter(move |key| other.sets(**key))
    };
    only_derived_by(one, other).chain(only_derived_by(other, one)).map(|key| key.name().to_owned())
}

fn keys(differences: Vec<v1::SettingDiff>) -> Vec<String> {
    differences.into_iter().map(|difference| difference.key).collect()
}

/// The keys whose values differ between the two specs.
pub(super) fn differences(runs: &AppSpec, spec: &AppSpec) -> Vec<v1::SettingDiff> {
    let (runs, spec) = (values(runs), values(spec));
    let keys: BTreeSet<&String> = runs.keys().chain(spec.keys()).collect();
    let differ = keys.into_iter().filter(|key| runs.get(*key) != spec.get(*key));
    differ
        .map(|key| v1::SettingDiff {
            key: key.clone(),
            runs: optional(runs.get(key)),
            spec: optional(spec.get(key)),
        })
        .collect()
}

/// A spec's values as TOML, by key. Each health check is a single value, and a secret is represented by its version.
fn values(spec: &AppSpec) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    // A missing section means its defaults, so adding or removing it changes only the keys that it sets.
    let mut spec = spec.as_explicit();
    spec.upgrade.gates.get_or_insert_default();
    let written: Table = to_toml(&spec).parse().unwrap_or_default();
    add_values("", &written, &mut values);
    let secrets = spec.used_secrets().into_iter();
    let versions = secrets
        .filter_map(|(name, version)| Some((format!("secret.{name}"), format!("version {}", version?))));
    values.extend(versions);
    values
}

fn add_values(section: &str, table: &Table, values: &mut BTreeMap<String, String>) {
    for (key, value) in table {
        let key = format!("{section}{key}");
        match value {
            Value::Table(table) => add_values(&format!("{key}."), table, values),
            Value::Array(checks)
                if !checks.is_empty() && ["health.check", "task"].contains(&key.as_str()) =>
            {
                for check in checks {
                    let name = check.get("name").and_then(Value::as_str).unwrap_or_default();
                    values.insert(format!("{key}.{name}"), check.to_string());
                }
            }
            value => {
                values.insert(key, value.to_string());
            }
        }
    }
}

/// The app's committed revisions, newest first.
pub(crate) fn history(state: &ClusterState, app: &App) -> Vec<v1::PastPair> {
    let befores = std::iter::once(None).chain(app.history.iter().map(Some));
    let revisions =
        app.history.iter().zip(befores).map(|(past, before)| past_revision(state, app, past, before));
    let mut revisions: Vec<v1::PastPair> = revisions.collect();
    revisions.reverse();
    revisions
}

fn past_revision(
    state: &ClusterState,
    app: &App,
    past: &HistoryEntry,
    before: Option<&HistoryEntry>,
) -> v1::PastPair {
    v1::PastPair {
        version: past.revision.version.to_string(),
        settings: past.revision.settings.to_string(),
        since: Some(time(past.at)),
        by: past.by.as_ref().map(|by| by.words(words::actor)).unwrap_or_default(),
        by_local_uid: match &past.by {
            Some(FactOrText::Fact(actor)) => actor.local_uid(),
            Some(FactOrText::Text(_)) | None => None,
        },
        rollout: optional(past.rollout.as_ref()),
        changed: before.map(|before| changed(app, &before.revision, &past.revision)).unwrap_or_default(),
        unusable: unusable(state, &past.revision),
        commit: state.commit_of(&past.revision).map(super::release::commit),
    }
}

fn changed(app: &App, from: &RevisionId, to: &RevisionId) -> Vec<String> {
    let mut names = Vec::new();
    if !to.is_of(&from.release()) {
        names.push("version".to_owned());
    }
    if let (Some(from), Some(to)) = (app.settings.get(&from.settings), app.settings.get(&to.settings)) {
        names.extend(to.changed_settings(from));
        if from.health != to.health {
            names.push("health".to_owned());
        }
    }
    names
}

/// Why the app cannot roll back to this revision; empty if it can.
pub(crate) fn unusable(state: &ClusterState, revision: &RevisionId) -> String {
    let record = state.release(&revision.name, &revision.version);
    match state.quarantine.get(&revision.manifest) {
        Some(quarantine) => format!("quarantined: {}", quarantine.reason.words(words::failure)),
        None if record.is_err() => "this release was removed; push it again".to_owned(),
        None if record.is_ok_and(|record| revision.is_of(&record.id)) => String::new(),
        None => "this version was replaced by a different build".to_owned(),
    }
}

/// The unusable revisions between the current one and `to`; `None` if `to` is not an earlier revision.
pub(crate) fn passed_over(state: &ClusterState, app: &App, to: &RevisionId) -> Option<Vec<v1::PastPair>> {
    let current = app.current.as_ref()?;
    let before = app.history.iter().rev().skip_while(|past| past.revision != *current).skip(1);
    let before: Vec<&HistoryEntry> = before.collect();
    let place = before.iter().position(|past| past.revision == *to)?;
    let between = before[..place].iter().map(|past| past_revision(state, app, past, None));
    Some(between.filter(|past| !past.unusable.is_empty()).collect())
}

/// Infers a plan's goal from its steps.
pub(crate) fn goal(plan: &Plan) -> v1::PlanGoal {
    let release = plan.to.release();
    let stays = |step: &PlanStep| step.from.as_ref().is_some_and(|from| from.is_of(&release));
    let has = |is_meant: fn(&Because) -> bool| {
        plan.steps.iter().any(|step| matches!(&step.because, FactOrText::Fact(because) if is_meant(because)))
    };
    if plan.purpose == Purpose::Rollback {
        v1::PlanGoal::Earlier
    } else if has(|because| matches!(because, Because::Ordered)) {
        v1::PlanGoal::Restart
    } else if plan.steps.iter().all(stays) && has(|because| matches!(because, Because::Adopted)) {
        v1::PlanGoal::Adopt
    } else if plan.steps.iter().all(stays) && has(|because| matches!(because, Because::Settings { .. })) {
        v1::PlanGoal::Settings
    } else {
        v1::PlanGoal::Version
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use relupd_core::ids::{RolloutId, SettingsId};
    use relupd_core::samples;
    use relupd_core::state::Quarantine;
    use relupd_core::state::rollout::{Failure, Phase, Step};

    fn with_port(port: &str) -> AppSpec {
        AppSpec { environment: [("PORT".to_owned(), port.to_owned())].into(), ..samples::spec() }
    }

    fn revision(version: &str, settings: u64) -> RevisionId {
        samples::release(version).with(SettingsId(settings))
    }

    /// The app ran 1.0.0 with s1, then 2.0.0 with s2, and currently runs 1.0.0 with s3. Its spec has yet another port.
    fn cluster() -> ClusterState {
        let mut state = samples::cluster_with(samples::rollout(Phase::Completed, [Step::Committed]));
        let catalog =
            ["1.0.0", "2.0.0"].map(|text| (samples::version(text), samples::pushed(text, &[]).into()));
        Arc::make_mut(&mut state.releases).insert("shop".parse().unwrap(), catalog.into());
        let app = state.apps.get_mut(&samples::app()).unwrap();
        app.spec = with_port("84");
        app.settings = [(1, "81"), (2, "81"), (3, "83")]
            .map(|(id, port)| (SettingsId(id), Arc::new(with_port(port))))
            .into();
        let revisions = [revision("1.0.0", 1), revision("2.0.0", 2), revision("1.0.0", 3)];
        app.current = revisions.last().cloned();
        let past = |revision| HistoryEntry { revision, rollout: None, by: None, at: Timestamp::UNIX_EPOCH };
        app.history = revisions.map(past).into();
        for instance in app.instances.values_mut() {
            Arc::make_mut(instance).settled = app.current.clone();
        }
        state
    }

    fn quarantine(state: &mut ClusterState, version: &str) {
        let failure = Failure::Health { check: "ready".to_owned(), reason: "500".to_owned() };
        let quarantine = Quarantine {
            name: "shop".parse().unwrap(),
            version: samples::version(version),
            rollout: RolloutId(1),
            reason: FactOrText::Fact(failure),
            since: Timestamp::UNIX_EPOCH,
        };
        state.quarantine.insert(samples::release(version).manifest, quarantine);
    }

    #[test]
    fn an_applied_spec_reports_each_change_and_when_it_takes_effect() {
        let mut state = cluster();
        let before = state.apps[&samples::app()].spec.clone();
        let spec = &mut state.apps.get_mut(&samples::app()).unwrap().spec;
        spec.upgrade.canary = 3;
        spec.health.healthy_after = 7;
        spec.placement = [("role".to_owned(), "web".to_owned())].into();
        let changes = changes(&state, &state.apps[&samples::app()], Some(&before));
        let shown = changes.iter().map(|change| {
            let v1::SpecChange { names, leaving, .. } = change;
            format!("{:?}: {} {}", change.effect(), names.join(" "), leaving.join(" ")).trim_end().to_owned()
        });
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [
                "Restart: PORT",
                "OncePassed: health.healthy_after",
                "Leave: nodes.labels n1",
                "AtOnce: upgrade.canary"
            ]
        );
    }

    #[test]
    fn a_diff_has_both_values_of_the_specs_and_no_value_of_a_host() {
        let mut state = cluster();
        let app = state.apps.get_mut(&samples::app()).unwrap();
        let instance = app.instances.values_mut().next().unwrap();
        Arc::make_mut(instance).differs.insert("PASSWORD".to_owned());
        let diff = diff(&state, &state.apps[&samples::app()], &revision("1.0.0", 3));
        let (key, runs, spec) = ("environment.PORT".to_owned(), "\"83\"".to_owned(), "\"84\"".to_owned());
        assert_eq!(diff.changes, [v1::SettingDiff { key, runs, spec }]);
        assert_eq!(diff.hosts[0].names, ["PASSWORD"]);
    }

    #[test]
    fn the_history_is_newest_first_and_lists_the_changes() {
        let state = cluster();
        let history = history(&state, &state.apps[&samples::app()]);
        let shown = history
            .iter()
            .map(|past| format!("{} {}: {}", past.version, past.settings, past.changed.join(" ")));
        assert_eq!(shown.collect::<Vec<_>>(), ["1.0.0 s3: version PORT", "2.0.0 s2: version", "1.0.0 s1: "]);
    }

    #[test]
    fn a_rollback_lists_the_quarantined_revisions_that_it_skips() {
        let mut state = cluster();
        quarantine(&mut state, "2.0.0");
        let app = &state.apps[&samples::app()];
        let passed = passed_over(&state, app, &revision("1.0.0", 1)).unwrap();
        assert_eq!((passed.len(), passed[0].version.as_str()), (1, "2.0.0"));
        assert!(passed[0].unusable.starts_with("quarantined: health check ready failed"), "{passed:?}");
        assert_eq!(passed_over(&state, app, &revision("2.0.0", 2)), Some(Vec::new()));
        assert_eq!(passed_over(&state, app, &revision("1.0.0", 3)), None, "the current revision");
    }

    #[test]
    fn the_goal_of_a_plan_is_inferred_from_its_steps() {
        let rollout = samples::rollout(Phase::Preparing, [Step::Planned]);
        let because = |to: &str, because: Because| {
            let mut plan = Plan::clone(&rollout.plan);
            plan.to = revision(to, 2);
            plan.steps[0].because = FactOrText::Fact(because);
            goal(&plan)
        };
        let settings = || Because::Settings { names: vec!["PORT".to_owned()] };
        assert_eq!(goal(&rollout.plan), v1::PlanGoal::Version);
        assert_eq!(because("2.0.0", settings()), v1::PlanGoal::Version);
        assert_eq!(because("1.0.0", settings()), v1::PlanGoal::Settings);
        assert_eq!(because("1.0.0", Because::Ordered), v1::PlanGoal::Restart);
    }

    #[test]
    fn changed_keys_are_named_as_users_write_them() {
        let spec = |more: &str| {
            relupd_core::spec::parse(&format!("name = 'shop'\nroot = '/opt/shop'\n{more}")).unwrap()
        };
        let proposed = spec("[upgrade]\nalready_unhealthy = 'skip'\nchecks.native-libraries = 'warn'");
        assert_eq!(
            changed_keys(&spec(""), &proposed),
            ["upgrade.already_unhealthy", "upgrade.checks.native-libraries"]
        );
    }
}
