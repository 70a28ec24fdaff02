//! `relupctl node reboot`.

mod host;

use super::drain::wait_until_drained;
use crate::connection::{Session, present, stored_spec};
use crate::error::Context as _;
use crate::hosts::serving;
use crate::prompt::confirm::confirm_if_interactive;
use crate::scope::time_limit;
use clap::{ArgGroup, Args};
use host::RebootHost;
use relupd_core::spec::AppSpec;
use relupd_core::{Message, bail, message};
use relupd_proto::api::v1;
use relupd_proto::downtime::Downtime;
use serde_json::json;
use std::slice;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A dedicated server can take minutes to get past its firmware.
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(15);

/// A load balancer needs a few checks to take a host back, and must do so before it loses the next one.
const BALANCER_PAUSE: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("hosts").args(["nodes", "all"]).required(true))]
pub(crate) struct RebootArgs {
    /// Names or IDs of the nodes
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Reboot every node
    #[arg(long)]
    all: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Reboot a node even if an app has no other healthy instance, or fewer than `min_healthy`
    #[arg(long)]
    allow_downtime: bool,
}

/// An app that a reboot affects. Its spec decides how its hosts are drained.
#[derive(Clone)]
struct AffectedApp {
    status: v1::App,
    spec: AppSpec,
}

pub(super) async fn run(args: RebootArgs, mut session: Session) -> anyhow::Result<()> {
    let nodes = chosen(&args, &session).await?;
    let apps = affected_apps(&nodes, &session).await?;
    let mut hosts = host::log_in(nodes, &session).await?;
    if hosts.iter().any(|host| host.is_queued) && args.all {
        hosts.retain(|host| host.is_queued);
        session.format.note("continuing the reboots that an earlier run has left");
    }
    // A drained node already counts against the quorum. With the leader last, there is only one election.
    hosts.sort_by_key(|host| (host.node.drain.is_none(), host.node.leader, host.node.name.clone()));
    let names = Vec::from_iter(hosts.iter().map(|host| host.node.name.clone()));
    for warning in hosts.iter().flat_map(|host| warnings(&apps, &host.node)) {
        session.format.note(format!("warning: {warning}"));
    }
    if !args.yes {
        confirm_if_interactive(session.format, &format!("Reboot {}?", names.join(", then "))).await?;
    }
    if args.all {
        for host in &mut hosts {
            host.mark_queued().await?;
        }
    }
    for (index, host) in hosts.iter_mut().enumerate() {
        if index > 0 {
            sleep(BALANCER_PAUSE).await;
        }
        Box::pin(reboot(host, args.allow_downtime, &mut session)).await.with_context(|| {
            let left = names[index..].join(" ");
            message!("stopped at {}", names[index]; hint: "to continue, run `relupctl node reboot {left}`")
        })?;
    }
    session.format.print(&json!({ "rebooted": names }), |_| format!("rebooted {}", names.join(", ")))
}

async fn chosen(args: &RebootArgs, session: &Session) -> anyhow::Result<Vec<v1::Node>> {
    if args.all {
        return Ok(time_limit::call(session, session.nodes().list_nodes(v1::ListNodesRequest {}))
            .await?
            .nodes);
    }
    let mut nodes: Vec<v1::Node> = Vec::new();
    for node in args.nodes.iter().cloned() {
        let node = present(
            time_limit::call(session, session.nodes().get_node(v1::GetNodeRequest { node })).await?.node,
        )?;
        if nodes.iter().all(|known| known.id != node.id) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// The apps that run on any of these nodes. Fails if this relupctl cannot read the spec of one.
async fn affected_apps(nodes: &[v1::Node], session: &Session) -> anyhow::Result<Vec<AffectedApp>> {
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

async fn reboot(host: &mut RebootHost, allow_downtime: bool, session: &mut Session) -> anyhow::Result<()> {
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
    let refusal =
        apps.iter().find_map(|app| app.status.downtime_without(&node.id)?.refusal(&app.status.name));
    if !allow_downtime && let Some(refusal) = refusal {
        bail!("a reboot {refusal}"; hint: "see `relupctl status`, or pass --allow-downtime");
    }
    if !host.stays_drained {
        let request = v1::DrainNodeRequest {
            node: node.id,
            keep_apps: keeps_apps(&apps),
            allow_downtime,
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
    app.spec.is_behind_proxy() && (!app.spec.has_failover() || app.status.instances.len() == 1)
}

fn has_stop_hook(app: &AffectedApp) -> bool {
    !app.spec.programs.hooks.before_stop.is_empty()
}

fn runs_on(app: &v1::App, node: &v1::Node) -> bool {
    app.should_run() && app.instances.iter().any(|instance| instance.node_id == node.id)
}

/// What the visitors of each app lose when this node reboots.
fn warnings(apps: &[AffectedApp], node: &v1::Node) -> Vec<String> {
    let apps = Vec::from_iter(apps.iter().filter(|app| runs_on(&app.status, node)).cloned());
    let mut warnings = Vec::new();
    for app in &apps {
        let name = &app.status.name;
        if app.status.downtime_without(&node.id) == Some(Downtime::OnlyHost) {
            warnings.push(format!("{name} has only one host, so it is down while that reboots"));
        } else if lacks_failover(app) && !has_stop_hook(app) && !keeps_apps(&apps) {
            let host = &node.name;
            warnings.push(format!("{name} has no failover, so it may lose requests while {host} drains"));
        }
    }
    warnings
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
