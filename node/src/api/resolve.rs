//! Resolves the names in a request against the state. Users may give a node's name instead of its id, an app instead of
//! its rollout, and a prefix of a digest.

use super::error::{forbidden, invalid, not_found, refused};
use relupd_core::ids::{AppName, Digest, NodeId, PlanId, ReleaseName, ReleaseVersion, RolloutId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::NodeRecord;
use relupd_core::state::purpose::Purpose;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::ReleaseRecord;
use relupd_core::state::rollout::{Plan, Rollout};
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
    state.apps.get(&name).ok_or_else(|| not_found(Message::of(&Rejection::NoSuchApp(name))))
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
            hint: "start one with `relupctl plan APP VERSION` and `relupctl rollout start APP`"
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

/// `None` if `text` is empty.
pub(crate) fn app_filter<'s>(state: &'s ClusterState, text: &str) -> Result<Option<&'s AppName>, Status> {
    if text.is_empty() { Ok(None) } else { app(state, text).map(|app| Some(app.name())) }
}

fn of(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" of {text}") }
}

/// Finds a quarantined manifest by a unique prefix of its digest.
pub(crate) fn quarantined(state: &ClusterState, text: &str) -> Result<Digest, Status> {
    const MIN_DIGITS: usize = 4;
    let text = text.to_ascii_lowercase();
    if text.len() < MIN_DIGITS {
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
/// time zones.
pub(crate) fn spec(
    state: &ClusterState,
    text: &str,
    is_admin: bool,
) -> Result<relupd_core::spec::AppSpec, Status> {
    let mut spec = relupd_core::spec::parse(text).map_err(|errors| invalid(errors.to_string()))?;
    if state.format.has(relupd_core::format::Change::FailingFirst) {
        spec.upgrade.explicit = relupd_core::spec::ExplicitRefusals::in_text(text);
    }
    spec.check_format(state.format).map_err(refused)?;
    if !is_admin {
        refuse_new_services(state, &spec)?;
    }
    let applied = state.apps.get(&spec.name).map(|app| app.spec.upgrade.window.as_slice());
    crate::window::check(&spec.upgrade.window, applied.unwrap_or_default())
        .map_err(|problem| invalid(problem.context("upgrade.window")))?;
    Ok(spec)
}

/// A service publishes a port that its owner has kept on loopback. Operators can still deploy a spec that has one.
fn refuse_new_services(state: &ClusterState, spec: &relupd_core::spec::AppSpec) -> Result<(), Status> {
    let applied = state.apps.get(&spec.name).and_then(|app| app.spec.proxy.as_ref());
    for (name, address) in spec.proxy.iter().flat_map(|proxy| &proxy.services) {
        if applied.and_then(|proxy| proxy.services.get(name)) != Some(address) {
            let refusal = message!(
                "only an admin can publish {address} as {name}";
                hint: "have an admin deploy this spec once, or remove the entry from `proxy.services`"
            );
            return Err(forbidden(refusal));
        }
    }
    Ok(())
}
