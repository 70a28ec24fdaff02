//! Resolves the names in a request against the state. Users may give a node's name instead of its id, an app instead of
//! its rollout, and a prefix of a digest.

use super::error::{forbidden, invalid, not_found, refused};
use super::{published, view};
use relupd_core::ids::{AppName, Digest, NodeId, PlanId, ReleaseName, ReleaseVersion, RolloutId, SettingsId};
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::NodeRecord;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::{ReleaseRecord, RevisionId};
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Plan, Rollout};
use relupd_core::toml_reader::nearest;
use relupd_core::{Message, message};
use std::str::FromStr;
use std::sync::Arc;
use tonic::Status;

/// Parses a request field into a domain type.
pub(crate) fn parse<T>(text: &str) -> Result<T, Status>
where
    T: FromStr,
    T::Err: std::fmt::Display,
{
    text.parse().map_err(|error: T::Err| invalid(error.to_string()))
}

/// Finds a node that has not been removed, by id or name.
pub(crate) fn node<'s>(state: &'s ClusterState, text: &str) -> Result<&'s NodeRecord, Status> {
    let id = text.to_ascii_uppercase().parse::<NodeId>().ok();
    state
        .present_nodes()
        .find(|node| Some(node.id) == id || node.name == text)
        .ok_or_else(|| not_found(message!("node {text:?} not found"; hint: "see `relupctl node list`")))
}

pub(crate) fn app<'s>(state: &'s ClusterState, text: &str) -> Result<&'s App, Status> {
    let name: AppName = parse(text)?;
    state.apps.get(&name).ok_or_else(|| {
        let known = Vec::from_iter(state.apps.keys().map(AppName::as_str));
        not_found(match nearest(text, &known) {
            Some(meant) => message!("app {name} not found"; hint: "did you mean {meant}?"),
            None => Message::of(&Rejection::NoSuchApp(name)),
        })
    })
}

/// The newest revision before the current one that has this version and these settings. Either may be empty, and the ID of
/// a commit can stand for its version.
pub(crate) fn earlier_revision(
    state: &ClusterState,
    app: &App,
    version: &str,
    settings: &str,
) -> Result<RevisionId, Status> {
    const SHORT_COMMIT_ID: usize = 7;
    let settings: Option<SettingsId> = if settings.is_empty() { None } else { Some(parse(settings)?) };
    let has_commit = |revision: &RevisionId| {
        version.len() >= SHORT_COMMIT_ID
            && state.commit_of(revision).is_some_and(|commit| commit.id.starts_with(version))
    };
    let is_meant = |revision: &&RevisionId| {
        (version.is_empty() || revision.version.as_str() == version || has_commit(revision))
            && settings.is_none_or(|settings| revision.settings == settings)
    };
    let name = app.name();
    let hint = format!("see `relupctl app show {name} --history`");
    // Repeating a rollback that kept the settings must not restore the old ones.
    if let Some(current) = app.current.as_ref().filter(|current| !version.is_empty() && is_meant(current)) {
        return Err(refused(message!(
            "app {name} already runs {}", current.version;
            hint: "to restore its earlier settings, {hint}, and add --settings"
        )));
    }
    let history = app.history.iter().rev().map(|past| &past.revision);
    let Some(found) = history.filter(|revision| Some(*revision) != app.current.as_ref()).find(is_meant)
    else {
        let wanted = format!("{version} {}", settings.map(|id| id.to_string()).unwrap_or_default());
        return Err(not_found(message!(
            "the history of app {name} has no earlier revision {}", wanted.trim();
            hint: "{hint}; to deploy a version that was undone, run `relupctl deploy VERSION`"
        )));
    };
    state.refuse_quarantined(&found.release()).map_err(|rejection| refused(Message::of(&rejection)))?;
    match view::settings::unusable(state, found).as_str() {
        "" => Ok(found.clone()),
        reason => Err(refused(message!("cannot roll back to {}: {reason}", found.version))),
    }
}

pub(crate) fn plan<'s>(state: &'s ClusterState, text: &str) -> Result<&'s Plan, Status> {
    let id: PlanId = parse(text)?;
    state.plans.get(&id).map(Arc::as_ref).ok_or_else(|| not_found(Message::of(&Rejection::NoSuchPlan(id))))
}

