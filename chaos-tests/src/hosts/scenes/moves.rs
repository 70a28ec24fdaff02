//! Hosts get other addresses while everything runs, without any command: the leader, a voter, a learner, then
//! all at once.

use crate::artifacts::Samples;
use crate::hosts::rig::host::{CLUSTER_INTERFACE, ContainerHost};
use crate::hosts::rig::install::configuration;
use crate::hosts::rig::network::PORT;
use crate::hosts::rig::{ContainerHosts, network};
use crate::limit::WaitLimit;
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::net::Ipv4Addr;
use std::time::Duration;

/// A leader, a voter and a learner in turn. The report shows the slowest, against the bound of the 99th
/// percentile.
const MOVES: usize = 20;
const BACK: WaitLimit = WaitLimit::new(Duration::from_secs(9), 2);

const PATIENCE: Duration = Duration::from_secs(60);

/// Offset from a host's first address to its other one.
const ADDRESS_OFFSET: u8 = 100;

#[derive(Clone, Copy, Debug)]
enum MovingRole {
    Leader,
    Voter,
    Learner,
}

/// Daemons on these hosts listen on an interface, not on an address.
pub async fn play(hosts: &mut ContainerHosts, samples: &Samples, show: Show) -> anyhow::Result<Vec<Figure>> {
    hosts.form_with(&settings).await?;
    hosts.set_up_app().await?;
    hosts.install_app(samples, &["0.1.0"]).await?;
    let mut slowest = Duration::ZERO;
    for role in [MovingRole::Leader, MovingRole::Voter, MovingRole::Learner].into_iter().cycle().take(MOVES) {
        let index = find_host(hosts, role).await?;
        let took = move_hosts(hosts, &[index]).await.with_context(|| format!("a {role:?} moves"))?;
        slowest = slowest.max(took);
    }
    let all: Vec<usize> = (0..hosts.all().len()).collect();
    let together = move_hosts(hosts, &all).await.context("all hosts move")?;
    show.confirmed(&format!(
        "{MOVES} hosts with other addresses returned to the cluster, the slowest after {:.1} s; \
         all at once after {:.1} s",
        slowest.as_secs_f64(),
        together.as_secs_f64()
    ));
    Ok(vec![
        Figure::some("moved_nodes", MOVES as u64),
        BACK.judge("moved_node_back_s_p99", slowest).await?,
        BACK.judge("all_nodes_moved_back_s", together).await?,
    ])
}

/// With three voters, two of five hosts are learners.
fn settings(host: &ContainerHost) -> String {
    let listen = format!("{}:{PORT}", host.cluster_address());
    configuration(host).replace(&listen, &format!("{CLUSTER_INTERFACE}:{PORT}"))
        + "\n[raft]\nmax_voters = 3\n"
}

async fn find_host(hosts: &ContainerHosts, role: MovingRole) -> anyhow::Result<usize> {
    let found = wait::until(&format!("there is a {role:?}"), PATIENCE, async || {
        let status = hosts.wait_until_settled().await?;
        let leader = status.leader()?.to_owned();
        let is_it = |name: &str, raft: &str| match role {
            MovingRole::Leader => name == leader,
            MovingRole::Voter => name != leader && raft == "voter",
            MovingRole::Learner => raft == "learner",
        };
        let found = status.cluster.nodes.iter().find(|node| is_it(&node.name, &node.raft_role));
        Ok(found.map(|node| node.name.clone()))
    })
    .await?;
    hosts.index_of(&found)
}

/// Returns the time until every host knows a leader and the new addresses.
async fn move_hosts(hosts: &mut ContainerHosts, moved: &[usize]) -> anyhow::Result<Duration> {
    let begin = monotonic();
    for &index in moved {
        let host = hosts.host_mut(index);
        let address = other_address(host.cluster_address(), host.number());
        host.move_to(address).await?;
    }
    wait::until("all nodes are back", PATIENCE, async || {
        for index in 0..hosts.all().len() {
            let status = hosts.ctl(index)?.status().await?;
            ensure!(!status.cluster.leader.is_empty(), "{} sees no leader", hosts.all()[index].name());
            for host in hosts.all() {
                let node =
                    status.cluster.nodes.iter().find(|node| node.name == host.name()).context("a node")?;
                let is_there = node.address == format!("{}:{PORT}", host.cluster_address());
                if !is_there || node.liveness != "alive" {
                    return Ok(None);
                }
            }
        }
        Ok(Some(monotonic().since(begin)))
    })
    .await
}

const fn other_address(present: Ipv4Addr, number: u8) -> Ipv4Addr {
    let home = network::cluster_address(number);
    if present.to_bits() == home.to_bits() { network::cluster_address(number + ADDRESS_OFFSET) } else { home }
}
