//! Lists the domains of apps, polls their lists at once, and drops listed names.

use crate::api::context::ApiContext;
use crate::api::error::{not_found, refused, unavailable};
use crate::api::{resolve, view};
use crate::https::listed::changes::command;
use crate::https::reachability;
use crate::query::AT_ONCE;
use crate::sites::lists::{ListPoller, has_list};
use futures::{StreamExt as _, stream};
use relupd_core::ids::AppName;
use relupd_core::spec::{is_wildcard, listed_name};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::app::listed::{DnsState, DomainChange};
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use std::collections::{BTreeMap, BTreeSet};
use tonic::Status;

/// `app` is empty for all apps.
pub(super) async fn list(context: &ApiContext, app: &str) -> Result<v1::ListDomainsResponse, Status> {
    let state = context.local_state()?;
    let mut response = v1::ListDomainsResponse::default();
    for app in selected(&state, app)? {
        response.domains.extend(view::domains::domains(&state, app, &check_spec(app).await, wall()));
        response.failures.extend(view::domains::list_failure(app).as_ref().map(Message::line));
        response.notes.extend(view::domains::list_notes(&state, app, wall()).iter().map(Message::line));
    }
    Ok(response)
}

/// The cluster records only where listed names point. A spec has few enough to check now.
async fn check_spec(app: &App) -> BTreeMap<String, DnsState> {
    let Some((proxy, account)) =
        app.proxy().filter(|proxy| proxy.https.is_some()).zip(app.https.account.as_ref())
    else {
        return BTreeMap::new();
    };
    let mut checks = Vec::new();
    for name in proxy.names().filter(|name| !is_wildcard(name)) {
        checks.push(async move {
            (name.clone(), reachability::dns_state(name, &account.thumbprint, false).await)
        });
    }
    stream::iter(checks).buffer_unordered(AT_ONCE).collect().await
}

fn selected<'s>(state: &'s ClusterState, app: &str) -> Result<Vec<&'s App>, Status> {
    Ok(if app.is_empty() { state.apps.values().collect() } else { vec![resolve::app(state, app)?] })
}

pub(super) async fn refresh(context: &ApiContext, actor: &Actor, app: &str) -> Result<(), Status> {
    let state = context.fresh_state().await?;
    let apps = Vec::from_iter(selected(&state, app)?.into_iter().filter(|app| has_list(app)));
    if apps.is_empty() {
        let subject =
            if app.is_empty() { "no deployed app has a".to_owned() } else { format!("app {app} has no") };
        return Err(refused(message!(
            "{subject} list of domains to refresh"; hint: "set `domains_from` in [proxy], and deploy"
        )));
    }
    for app in apps {
        context.propose(actor.clone(), command(app.name(), DomainChange::Refresh)).await?;
        let member = context.member()?;
        let poller = ListPoller {
            cluster: member.cluster.clone(),
            hosts: member.queries.clone(),
            gossip: member.gossip.clone(),
        };
        poller
            .poll(app.name())
            .await
            .map_err(|error| unavailable(error.context("cannot record the list")))?;
    }
    Ok(())
}

/// Returns the names that it has dropped. It polls first, because a name that the app still lists would come back.
pub(super) async fn drop_names(
    context: &ApiContext,
    actor: Actor,
    request: &v1::DropDomainsRequest,
) -> Result<Vec<String>, Status> {
    refresh(context, &actor, &request.app).await?;
    let state = context.local_state()?;
    let apps = selected(&state, &request.app)?;
    let mut dropped: BTreeMap<&AppName, BTreeSet<String>> = BTreeMap::new();
    for typed in &request.names {
        let (app, name) = droppable(&apps, typed)?;
        dropped.entry(app.name()).or_default().insert(name);
    }
    for app in apps.iter().filter(|_| request.absent) {
        if let Some(failure) = view::domains::list_failure(app) {
            return Err(refused(
                failure.context("nothing was dropped, because it is unknown which names are absent"),
            ));
        }
        let absent = app.listed.names.iter().filter(|(_, known)| known.absent_since.is_some());
        dropped.entry(app.name()).or_default().extend(absent.map(|(name, _)| name.clone()));
    }
    dropped.retain(|_, names| !names.is_empty());
    for (app, names) in &dropped {
        context.propose(actor.clone(), command(app, DomainChange::Drop { names: names.clone() })).await?;
    }
    Ok(dropped.into_values().flatten().collect())
}

fn droppable<'s>(apps: &[&'s App], typed: &str) -> Result<(&'s App, String), Status> {
    let name = listed_name(typed).unwrap_or_default();
    let mut listing = apps.iter().filter(|app| !view::domains::is_in_spec(app, &name));
    let Some((app, known)) = listing.find_map(|app| Some((*app, app.listed.names.get(&name)?))) else {
        let of_app = if let [app] = apps { format!(" of app {}", app.name()) } else { String::new() };
        return Err(not_found(message!(
            "nothing was dropped: {typed:?} is not a listed domain{of_app}";
            hint: "see `relupctl domains`; to remove a domain of a spec, edit the spec and deploy"
        )));
    };
    if known.absent_since.is_none() && app.listed.failure.is_none() {
        return Err(refused(message!(
            "nothing was dropped: app {} still lists {name}, so it would come back", app.name();
            hint: "remove it from the app's list first"
        )));
    }
    Ok((app, name))
}
