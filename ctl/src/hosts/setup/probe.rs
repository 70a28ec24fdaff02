//! Checks that the hosts reach each other on every port that they need, before anything is installed.

use super::firewall::{self, Blocked, Port, WEB_PORTS};
use super::node::Node;
use super::plan::Plan;
use crate::error::{Context as _, describe};
use crate::hosts::failure::Failure;
use crate::hosts::proxy;
use crate::hosts::shell::Shell;
use crate::ssh::Host;
use futures::future::join_all;
use relupd_core::{Message, bail, message};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Child;

const PROGRAM: &str = include_str!("../scripts/probe.pl");
const SCRIPT: &str = r#"program=$1; shift; exec perl -e "$program" -- "$@""#;

const WEB_TIMEOUT: Duration = Duration::from_secs(4);

/// A direction and a port that do not work. The numbers index the nodes.
#[derive(Clone, Copy, Debug)]
struct Gap {
    from: usize,
    to: usize,
    port: Port,
}

pub(crate) struct Findings {
    /// The hosts that cannot be set up.
    pub(crate) failures: Vec<Failure>,
    /// Set if members of the cluster do not reach each other.
    pub(crate) between_members: Option<Message>,
    /// A line for each host with blocked ports.
    pub(crate) remedies: Vec<String>,
}

pub(crate) async fn run(plan: &Plan, shells: &BTreeMap<Host, Shell>) -> Findings {
    let nodes = &plan.nodes;
    let web = join_all(nodes.iter().map(|node| blocked_web_ports(plan, node)));
    let ((gaps, mut failures), web) = tokio::join!(find_gaps(plan, shells), web);
    let mut remedies = Vec::new();
    for (index, (node, web)) in nodes.iter().zip(web).enumerate() {
        let incoming = gaps.iter().filter(|gap| gap.to == index);
        let peers = incoming.clone().map(|gap| nodes[gap.from].address.ip()).collect();
        let blocked = Blocked { peers, ports: incoming.map(|gap| gap.port).collect(), web };
        if blocked != Blocked::default() {
            remedies.push(blocked.remedy(node, shells[&node.host].is_root()));
        }
    }
    let is_new: Vec<bool> = nodes.iter().map(Node::joins).collect();
    let between_members =
        gaps.iter().find(|gap| !is_new[gap.from] && !is_new[gap.to]).map(|gap| explain(nodes, *gap));
    for (index, gap) in blame(&is_new, gaps) {
        let hint = "open the ports that are listed, or choose another --network";
        failures.insert(index, explain(nodes, gap).context("cannot join").with_hint(hint));
    }
    let failures =
        failures.into_iter().map(|(index, error)| Failure { host: nodes[index].host.clone(), error });
    Findings { failures: failures.collect(), between_members, remedies }
}

/// Also returns why a node could not be tested, by its index.
async fn find_gaps(plan: &Plan, shells: &BTreeMap<Host, Shell>) -> (Vec<Gap>, BTreeMap<usize, Message>) {
    let nodes = &plan.nodes;
    let mut failures = BTreeMap::new();
    let mut servers = Vec::new();
    let started = join_all(nodes.iter().map(|node| serve(plan, node, &shells[&node.host]))).await;
    for (index, served) in started.into_iter().enumerate() {
        match served {
            Ok(server) => servers.extend(server),
            Err(error) => drop(failures.insert(index, describe(&error))),
        }
    }
    let usable: Vec<usize> = (0..nodes.len()).filter(|index| !failures.contains_key(index)).collect();
    let reached = usable.iter().map(|&from| reach(plan, from, &usable, &shells[&nodes[from].host]));
    let mut gaps = Vec::new();
    for (&from, reached) in usable.iter().zip(join_all(reached).await) {
        match reached {
            Ok(found) => gaps.extend(found),
            Err(error) => drop(failures.insert(from, describe(&error))),
        }
    }
    // Waiting closes their input. The ports must be free again before the daemons start.
    join_all(servers.iter_mut().map(Child::wait)).await;
    gaps.retain(|gap| !failures.contains_key(&gap.to));
    (gaps, failures)
}

fn needed(plan: &Plan, from: &Node, to: &Node) -> BTreeSet<Port> {
    // The first node is a member, if there is any.
    firewall::needed(from, to, &plan.apps, &plan.nodes[0].facts.distribution_ports)
}

/// Elsewhere the daemon answers on its port, and an app may want one of the others at any moment.
fn gets_a_server(node: &Node) -> bool {
    (node.joins() && !node.facts.was_removed) || node.moves_from().is_some()
}

async fn serve(plan: &Plan, node: &Node, shell: &Shell) -> anyhow::Result<Option<Child>> {
    if !gets_a_server(node) {
        return Ok(None);
    }
    let mut words = vec![node.address.ip().to_string(), node.address.port().to_string()];
    words.extend(needed(plan, node, node).iter().map(|port| port.number.to_string()));
    let mut ssh = shell.start(SCRIPT, &arguments("serve", &words)).await?;
    let mut lines = BufReader::new(ssh.stdout.as_mut().context("ssh has no output")?).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        if line.ends_with(b"\0ready") {
            return Ok(Some(ssh));
        }
    }
    let cause = shell.finish(ssh, &[]).await.err().map(|error| describe(&error).text).unwrap_or_default();
    bail!("cannot listen on {}: {cause}", node.address; hint: "stop the program that uses this port")
}

