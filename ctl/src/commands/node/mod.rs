//! `relupctl node`.

mod drain;
mod label;
mod reboot;

use crate::connection::{Session, answer, present};
use crate::error::exit::Exit;
use crate::hosts::remove;
use crate::output::human;
use crate::view::node::{node_text, nodes_table};
use clap::Subcommand;
use relupd_proto::api::v1;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List nodes with their address, raft role and state
    ///
    /// Shows which nodes are in the cluster, and which of them are unreachable.
    #[command(after_long_help = "Example:\n  relupctl node list")]
    List,
    /// Show a node and the apps on it
    ///
    /// Shows the version, health and condition of each app on the node, when the node's certificate expires, and the
    /// result of its last relupd upgrade.
    #[command(after_long_help = "Example:\n  relupctl node show web-1")]
    Show {
        /// Name or ID of the node
        node: String,
    },
    /// Rename a node
    ///
    /// Use this after renaming a host. The node keeps its ID, its apps and its role in the cluster.
    #[command(after_long_help = "Example:\n  relupctl node rename web-1 shop-1")]
    Rename {
        /// Name or ID of the node
        node: String,
        /// New name
        name: String,
    },
    /// List, set or remove a node's labels
    ///
    /// Labels decide which apps run on the node, and changes override the node's relupd.toml. An app that selects the
    /// node afterwards is installed automatically. One that no longer does keeps running there until its next rollout.
    #[command(after_long_help = "Example:\n  relupctl node label web-2 role=worker zone-")]
    Label(label::LabelArgs),
    /// Prepare a node for maintenance or shutdown
    ///
    /// Other nodes take over its leadership and vote, its apps stop, and rollouts skip it. The node stays drained
    /// across reboots until you run `relupctl node undrain`. The command returns once the host is safe to shut down.
    /// With `proxy.failover`, its proxy forwards requests to other hosts. Otherwise take the host out of DNS first, unless
    /// a load balancer checks its health.
    #[command(after_long_help = "Example:\n  relupctl node drain web-2 --for 2h")]
    Drain(drain::DrainArgs),
    /// Return a drained node to service
    ///
    /// The node starts its apps and catches up on any rollouts it missed.
    #[command(after_long_help = "Example:\n  relupctl node undrain web-2")]
    Undrain {
        /// Name or ID of the node
        node: String,
        /// Wait until its apps are healthy, for up to --timeout or 5 minutes [default on a terminal]
        #[arg(long)]
        wait: bool,
    },
    /// Reboot hosts one at a time
    ///
    /// Drains each node, reboots it over ssh, and waits until it serves again. It needs root or sudo on the ssh hosts of
    /// the context, or on those given with --ssh. It stops at the first failure; run it again to continue.
    #[command(after_long_help = "Example:\n  relupctl node reboot --all")]
    Reboot(reboot::RebootArgs),
    /// Repair the apps on a node
    ///
    /// Use this when a rollout has left a node on trial or needs an operator, or to clean up after an interrupted step.
    /// It returns the node to the version the cluster committed, and retries a failed catch-up. It also restarts a VM
    /// that has not responded for a minute.
    #[command(after_long_help = "Example:\n  relupctl node repair web-1 --app shop")]
    Repair {
        /// Name or ID of the node
        node: String,
        /// Repair only this app
        #[arg(long)]
        app: Option<String>,
    },
    /// Permanently remove a node from the cluster
    ///
    /// Use this for a host that is lost or no longer needed. Its certificates are revoked and its ID is never reused,
    /// but the machine can rejoin as a new node. A host that responds is drained first, so that its apps stop.
    #[command(after_long_help = "Example:\n  relupctl node remove web-2")]
    Remove(remove::RemoveArgs),
}

pub(crate) async fn run(command: Command, session: &Session) -> anyhow::Result<Exit> {
    match command {
        Command::List => {
            let list = answer(session.nodes().list_nodes(v1::ListNodesRequest {}).await)?;
            session.format.print(&list.nodes, |nodes| nodes_table(nodes, human::now(), session.verbose))?;
        }
        Command::Show { node } => {
            let found = present(answer(session.nodes().get_node(v1::GetNodeRequest { node }).await)?.node)?;
            session.format.print(&found, |node| node_text(node, human::now(), session.verbose))?;
        }
        Command::Rename { node, name } => {
            let request = v1::RenameNodeRequest { node: node.clone(), name };
            let renamed = answer(session.nodes().rename_node(request).await)?;
            session.format.print(&present(renamed.node)?, |now| format!("{node} renamed to {}", now.name))?;
        }
        Command::Label(args) => label::label(args, session).await?,
        Command::Drain(args) => return drain::drain(args, session).await,
        Command::Reboot(args) => Box::pin(reboot::run(args, session.clone())).await?,
        Command::Remove(args) => remove::remove(args, session).await?,
        Command::Undrain { node, wait } => return drain::undrain(node, wait, session).await,
        Command::Repair { node, app } => {
            let request = v1::RepairNodeRequest { node, app: app.unwrap_or_default() };
            let repaired = present(answer(session.nodes().repair_node(request).await)?.node)?;
            session.format.print(&repaired, |node| format!("repair requested on {}", node.name))?;
            session.format.note(format!("check the result with `relupctl node show {}`", repaired.name));
        }
    }
    Ok(Exit::Done)
}
