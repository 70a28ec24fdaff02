//! Drains a node, reboots its host, and waits until it serves again.

pub(crate) mod host;

use crate::connection::{Session, present, stored_spec};
use crate::error::Context as _;
use crate::hosts::drain::wait_until_drained;
use crate::hosts::serving;
use crate::prompt::risk::{Risks, refusal};
use crate::scope::time_limit;
use host::RebootHost;
use relupd_core::risk::{Risk, RiskKind};
use relupd_core::spec::AppSpec;
use relupd_core::{Message, bail, message};
use relupd_proto::api::v1;
use relupd_proto::downtime::Downtime;
use std::slice;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A dedicated server can take minutes to get past its firmware.
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(15);

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// An app that a reboot affects. Its spec decides how its hosts are drained.
#[derive(Clone)]
pub(crate) struct AffectedApp {
    status: v1::App,
    spec: AppSpec,
}

/// The apps that run on any of these nodes. Fails if this relupctl cannot read the spec of one.
pub(crate) async fn affected_apps(nodes: &[v1::Node], session: &Session) -> anyhow::Result<Vec<AffectedApp>> {
    let listed = time_limit::call(session, session.apps().list_apps(v1::ListAppsRequest {})).await?;
    let mut apps = Vec::new();
    for status in listed.apps {
        if nodes.iter().any(|node| runs_on(&status, node)) {
            let spec = stored_spec::parse(&status.name, &status.spec)?;
            apps.push(AffectedApp { status, spec });
        }
    }
    Ok(apps)
}

pub(crate) async fn reboot(
    host: &mut RebootHost,
    allow_downtime: bool,
    session: &mut Session,
) -> anyhow::Result<()> {
    let node = host.node.clone();
    let limit = session.timeout.unwrap_or(DEFAULT_TIMEOUT);
    if !host.has_rebooted().await? {
        session.format.note(format!("draining {}", node.name));
        drain(host, allow_downtime, session).await?;
        session.format.note(format!("rebooting {}", node.name));
        host.reboot(limit).await?;
    }
    timeout(limit, until_rejoined(&node, session)).await.ok().context(message!(
        "it has booted, but its daemon has not rejoined the cluster"; hint: "see `journalctl -u relupd` on that host"
    ))?;
    if host.stays_drained {
        session.format.note(format!("{} was drained before, and stays drained", node.name));
        return host.mark_done().await;
    }
    time_limit::call(session, session.nodes().undrain_node(v1::UndrainNodeRequest { node: node.id })).await?;
    let not_serving = serving::wait(session, &[&node.name], |_| true).await?;
    if !not_serving.is_empty() {
        return Err(Message::join(not_serving.iter().map(serving::NotServing::message), "; ").into());
    }
    session.format.note(format!("{} is back in service", node.name));
    host.mark_done().await
}

/// The cluster refuses a drain that would cost its quorum.
async fn drain(host: &mut RebootHost, allow_downtime: bool, session: &Session) -> anyhow::Result<()> {
    let mut node = host.node.clone();
    let apps = affected_apps(slice::from_ref(&node), session).await?;
    // The operator has accepted the downtime of an app with one host before the first reboot.
    let downtimes = apps.iter().filter_map(|app| Some((app, app.status.downtime_without(&node.id)?)));
    let (accepted, new): (Vec<_>, Vec<_>) =
        downtimes.partition(|(_, why)| matches!(why, Downtime::OnlyHost | Downtime::Moves));
    if !allow_downtime && let Some((app, why)) = new.first() {
        let risk = Risk::new(RiskKind::Downtime, format!("a reboot {}", why.harm(&app.status.name)));
        return Err(refusal(Risks::of([risk]).found, "it was not rebooted"));
    }
    if !host.stays_drained {
        let request = v1::DrainNodeRequest {
            node: node.id,
            keep_apps: keeps_apps(&apps),
            allow_downtime: allow_downtime || !accepted.is_empty(),
            ..Default::default()
        };
        node = present(time_limit::call(session, session.nodes().drain_node(request)).await?.node)?;
        host.mark_drained().await?;
    }
    let drain = wait_until_drained(node, session).await?.drain.context("somebody has undrained it")?;
    if let Some(failure) = drain.failed_hooks.first() {
        if !host.stays_drained {
            bail!("{failure}"; hint: "fix the hook, and undrain the node");
        }
        session.format.note(format!("warning: {failure}"));
    }
    Ok(())
}

/// A site that no peer takes over must keep serving while the shutdown warns its load balancer. But only a stop by
/// relupd runs the hook `before_stop`.
fn keeps_apps(apps: &[AffectedApp]) -> bool {
    apps.iter().any(lacks_failover) && !apps.iter().any(has_stop_hook)
}

fn lacks_failover(app: &AffectedApp) -> bool {
    app.spec.is_behind_proxy()
        && app.status.spare_nodes.is_empty()
        && (!(app.spec.has_failover() || app.status.failover) || app.status.instances.len() == 1)
}

fn has_stop_hook(app: &AffectedApp) -> bool {
    !app.spec.programs.hooks.before_stop.is_empty()
}

fn runs_on(app: &v1::App, node: &v1::Node) -> bool {
    app.should_run() && app.instances.iter().any(|instance| instance.node_id == node.id)
}

/// What the visitors of each app lose when this node reboots.
pub(crate) fn harms(apps: &[AffectedApp], node: &v1::Node) -> Vec<String> {
    let apps = Vec::from_iter(apps.iter().filter(|app| runs_on(&app.status, node)).cloned());
    let mut harms = Vec::new();
    for app in &apps {
        let name = &app.status.name;
        let downtime = app.status.downtime_without(&node.id);
        if downtime == Some(Downtime::OnlyHost) {
            harms.push(format!("{name} has only one host, so it is down while that reboots"));
        } else if downtime == Some(Downtime::Moves) {
            harms.push(format!(
                "{name} has only one instance, so it is down until another host has started it"
            ));
        } else if lacks_failover(app) && !has_stop_hook(app) && !keeps_apps(&apps) {
            let host = &node.name;
            harms.push(format!("{name} has no failover, so it may lose requests while {host} drains"));
        }
    }
    harms
}

/// The session may have been with the host that has rebooted. The cluster may also still have the health that the
/// host reported before, so its instances must have a state from the new daemon.
async fn until_rejoined(node: &v1::Node, session: &mut Session) {
    let is_back = |now: &v1::Node| {
        let is_stale = |instance: &v1::Instance| {
            let is_old = node.instances.iter().any(|before| before.state_since == instance.state_since);
            instance.is_healthy() && (is_old || instance.state_since.is_none())
        };
        now.id == node.id && now.liveness() == v1::Liveness::Alive && !now.instances.iter().any(is_stale)
    };
    loop {
        match time_limit::call(session, session.cluster().get_status(v1::GetStatusRequest::default())).await {
            Ok(status)
                if status
                    .cluster
                    .iter()
                    .any(|cluster| cluster.confirmed && cluster.nodes.iter().any(is_back)) =>
            {
                return;
            }
            Ok(_) => {}
            Err(_) => drop(session.reconnect().await),
        }
        sleep(POLL_INTERVAL).await;
    }
}
