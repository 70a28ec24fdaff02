//! `relupctl node reboot`.

use crate::connection::{Session, present};
use crate::error::Context as _;
use crate::hosts::reboot::{affected_apps, harms, host, reboot};
use crate::prompt::risk::{Consent, Risks, UNCHANGED};
use crate::scope::time_limit;
use clap::{ArgGroup, Args};
use relupd_core::message;
use relupd_core::risk::{ALLOW_DOWNTIME, Risk, RiskKind};
use relupd_proto::api::v1;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

/// A load balancer needs a few checks to take a host back, and must do so before it loses the next one.
const BALANCER_PAUSE: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("hosts").args(["nodes", "all"]).required(true))]
pub(crate) struct RebootArgs {
    /// Names or IDs of the nodes
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Reboot every node
    #[arg(long)]
    all: bool,
    /// Never ask; stop instead if another flag is needed to continue
    #[arg(long, short)]
    yes: bool,
    /// Reboot a node even if an app has no other host or healthy instance, or fewer than `min_healthy`
    #[arg(long)]
    allow_downtime: bool,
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
    let harms = Vec::from_iter(hosts.iter().flat_map(|host| harms(&apps, &host.node)));
    let risk = (!harms.is_empty()).then(|| Risk::new(RiskKind::Downtime, harms.join("; ")));
    let mut consent = Consent::new(session.format, args.yes).with_flag(ALLOW_DOWNTIME, args.allow_downtime);
    consent.obtain(session.format, &Risks::of(risk), UNCHANGED).await?;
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
            let left = names[index..].join(" ") + if args.allow_downtime { " --allow-downtime" } else { "" };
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