/// The newest plan that an operator created for the app with this name, unless it was already started. The plan of
/// a deploy does not count: it may have been declined.
pub(crate) fn newest_plan(state: &ClusterState, text: &str) -> Result<PlanId, Status> {
    let unknown = || invalid(format!("{text:?} is neither a plan ID, such as p7, nor the name of an app"));
    let app = app(state, text).map_err(|_| unknown())?.name();
    let newest = state
        .plans
        .values()
        .rev()
        .find(|plan| plan.app == *app && plan.purpose != Purpose::CatchUp && plan.proposal.is_none());
    let newest = newest.filter(|plan| state.rollouts.values().all(|rollout| rollout.plan.id != plan.id));
    let missing =
        || not_found(message!("app {app} has no plan to start"; hint: "run `relupctl plan {app} VERSION`"));
    newest.map(|plan| plan.id).ok_or_else(missing)
}

/// Finds a release. `name` may be empty if the version is unambiguous.
pub(crate) fn release<'s>(
    state: &'s ClusterState,
    name: &str,
    version: &str,
) -> Result<&'s ReleaseRecord, Status> {
    let version: ReleaseVersion = parse(version)?;
    let named: Option<ReleaseName> = if name.is_empty() { None } else { Some(parse(name)?) };
    let found: Vec<&ReleaseRecord> = state
        .releases
        .iter()
        .filter(|(name, _)| named.as_ref().is_none_or(|named| named == *name))
        .filter_map(|(_, versions)| versions.get(&version).map(Arc::as_ref))
        .collect();
    match found[..] {
        [release] => Ok(release),
        [] => Err(not_found(message!(
            "release {}{version} not found", named.map(|name| format!("{name} ")).unwrap_or_default();
            hint: "see `relupctl release list`"
        ))),
        _ => {
            let names: Vec<&str> = found.iter().map(|release| release.id.name.as_str()).collect();
            Err(invalid(message!(
                "several releases have version {version}"; hint: "choose one with --name ({})", names.join(", ")
            )))
        }
    }
}

/// Finds two versions of one release. If either version identifies the release, its name is used for both.
pub(crate) fn two_releases<'s>(
    state: &'s ClusterState,
    name: &str,
    [one, other]: [&str; 2],
) -> Result<[&'s ReleaseRecord; 2], Status> {
    let first = release(state, name, one);
    let name = match &first {
        Ok(found) => found.id.name.as_str(),
        Err(_) => name,
    };
    let second = release(state, name, other)?;
    Ok([release(state, second.id.name.as_str(), one)?, second])
}

/// The rollout to show: by id, by app, or else the running or latest one.
pub(crate) fn rollout<'s>(state: &'s ClusterState, text: &str) -> Result<&'s Rollout, Status> {
    let running = running_rollout(state, text)?;
    if let Some(rollout) = running {
        return Ok(rollout);
    }
    let app = app_filter(state, text)?;
    let newest = state.rollouts.values().rev().find(|rollout| app.is_none_or(|app| rollout.plan.app == *app));
    newest.map(Arc::as_ref).ok_or_else(|| {
        not_found(message!(
            "no rollout{} exists yet", of(text);
            hint: "run `relupctl deploy` in your project"
        ))
    })
}

/// The rollout to change. A finished rollout can only be selected by id.
pub(crate) fn rollout_to_change<'s>(state: &'s ClusterState, text: &str) -> Result<&'s Rollout, Status> {
    running_rollout(state, text)?.ok_or_else(|| {
        not_found(message!("no rollout{} is running", of(text); hint: "see `relupctl rollout list`"))
    })
}

