//! Checks that the hosts reach each other over TCP and UDP, before anything is installed.

use super::plan::{Failure, Node};
use super::shell::{Shell, finish};
use crate::error::{Context as _, describe};
use crate::ssh::Host;
use futures::future::join_all;
use relupd_core::{Message, bail, message};
use std::collections::BTreeMap;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

const PROGRAM: &str = include_str!("scripts/probe.pl");
const SCRIPT: &str = r#"program=$1; shift; exec perl -e "$program" -- "$@""#;

/// A direction and a protocol that do not work. The numbers index the nodes.
#[derive(Clone, Copy, Debug)]
struct Gap {
    from: usize,
    to: usize,
    protocol: &'static str,
}

/// Returns the new hosts that cannot join. Links between members are the cluster's own concern.
pub(super) async fn run(nodes: &[Node], shells: &BTreeMap<Host, Shell>) -> Vec<Failure> {
    let mut failures = BTreeMap::new();
    let mut servers = Vec::new();
    let started = join_all(nodes.iter().map(|node| serve(node, &shells[&node.host]))).await;
    for (index, served) in started.into_iter().enumerate() {
        match served {
            Ok(server) => servers.extend(server),
            Err(error) => drop(failures.insert(index, describe(&error))),
        }
    }
    let usable: Vec<usize> = (0..nodes.len()).filter(|index| !failures.contains_key(index)).collect();
    let reached = usable.iter().map(async |&from| {
        let others =
            usable.iter().copied().filter(|&to| to != from && (nodes[from].joins || nodes[to].joins));
        reach(nodes, from, others.collect(), &shells[&nodes[from].host]).await
    });
    let mut gaps = Vec::new();
    for (&from, reached) in usable.iter().zip(join_all(reached).await) {
        match reached {
            Ok(found) => gaps.extend(found),
            Err(error) => drop(failures.insert(from, describe(&error))),
        }
    }
    // The ports must be free again before the daemons start.
    join_all(servers.into_iter().map(|server| finish(server, &[]))).await;
    gaps.retain(|gap| !failures.contains_key(&gap.to));
    let is_new: Vec<bool> = nodes.iter().map(|node| node.joins).collect();
    failures.extend(blame(&is_new, gaps).into_iter().map(|(index, gap)| (index, explain(nodes, gap))));
    failures.into_iter().map(|(index, error)| Failure { host: nodes[index].host.clone(), error }).collect()
}

/// `None` for a member, whose daemon answers on the port.
async fn serve(node: &Node, shell: &Shell) -> anyhow::Result<Option<Child>> {
    if !node.joins {
        return Ok(None);
    }
    let (ip, port) = (node.address.ip().to_string(), node.address.port().to_string());
    let mut ssh = shell.start(SCRIPT, &[PROGRAM, "serve", &ip, &port]).await?;
    let mut lines = BufReader::new(ssh.stdout.as_mut().context("ssh has no output")?).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        if line.ends_with(b"\0ready") {
            return Ok(Some(ssh));
        }
    }
    let cause = finish(ssh, &[]).await.err().map(|error| describe(&error).text).unwrap_or_default();
    bail!("cannot listen on {}: {cause}", node.address; hint: "stop the program that uses this port")
}

async fn reach(nodes: &[Node], from: usize, others: Vec<usize>, shell: &Shell) -> anyhow::Result<Vec<Gap>> {
    if others.is_empty() {
        return Ok(Vec::new());
    }
    let address = |index: usize| nodes[index].address;
    let targets =
        others.iter().flat_map(|&to| [address(to).ip().to_string(), address(to).port().to_string()]);
    let words: Vec<String> = [address(from).ip().to_string()].into_iter().chain(targets).collect();
    let arguments: Vec<&str> =
        [PROGRAM, "reach"].into_iter().chain(words.iter().map(String::as_str)).collect();
    let output = shell.run(SCRIPT, &arguments, &[]).await.context("cannot test the network")?;
    let links = others.into_iter().flat_map(|to| ["tcp", "udp"].map(|protocol| Gap { from, to, protocol }));
    let works =
        |gap: &Gap| output.lines().any(|line| line == format!("{} {}", address(gap.to).ip(), gap.protocol));
    Ok(links.filter(|gap| !works(gap)).collect())
}

/// Leaves out the new host with the most gaps, until the others all reach each other.
fn blame(is_new: &[bool], mut gaps: Vec<Gap>) -> Vec<(usize, Gap)> {
    let touches = |gap: &Gap, index: usize| gap.from == index || gap.to == index;
    let mut blamed = Vec::new();
    loop {
        // Firewalls mostly block what comes in, so a tie goes against the receiver.
        let weight = |index: &usize| {
            let incoming = gaps.iter().filter(|gap| gap.to == *index).count();
            (gaps.iter().filter(|gap| touches(gap, *index)).count(), incoming)
        };
        let worst = (0..is_new.len()).filter(|index| is_new[*index]).max_by_key(weight);
        let found = worst.and_then(|worst| Some((worst, *gaps.iter().find(|gap| touches(gap, worst))?)));
        let Some((worst, gap)) = found else { return blamed };
        blamed.push((worst, gap));
        gaps.retain(|gap| !touches(gap, worst));
    }
}

fn explain(nodes: &[Node], Gap { from, to, protocol }: Gap) -> Message {
    let (from, to) = (&nodes[from], &nodes[to]);
    message!(
        "cannot join: {} does not reach {} on {} over {}", from.host, to.host, to.address, protocol.to_uppercase();
        hint: "allow TCP and UDP port {} between the hosts in their firewalls, or choose another --network",
        to.address.port()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blamed(is_new: &[bool], gaps: &[(usize, usize)]) -> Vec<usize> {
        let gaps = gaps.iter().map(|&(from, to)| Gap { from, to, protocol: "udp" }).collect();
        blame(is_new, gaps).into_iter().map(|(index, _)| index).collect()
    }

    #[test]
    fn the_fewest_new_hosts_are_left_out_and_never_a_member() {
        assert_eq!(blamed(&[true; 3], &[]), [0; 0]);
        assert_eq!(blamed(&[true; 3], &[(1, 0), (2, 0)]), [0]);
        assert_eq!(blamed(&[true; 2], &[(1, 0)]), [0]);
        assert_eq!(blamed(&[false, true, true], &[(1, 0), (2, 0)]), [2, 1]);
    }
}