async fn reach(plan: &Plan, from: usize, usable: &[usize], shell: &Shell) -> anyhow::Result<Vec<Gap>> {
    let nodes = &plan.nodes;
    let mut links = Vec::new();
    for &to in usable.iter().filter(|to| **to != from) {
        links.extend(needed(plan, &nodes[from], &nodes[to]).into_iter().map(|port| Gap { from, to, port }));
    }
    // The daemon of a removed host closes its port at some moment, so a test of that port would prove nothing.
    links.retain(|link| {
        let to = &nodes[link.to];
        !to.facts.was_removed || link.port.number != to.address.port()
    });
    if links.is_empty() {
        return Ok(links);
    }
    let mut words = vec![nodes[from].address.ip().to_string()];
    words.extend(
        links.iter().flat_map(|link| [nodes[link.to].address.ip().to_string(), link.port.to_string()]),
    );
    let output =
        shell.run(SCRIPT, &arguments("reach", &words), &[]).await.context("cannot test the network")?;
    links.retain(|link| {
        let to = &nodes[link.to];
        let has =
            |result| output.lines().any(|line| line == format!("{} {} {result}", to.address.ip(), link.port));
        let may_be_unused = !gets_a_server(to) && link.port.number != to.address.port();
        !(has("open") || (may_be_unused && has("refused")))
    });
    Ok(links)
}

fn arguments<'a>(mode: &'a str, words: &'a [String]) -> Vec<&'a str> {
    [PROGRAM, mode].into_iter().chain(words.iter().map(String::as_str)).collect()
}

/// A refused connection has passed the firewall. Behind a load balancer, a host need not accept visitors at all.
async fn blocked_web_ports(plan: &Plan, node: &Node) -> BTreeSet<Port> {
    let mut proxies =
        plan.apps.iter().filter_map(|spec| spec.proxy.as_deref()).filter(|proxy| proxy.paths.is_empty());
    let is_public = node.serves_every_app(&plan.apps)
        && proxies.any(|proxy| proxy.trusted.is_empty())
        && proxy::own_address(&node.facts.configuration).is_none();
    // Many home networks have no IPv6.
    let Some(address) = node.public_addresses.iter().find(|address| is_public && address.is_ipv4()) else {
        return BTreeSet::new();
    };
    let attempts = WEB_PORTS.map(async |port| {
        match tokio::time::timeout(WEB_TIMEOUT, TcpStream::connect((*address, port))).await {
            Ok(Ok(_)) => None,
            Ok(Err(error))
                if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset) =>
            {
                None
            }
            Ok(Err(_)) | Err(_) => Some(Port::tcp(port)),
        }
    });
    join_all(attempts).await.into_iter().flatten().collect()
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

fn explain(nodes: &[Node], Gap { from, to, port }: Gap) -> Message {
    let mut address = nodes[to].address;
    address.set_port(port.number);
    message!(
        "{} does not reach {} on {address} over {}",
        nodes[from].host,
        nodes[to].host,
        port.protocol.to_uppercase()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blamed(is_new: &[bool], gaps: &[(usize, usize)]) -> Vec<usize> {
        let gaps = gaps.iter().map(|&(from, to)| Gap { from, to, port: Port::tcp(7400) }).collect();
        blame(is_new, gaps).into_iter().map(|(index, _)| index).collect()
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_port_that_resets_its_connections_is_open() {
        const ATTEMPTS: usize = 200;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = format!("{}/tcp", listener.local_addr().unwrap().port());
        let resetting = std::thread::spawn(move || {
            for stream in listener.incoming().take(ATTEMPTS) {
                rustix::net::sockopt::set_socket_linger(stream.unwrap(), Some(Duration::ZERO)).unwrap();
            }
        });
        let mut perl = std::process::Command::new("perl");
        perl.args(["-e", PROGRAM, "--", "reach", "127.0.0.1"]).args(["127.0.0.1", &port].repeat(ATTEMPTS));
        let output = String::from_utf8(perl.output().unwrap().stdout).unwrap();
        assert_eq!(output.matches(" open").count(), ATTEMPTS);
        resetting.join().unwrap();
    }

    #[test]
    fn the_fewest_new_hosts_are_left_out_and_never_a_member() {
        assert_eq!(blamed(&[true; 3], &[]), [0; 0]);
        assert_eq!(blamed(&[true; 3], &[(1, 0), (2, 0)]), [0]);
        assert_eq!(blamed(&[true; 2], &[(1, 0)]), [0]);
        assert_eq!(blamed(&[false, true, true], &[(1, 0), (2, 0)]), [2, 1]);
    }
}