fn running_rollout<'s>(state: &'s ClusterState, text: &str) -> Result<Option<&'s Rollout>, Status> {
    if let Ok(id) = text.parse::<RolloutId>() {
        let named = state.rollouts.get(&id).map(Arc::as_ref);
        return named.map(Some).ok_or_else(|| not_found(Message::of(&Rejection::NoSuchRollout(id))));
    }
    let app = app_filter(state, text)?;
    let running: Vec<&Rollout> = state
        .rollouts
        .values()
        .filter(|rollout| !rollout.phase.is_terminal() && app.is_none_or(|app| rollout.plan.app == *app))
        .map(Arc::as_ref)
        .collect();
    match running[..] {
        [] => Ok(None),
        [rollout] => Ok(Some(rollout)),
        _ => {
            let ids: Vec<String> =
                running.iter().map(|rollout| format!("{} ({})", rollout.id, rollout.plan.app)).collect();
            Err(invalid(message!("several rollouts are running"; hint: "specify one of {}", ids.join(", "))))
        }
    }
}

/// The app that a request is restricted to; `None` if `text` is empty.
pub(crate) fn app_filter<'s>(state: &'s ClusterState, text: &str) -> Result<Option<&'s AppName>, Status> {
    if text.is_empty() { Ok(None) } else { app(state, text).map(|app| Some(app.name())) }
}

fn of(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" of {text}") }
}

/// Finds a quarantined manifest by its version, or by a unique prefix of its digest.
pub(crate) fn quarantined(state: &ClusterState, text: &str) -> Result<Digest, Status> {
    const MIN_DIGITS: usize = 4;
    let of_version = state.quarantine.iter().filter(|(_, quarantine)| quarantine.version.as_str() == text);
    match Vec::from_iter(of_version)[..] {
        [] => {}
        [(digest, _)] => return Ok(*digest),
        _ => {
            return Err(invalid(message!(
                "several quarantined releases have version {text}";
                hint: "pass the digest that `relupctl quarantine list` shows"
            )));
        }
    }
    let text = text.to_ascii_lowercase();
    if text.len() < MIN_DIGITS && text.chars().all(|c| c.is_ascii_hexdigit()) {
        return Err(invalid(format!("the digest must have at least {MIN_DIGITS} digits")));
    }
    let found: Vec<&Digest> =
        state.quarantine.keys().filter(|digest| digest.to_string().starts_with(&text)).collect();
    match found[..] {
        [digest] => Ok(*digest),
        [] => Err(not_found(message!("{text} is not quarantined"; hint: "see `relupctl quarantine list`"))),
        _ => Err(invalid(message!("several quarantined digests start with {text}"; hint: "use more digits"))),
    }
}

const MAX_REASON: usize = 500;

/// An operator's reason, as one line; `None` if none is given.
pub(crate) fn reason(text: &str) -> Result<Option<String>, Status> {
    let reason = text.split_whitespace().collect::<Vec<_>>().join(" ");
    // Messages that quote the reason must not take a part of it for their remedy.
    let reason = relupd_core::message::escaped(&reason);
    if reason.len() > MAX_REASON || (reason.is_empty() && !text.is_empty()) {
        return Err(invalid(format!("the reason must have 1 to {MAX_REASON} bytes")));
    }
    Ok(Some(reason).filter(|reason| !reason.is_empty()))
}

/// Parses a spec, and checks that the caller may set it, that the cluster can store it and that this host knows its
/// time zones. Also returns the warnings about it.
pub(crate) fn spec(
    state: &ClusterState,
    text: &str,
    is_admin: bool,
) -> Result<(AppSpec, Vec<String>), Status> {
    let mut spec = relupd_core::spec::read(text).map_err(|errors| invalid(errors.to_string()))?;
    spec.check_format(state.format).map_err(refused)?;
    let applied = state.apps.get(&spec.name).map(|app| &app.spec);
    spec.check_added_values(applied, state.format).map_err(invalid)?;
    let of_services = published::reconcile(applied, &mut spec, is_admin).map_err(forbidden)?;
    let windows = applied.map(|applied| applied.upgrade.window.as_slice());
    crate::window::check(&spec.upgrade.window, windows.unwrap_or_default())
        .map_err(|problem| invalid(problem.context("upgrade.window")))?;
    for schedule in &spec.schedules {
        crate::window::time_zone(&schedule.times.time_zone)
            .map_err(|problem| invalid(problem.context(format!("schedule {}", schedule.name))))?;
    }
    let mut warnings = spec.ignored_settings();
    warnings.extend(of_services.iter().map(Message::line));
    Ok((spec, warnings))
}
