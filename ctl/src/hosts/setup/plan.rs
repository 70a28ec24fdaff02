//! Decides which cluster the hosts form, and what each of them needs.

use super::network::{self, Network};
use super::node::{Node, free_name, node_name, selects};
use super::predecessors::{self, Newcomer, SignsOfLife};
use super::request::Request;
use super::step::Step;
use super::{app, builder, members};
use crate::hosts::facts::{AppFacts, Configured, Facts, Status};
use crate::hosts::failure::Failure;
use crate::hosts::ports::{self, ClosedPorts, OwnApp, PortsFlag};
use crate::hosts::tunnel_keys::TunnelKeys;
use crate::hosts::{proxy, tunnel};
use crate::project::Build;
use crate::project::tool::Tool;
use crate::ssh::{Destination, Host};
use ipnet::IpNet;
use relupd_core::spec::{AppSpec, ServiceKind};
use relupd_core::{Message, bail, ensure, message};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

const PORT: u16 = 7400;

#[derive(Debug)]
pub(crate) struct Plan {
    /// `None` if it is to be created.
    pub(crate) cluster: Option<Status>,
    /// Voters come first, then the other members.
    pub(crate) nodes: Vec<Node>,
    /// The machines of the nodes that are replaced, as far as the cluster has recorded them.
    replaced: Vec<Destination>,
    /// The cluster's apps, with the project's spec in place of the stored one.
    pub(crate) apps: Vec<AppSpec>,
    pub(crate) network: IpNet,
    pub(crate) architecture: String,
    pub(crate) notes: Vec<Message>,
    /// Why a deploy of the project's app would find no node.
    pub(crate) unplaced: Option<Message>,
}

impl Plan {
    pub(crate) fn has_proxy_conflict(&self) -> bool {
        self.nodes.iter().any(|node| node.proxy_conflict.is_some())
    }

    /// Whether another host takes the place of this one.
    pub(crate) fn replaces(&self, host: &Host) -> bool {
        let is_it = |machine: Destination| self.replaced.iter().any(|old| old.is_same_machine(&machine));
        !self.replaced.is_empty()
            && self.nodes.iter().all(|node| node.host != *host)
            && host.destination().is_some_and(is_it)
    }

    /// The addresses of all nodes, once the plan has been carried out.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let members = self.cluster.iter().flat_map(|cluster| &cluster.nodes);
        let others = members.filter(|member| self.nodes.iter().all(|node| node.name != member.name));
        let all = self.nodes.iter().map(|node| node.address).chain(others.map(|member| member.address));
        all.map(|address| address.to_string()).collect()
    }

    /// Drops the failed hosts. A server stays on loopback if all the hosts that it was to move for are left out.
    pub(crate) fn leave_out(&mut self, failures: &[Failure]) {
        let before = self.nodes.len();
        self.nodes.retain(|node| failures.iter().all(|failure| failure.host != node.host));
        if let [only] = &mut self.nodes[..]
            && before > 1
            && let Some(loopback) = only.leaves_loopback()
        {
            only.steps.remove(&Step::Move { from: loopback });
            only.address = loopback;
            self.network = loopback.ip().into();
        }
    }
}

/// Plans the setup, and adds the hosts that it leaves out to `failures`. An error means that nothing can be done.
pub(crate) fn make(
    request: &Request<'_>,
    mut hosts: Vec<(Host, Facts)>,
    failures: &mut Vec<Failure>,
) -> anyhow::Result<Plan> {
    ensure!(!hosts.is_empty(), "no host can be set up");
    // One machine may be known by two names.
    let mut seen = BTreeSet::new();
    hosts.retain(|(_, facts)| {
        let addresses = Vec::from_iter(facts.addresses.iter().map(|address| address.net));
        seen.insert((facts.hostname.clone(), addresses))
    });
    members::require_supported(&hosts)?;
    let mut cluster = members::cluster_of(request, &hosts)?;
    let mut signs = SignsOfLife::new();
    if let Some(cluster) = &cluster {
        hosts.iter_mut().for_each(|(_, facts)| members::recognize(cluster, facts));
        signs = predecessors::signs_of_life(cluster, &hosts);
    }
    hosts.retain(|(host, facts)| {
        let why = members::exclusion(request, cluster.as_ref(), host, facts);
        failures.extend(why.clone().map(|error| Failure { host: host.clone(), error }));
        why.is_none()
    });
    hosts.sort_by_key(|(_, facts)| (facts.cluster().is_none(), !facts.is_working_voter()));
    let architecture = architecture(&hosts)?;
    let apps = hosts.iter().find_map(|(_, facts)| facts.cluster().and(facts.apps.clone())).transpose()?;
    if let Some(spec) = request.spec
        && request.ports == Some(PortsFlag::Open)
    {
        ports::check_opening(spec, apps.as_deref().unwrap_or_default())?;
    }
    let own = request.spec.map(|spec| {
        let is_unknown = apps.as_ref().is_some_and(|apps| apps.iter().all(|app| app.name != spec.name));
        OwnApp { spec, is_new: cluster.is_none() || is_unknown, flag: request.ports }
    });
    let Network { net, addresses } = choose_network(request, cluster.as_ref(), &mut hosts)?;
    let mut nodes =
        make_nodes(request, cluster.as_ref(), hosts.into_iter().zip(addresses).collect(), &signs, failures)?;
    let mut notes = Vec::new();
    let mut replaced = Vec::new();
    if let Some(cluster) = &mut cluster {
        ensure!(
            nodes.iter().any(|node| !node.joins()),
            "none of the hosts that respond is still in the cluster";
            hint: "also name one of its nodes"
        );
        let gone = cluster.nodes.extract_if(.., |old| nodes.iter().any(|node| node.replaces(&old.id)));
        replaced.extend(gone.filter_map(|old| Destination::parse(&old.ssh)));
        notes.extend(predecessors::notes(cluster, nodes.iter().any(Node::joins)));
    }
    if let Some(name) = request.removed_app {
        remove_app(&mut nodes, name, apps.as_deref())?;
    }
    let others =
        apps.iter().flatten().filter(|other| request.spec.is_none_or(|spec| spec.name != other.name));
    let others = Vec::from_iter(others);
    notes.extend(add_other_apps(&mut nodes, &others));
    for node in &mut nodes {
        let wanted = request.proxy.filter(|_| request.named.contains(&node.host));
        add_proxy(node, request.spec, &others, wanted)?;
        if let Some(spec) = request.spec.filter(|spec| selects(spec, &node.labels)) {
            node.require_packages(spec.packages.clone());
        }
    }
    notes.extend(add_closed_ports(&mut nodes, own.as_ref(), &others));
    if let Some(apps) = &apps {
        let specs = apps.iter().chain(request.spec);
        let known = Vec::from_iter(specs.map(|spec| spec.name.as_str()).chain(request.removed_app));
        notes.extend(nodes.iter().find_map(|node| ports::left_behind(&node.facts.ports, &known)));
    }
    notes.extend(others.iter().filter_map(|spec| lacks_packages(spec, &nodes)));
    let mut unplaced = None;
    if let Some(spec) = request.spec {
        let members = cluster.iter().flat_map(|cluster| &cluster.nodes).map(|node| &node.labels);
        if members.chain(nodes.iter().map(|node| &node.labels)).any(|labels| selects(spec, labels)) {
            let named = nodes.iter().filter(|node| request.named.contains(&node.host));
            let left_out = named.filter(|node| !selects(spec, &node.labels));
            notes.extend(left_out.map(|node| lacks_labels(spec, &node.host.to_string())));
        } else {
            unplaced = Some(lacks_labels(spec, "any node"));
        }
    }
    let apps = request.spec.into_iter().chain(others).cloned().collect();
    Ok(Plan { nodes, replaced, apps, cluster, network: net, architecture, notes, unplaced })
}

/// Chooses the cluster's network, and marks the hosts whose daemons have to leave their addresses.
fn choose_network(
    request: &Request<'_>,
    cluster: Option<&Status>,
    hosts: &mut [(Host, Facts)],
) -> anyhow::Result<Network> {
    let has_peers = hosts.len() > 1 || cluster.is_some_and(|cluster| cluster.nodes.len() > 1);
    let needs_network = hosts.len() > 1 || request.network.is_some_and(|net| !net.addr().is_loopback());
    for (_, facts) in hosts.iter_mut() {
        let is_on_loopback = facts.fixed().is_some_and(|fixed| fixed.listen.ip().is_loopback());
        facts.leaves_address = (needs_network && is_on_loopback) || facts.lost_address().is_some();
    }
    let all = Vec::from_iter(hosts.iter().map(|(host, facts)| (host, facts)));
    network::choose(&all, request.network, request.named.len() == 1 && !has_peers)
}

/// Gives each host its name and labels, and the steps that make it a member with the project's app.
fn make_nodes(
    request: &Request<'_>,
    cluster: Option<&Status>,
    hosts: Vec<((Host, Facts), IpAddr)>,
    signs: &SignsOfLife,
    failures: &mut Vec<Failure>,
) -> anyhow::Result<Vec<Node>> {
    let address =
        |facts: &Facts, ip| SocketAddr::new(ip, facts.fixed().map_or(PORT, |own| own.listen.port()));
    let mut newcomers = Vec::new();
    let mut kept = Vec::new();
    for ((host, facts), ip) in &hosts {
        match facts.node() {
            Some(own) if request.named.contains(host) => kept.push(own.id.clone()),
            Some(_) => {}
            None => newcomers.push(Newcomer {
                host,
                address: address(facts, *ip),
                name: node_name(&facts.hostname),
                is_configured: facts.configured.is_some(),
            }),
        }
    }
    let none = Status::default();
    let cluster = cluster.unwrap_or(&none);
    let replaced = predecessors::choose(cluster, &newcomers, request.lost, &kept, signs)?;
    let mut taken = BTreeSet::from_iter(cluster.nodes.iter().map(|node| node.name.clone()));
    taken.extend(hosts.iter().filter_map(|((_, facts), _)| Some(facts.fixed()?.name)));
    let mut nodes = Vec::new();
    for ((host, facts), ip) in hosts {
        let listen = address(&facts, ip);
        let old = replaced.get(&host);
        let Configured { name, labels, .. } = facts.fixed().unwrap_or_else(|| {
            let own_name = node_name(&facts.hostname);
            let name = match old {
                Some(old) if old.address == listen || old.name == own_name => old.name.clone(),
                _ => free_name(&own_name, &mut taken),
            };
            // A replacement runs the apps of the node that it replaces, whichever project this is.
            let labels = old.map(|old| &old.labels).or(request.spec.map(|spec| &spec.placement));
            Configured { name, listen, labels: labels.cloned().unwrap_or_default() }
        });
        let refusal = old.and_then(|old| predecessors::obstacle(old, signs));
        if let Some(error) = refusal.or_else(|| app::login_account(request.spec?, &facts.app)) {
            failures.push(Failure { host, error });
            continue;
        }
        let mut node = Node::new(host, name, listen, labels, facts);
        node.steps.extend(old.map(|old| Step::RemoveNode { id: old.id.clone(), name: old.name.clone() }));
        if let Some(spec) = request.spec
            && let Some(arguments) = app::arguments(spec, &node.facts.app)
        {
            node.steps.insert(Step::PrepareApp { app: spec.name.to_string(), arguments });
        }
        nodes.push(node);
    }
    Ok(nodes)
}

/// Adds the steps that remove an app from the hosts. `apps` is `None` if no host can list the cluster's apps.
fn remove_app(nodes: &mut [Node], name: &str, apps: Option<&[AppSpec]>) -> anyhow::Result<()> {
    let Some(apps) = apps else {
        bail!("cannot tell whether the cluster still has the app {name}"; hint: "check `relupctl app list`")
    };
    ensure!(
        apps.iter().all(|app| app.name.as_str() != name),
        "the cluster still has the app {name}";
        hint: "run `relupctl app remove {name}` first"
    );
    for node in nodes {
        let facts = &node.facts;
        if facts.prepared_apps.iter().any(|app| app == name) || facts.ports.closed.contains_key(name) {
            node.steps.insert(Step::RemoveApp { app: name.to_owned() });
            // Otherwise a later step could close them again.
            node.facts.ports.closed.remove(name);
        }
    }
    Ok(())
}

/// Adds the steps that depend on the addresses of all nodes, so it must follow [`Plan::leave_out`].
pub(crate) fn add_tunnel_steps(plan: &mut Plan, new_ci_keys: Option<&str>) {
    add_forwarding(&mut plan.nodes);
    add_tunnel_keys(plan, new_ci_keys);
}

/// Adds the steps that forward the former loopback address to the daemon, on every host. An identity that was made for a
/// single server knows only that address, and CI's cannot be updated.
fn add_forwarding(nodes: &mut [Node]) {
    let former = nodes.iter().find_map(|node| {
        node.leaves_loopback()
            .or(node.facts.tunnel.former_address)
            .filter(|address| address.ip().is_loopback())
    });
    let Some(from) = former else { return };
    for node in nodes.iter_mut().filter(|node| !node.address.ip().is_loopback()) {
        if node.facts.tunnel.forwarded_to != Some(node.address) {
            node.steps.insert(Step::Forward { from });
        }
    }
}

fn add_tunnel_keys(plan: &mut Plan, new_ci_keys: Option<&str>) {
    let addresses = plan.addresses();
    let nodes = plan.nodes.clone();
    let members = Vec::from_iter(nodes.iter().filter(|node| !node.joins()).map(|node| &node.facts));
    for node in &mut plan.nodes {
        let mut wanted = TunnelKeys::wanted(&node.facts, &members);
        if let Some(keys) = new_ci_keys {
            wanted.replace_ci(keys);
        }
        let account = &node.facts.tunnel;
        let is_outdated = !wanted.is_empty()
            && (node.forwards().is_some() || account.addresses != tunnel::destinations(account, &addresses));
        if is_outdated || wanted != TunnelKeys::of(&node.facts) {
            node.steps.insert(Step::UpdateTunnel { keys: wanted.to_string() });
        }
    }
}

/// Lets the node build releases. The user chooses the builder among the hosts that remain.
pub(crate) fn add_builder(node: &mut Node) {
    let facts = &node.facts.build;
    if !(facts.is_builder && facts.is_allowed) {
        node.steps.insert(Step::PrepareBuilds);
    }
}

/// Requires the packages that a build needs. `build` has the toolchain that was chosen for this builder.
pub(crate) fn add_builder_packages(node: &mut Node, build: &Build, tool: Option<Tool>) {
    node.require_packages(builder::packages(build, tool));
}

/// Reports that `place` lacks the app's labels. Setup never labels an existing node: a label can move any app.
fn lacks_labels(spec: &AppSpec, place: &str) -> Message {
    let labels: Vec<String> =
        spec.placement.iter().map(|(key, value)| format!("{key:?} = {value:?}")).collect();
    message!(
        "app {} will not run on {place}, because it needs the labels {{ {} }}", spec.name, labels.join(", ");
        hint: "add them to each node that should run it with `relupctl node label NODE KEY=VALUE`"
    )
}

/// Reports the hosts that lack an app's packages. Any operator can apply a spec, so root installs only the project's own.
fn lacks_packages(spec: &AppSpec, nodes: &[Node]) -> Option<Message> {
    let has =
        |node: &Node, package| node.facts.packages.contains(package) || node.packages().contains(package);
    let lacks = |node: &&Node| selects(spec, &node.labels) && !spec.packages.iter().all(|one| has(node, one));
    let hosts = Vec::from_iter(nodes.iter().filter(lacks).map(|node| node.host.to_string()));
    (!hosts.is_empty()).then(|| {
        message!(
            "app {} lacks system packages on {}", spec.name, hosts.join(", ");
            hint: "run `relupctl setup` in its project"
        )
    })
}

/// Adds to each node the apps that were never prepared there. Returns a note for each that setup cannot prepare.
fn add_other_apps(nodes: &mut [Node], apps: &[&AppSpec]) -> Vec<Message> {
    let mut notes = Vec::new();
    for spec in apps {
        let name = spec.name.to_string();
        let needs_it =
            |node: &&mut Node| selects(spec, &node.labels) && !node.facts.prepared_apps.contains(&name);
        let unprepared = Vec::from_iter(nodes.iter_mut().filter(needs_it));
        if unprepared.is_empty() {
            continue;
        }
        if app::is_usual(spec)
            && let Some(arguments) = app::arguments(spec, &AppFacts::default())
        {
            for node in unprepared {
                node.steps.insert(Step::PrepareOtherApp { app: name.clone(), arguments: arguments.clone() });
            }
            notes.extend(app::redirect_note(spec));
        } else {
            let hosts = Vec::from_iter(unprepared.iter().map(|node| node.host.to_string()));
            notes.push(message!(
                "app {name} has its own root or service, so it is not prepared on {}", hosts.join(", ");
                hint: "run `relupctl setup` in its project"
            ));
        }
    }
    notes
}

/// Plans to start the proxy, which a node needs if any app with `[proxy]` selects it. `own` is the project's spec, and
/// `wanted` is what the user has asked for on this host.
fn add_proxy(
    node: &mut Node,
    own: Option<&AppSpec>,
    others: &[&AppSpec],
    wanted: Option<bool>,
) -> anyhow::Result<()> {
    let adopted = node.facts.app.setup.as_ref().map(|setup| setup.unit.as_str());
    let apps = own.map(|spec| (spec, adopted)).into_iter().chain(others.iter().map(|spec| (*spec, None)));
    let units: Vec<String> = apps
        .filter(|(spec, _)| spec.is_behind_proxy() && selects(spec, &node.labels))
        .flat_map(|(spec, adopted)| {
            let named = match &spec.service {
                ServiceKind::Systemd { unit } => Some(unit.as_str()),
                ServiceKind::Child => None,
            };
            proxy::units_of(spec.name.as_str(), adopted.or(named))
        })
        .collect();
    if wanted == Some(false) {
        ensure!(
            units.is_empty(),
            "{} needs its proxy, because an app with `[proxy]` selects it", node.host;
            hint: "first move that app away: change the host's labels with `relupctl node label NODE KEY=VALUE`, and deploy"
        );
        node.steps.extend((node.facts.proxy_runs || node.facts.is_proxy_enrolled).then_some(Step::StopProxy));
    } else if wanted.is_some() || !units.is_empty() {
        node.proxy_conflict = proxy::conflict(&node.facts.port_holders, &units);
        if node.proxy_conflict.is_none() {
            node.steps.extend((!node.facts.proxy_runs).then_some(Step::StartProxy));
            node.steps
                .extend((wanted.is_some() && !node.facts.is_proxy_enrolled).then_some(Step::EnrollProxy));
        }
    }
    Ok(())
}

/// Plans which ports to close. Those of a private site are closed wherever it is prepared, because a label can bring it there.
/// Any operator can apply a spec, so the other apps get only those that root closed for them before.
fn add_closed_ports(nodes: &mut [Node], own: Option<&OwnApp<'_>>, others: &[&AppSpec]) -> Option<Message> {
    let elsewhere = ClosedPorts::from_iter(nodes.iter().flat_map(|node| node.facts.ports.closed.clone()));
    let mut note = None;
    for node in nodes.iter_mut().filter(|node| node.proxy_conflict.is_none()) {
        let host = &node.facts.ports;
        let mut wanted = host.closed.clone();
        // A host that gets an app follows the hosts that have it.
        let specs = others.iter().copied().chain(own.map(|own| own.spec));
        for name in specs.filter(|spec| selects(spec, &node.labels)).map(|spec| spec.name.to_string()) {
            if !node.facts.prepared_apps.contains(&name)
                && let Some(ports) = elsewhere.get(&name)
            {
                wanted.entry(name).or_insert_with(|| ports.clone());
            }
        }
        for spec in others {
            let name = spec.name.to_string();
            if (selects(spec, &node.labels) || node.facts.prepared_apps.contains(&name))
                && let Some(ports) = ports::of_other_site(spec, wanted.get(&name), host)
            {
                wanted.insert(name, ports);
            }
        }
        if let Some(own) = own {
            let name = own.spec.name.to_string();
            if ports::is_guarded(own.spec) || selects(own.spec, &node.labels) || wanted.contains_key(&name) {
                match ports::choose(own, wanted.get(&name), host) {
                    Ok(ports) => wanted.extend(ports.map(|ports| (name, ports))),
                    Err(why) => note = Some(why),
                }
            }
        }
        wanted.retain(|app, ports| !host.has(app, ports));
        if wanted.values().any(|ports| !ports.is_empty()) {
            node.require_packages(["nftables".to_owned()]);
        }
        if !wanted.is_empty() {
            node.steps.insert(Step::ChangePorts(wanted));
        }
    }
    note
}

/// Returns the hosts' architecture, and fails if they differ. A release runs on only one architecture.
fn architecture(hosts: &[(Host, Facts)]) -> anyhow::Result<String> {
    let [(first, facts), others @ ..] = hosts else { bail!("no host can be set up") };
    if let Some((other, different)) =
        others.iter().find(|(_, other)| other.architecture != facts.architecture)
    {
        bail!(
            "the hosts have mixed architectures: {first} is {}, and {other} is {}",
            facts.architecture, different.architecture;
            hint: "use a cluster for each"
        );
    }
    Ok(facts.architecture.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::setup::node::configuration;
    use crate::project::tests::project;
    use serde_json::json;

    /// Host `hN` has address 10.0.0.N. In a cluster, it is the only node.
    fn host(number: u8, cluster: &str) -> (Host, Facts) {
        let mut facts = Facts::sample(&format!("eth1=10.0.0.{number}/24"));
        let node = json!({ "id": number.to_string(), "name": "web", "address": format!("10.0.0.{number}:7400"), "raft_role": "voter", "liveness": "alive" });
        let status = json!({ "cluster_id": cluster, "this_node": node["id"], "leader": "", "as_of_index": number, "nodes": [node] });
        facts.status = Some(serde_json::from_value(status).unwrap());
        (format!("h{number}").parse().unwrap(), facts)
    }

    fn planned(named: &str, cluster: Option<&str>, hosts: Vec<(Host, Facts)>) -> String {
        let named: Vec<Host> = named.split_whitespace().map(|host| host.parse().unwrap()).collect();
        let (request, mut failures) =
            (Request { named: &named, context: "prod", cluster, ..Request::default() }, Vec::new());
        let nodes = match make(&request, hosts, &mut failures) {
            Ok(plan) => plan.nodes,
            Err(error) => return crate::error::describe(&error).line(),
        };
        let nodes = nodes
            .iter()
            .map(|node| format!("{}={}{}", node.host, node.name, if node.joins() { "+" } else { "" }));
        nodes.chain(failures.iter().map(|failure| format!("!{}", failure.host))).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn hosts_with_one_hostname_get_different_names_and_an_alias_is_one_host() {
        let alias = ("alias".parse().unwrap(), host(1, "").1);
        assert_eq!(planned("h1 h2 alias", None, vec![host(1, ""), host(2, ""), alias]), "h1=web+ h2=web-2+");
        assert_eq!(
            ["Web_1.example.com", "(none)", "", "ä-"].map(node_name),
            ["Web_1", "none", "node", "node"]
        );
    }

    #[test]
    fn no_host_leaves_its_cluster_and_a_context_never_gets_a_second_one() {
        assert_eq!(planned("h1 h2", None, vec![host(1, ""), host(2, "A")]), "h2=web h1=web-2+");
        assert!(planned("h1 h2", None, vec![host(1, "A"), host(2, "B")]).contains("different clusters"));
        assert_eq!(planned("h1", Some("b"), vec![host(1, "A"), host(2, "B")]), "h2=web !h1");
        assert!(planned("h1", Some("b"), vec![host(1, "")]).contains("--context with a new name"));
    }

    #[test]
    fn a_jump_host_in_the_context_is_left_alone() {
        assert_eq!(planned("h1", Some("a"), vec![host(1, "A"), host(2, "")]), "h1=web !h2");
    }

    fn led(mut member: (Host, Facts)) -> (Host, Facts) {
        let status = member.1.status.as_mut().unwrap();
        status.leader = status.this_node.clone();
        member
    }

    /// Host h1 is a member. Its cluster also has the node `old`, with the address of h2.
    fn member_with_old_node(liveness: &str) -> (Host, Facts) {
        let mut member = led(host(1, "A"));
        let old = json!({
            "id": "2", "name": "old", "address": "10.0.0.2:7400", "raft_role": "voter", "liveness": liveness,
            "labels": { "role": "worker" }, "ssh": "root@h2",
        });
        member.1.status.as_mut().unwrap().nodes.push(serde_json::from_value(old).unwrap());
        member.1.apps = Some(Ok(vec![relupd_core::spec::parse("name = 'blog'").unwrap()]));
        member.1.prepared_apps = vec!["blog".to_owned(), "gone".to_owned()];
        member
    }

    /// The name and the steps of the last host, or why it has none.
    fn last_host(request: Request<'_>, hosts: Vec<(Host, Facts)>) -> String {
        let mut failures = Vec::new();
        match make(&Request { context: "prod", cluster: Some("a"), ..request }, hosts, &mut failures) {
            Err(error) => crate::error::describe(&error).line(),
            Ok(_) if !failures.is_empty() => failures[0].error.line(),
            Ok(plan) => {
                let node = plan.nodes.last().unwrap();
                format!(
                    "{} {:?}: {}",
                    node.name,
                    node.labels,
                    super::super::step::summary(&node.steps, false)
                )
            }
        }
    }

    fn naming(host: &str) -> [Host; 1] {
        [host.parse().unwrap()]
    }

    #[test]
    fn a_reinstalled_host_replaces_its_node_unless_that_is_alive() {
        let named = naming("h2");
        let plan = |liveness| {
            let hosts = vec![host(2, ""), member_with_old_node(liveness)];
            last_host(Request { named: &named, ..Request::default() }, hosts)
        };
        assert_eq!(plan("dead"), r#"old {"role": "worker"}: install, remove node old, join, prepare blog"#);
        assert!(plan("alive").contains("node old has its address"));
    }

    #[test]
    fn a_new_host_replaces_only_a_node_that_is_named_and_down() {
        let named = naming("h3");
        let plan = |lost: &[&str], liveness| {
            let lost = Vec::from_iter(lost.iter().map(ToString::to_string));
            let hosts = vec![host(3, ""), member_with_old_node(liveness)];
            last_host(Request { named: &named, lost: &lost, ..Request::default() }, hosts)
        };
        assert_eq!(plan(&[], "dead"), "web-2 {}: install, join, prepare blog");
        for name in ["old", "h2"] {
            assert!(
                plan(&[name], "dead").starts_with(r#"web-2 {"role": "worker"}: install, remove node old,"#)
            );
        }
        assert!(plan(&["old"], "alive").contains("node old is not lost"));
        let lost = ["old".to_owned()];
        let alone =
            last_host(Request { lost: &lost, ..Request::default() }, vec![member_with_old_node("dead")]);
        assert!(alone.contains("no new host replaces node old"), "{alone}");
    }

    #[test]
    fn a_node_is_not_replaced_if_anything_suggests_that_it_exists() {
        let named = ["h2".parse().unwrap(), "h3".parse().unwrap()];
        let plan = |lost: &str, hosts| {
            let lost = Vec::from_iter(lost.split_whitespace().map(str::to_owned));
            last_host(Request { named: &named, lost: &lost, ..Request::default() }, hosts)
        };
        let without_leader = |liveness| {
            let mut member = host(4, "A");
            let old = member_with_old_node(liveness).1.status.unwrap().nodes.remove(1);
            member.1.status.as_mut().unwrap().nodes.push(old);
            member
        };
        let mut restarted = member_with_old_node("unknown");
        restarted.1.status.as_mut().unwrap().nodes.extend(host(4, "A").1.node().cloned());
        let seen = plan("old", vec![host(3, ""), restarted, without_leader("alive")]);
        assert!(seen.contains("the cluster reports node old alive"), "{seen}");
        let unknown = plan("old", vec![host(3, ""), without_leader("dead")]);
        assert!(unknown.contains("has no leader"), "{unknown}");
        let mistyped = plan("odl", vec![host(3, ""), member_with_old_node("dead")]);
        assert!(mistyped.contains("no such node"), "{mistyped}");

        let mut moved = Facts::sample("eth1=10.0.0.9/24 listen=10.0.0.2:7400");
        moved.waits_for_address = true;
        let taken = plan("", vec![host(2, ""), ("h3".parse().unwrap(), moved), member_with_old_node("dead")]);
        assert!(taken.contains("node old still exists, on h3"), "{taken}");
    }

    #[test]
    fn a_host_from_before_a_restore_does_not_make_working_members_look_removed() {
        let named = naming("h1");
        let plan =
            |old| last_host(Request { named: &named, ..Request::default() }, vec![led(host(1, "A")), old]);
        assert!(plan(host(9, "A")).contains("run `relupctl setup h9`"));
        assert!(plan(led(host(9, "A"))).contains("disagree about the cluster's members"));
    }

    #[test]
    fn a_host_from_before_the_previous_release_has_to_be_upgraded_first() {
        let mut old = led(host(1, "A"));
        old.1.package = Some("0.5.0-1".to_owned());
        let error = last_host(Request::default(), vec![old]);
        assert!(error.starts_with("h1 runs relupd 0.5.0-1") && error.contains("cluster upgrade"), "{error}");
    }

    #[test]
    fn a_removed_host_joins_again_only_if_it_is_named() {
        let plan = |named: &[Host]| {
            last_host(Request { named, ..Request::default() }, vec![host(1, "A"), led(host(2, "A"))])
        };
        assert!(plan(&naming("h1")).ends_with("install, set old state aside, join"));
        assert!(plan(&[]).contains("run `relupctl setup h1`"));
    }

    #[test]
    fn a_host_that_has_lost_its_address_moves_only_if_it_is_named() {
        let mut moved = Facts::sample("eth1=10.0.0.9/24 listen=10.0.0.2:7400");
        moved.waits_for_address = true;
        moved.prepared_apps = vec!["blog".to_owned()];
        moved.package = Some("1".to_owned());
        let plan = |named: &[Host], member| {
            let hosts = vec![("h2".parse().unwrap(), moved.clone()), member];
            last_host(Request { named, ..Request::default() }, hosts)
        };
        assert_eq!(plan(&naming("h2"), member_with_old_node("dead")), r#"old {"role": "worker"}: move"#);
        assert!(plan(&[], member_with_old_node("dead")).contains("run `relupctl setup h2`"));
        assert!(plan(&naming("h2"), host(1, "A")).contains("no other host knows it"));
    }

    #[test]
    fn an_app_leaves_the_hosts_only_after_it_has_left_the_cluster() {
        let plan = |app| {
            last_host(
                Request { removed_app: Some(app), ..Request::default() },
                vec![member_with_old_node("alive")],
            )
        };
        assert!(plan("gone").ends_with("remove gone"));
        assert!(plan("blog").contains("run `relupctl app remove blog` first"));
    }

    fn plan_for(spec: &str, hosts: Vec<(Host, Facts)>) -> (Plan, Vec<Failure>) {
        let named: Vec<Host> = hosts.iter().map(|(host, _)| host.clone()).collect();
        let (spec, mut failures) = (project(spec).select(None).unwrap().spec, Vec::new());
        let request = Request { named: &named, context: "prod", spec: Some(&spec), ..Request::default() };
        (make(&request, hosts, &mut failures).unwrap(), failures)
    }

    #[test]
    fn a_new_host_is_prepared_for_every_app_that_selects_it() {
        let specs = [
            "name = 'shop'",
            "name = 'blog'",
            "name = 'jobs'\nnodes.labels.role = 'worker'",
            "name = 'old'\nroot = '/srv/old'",
        ];
        let mut member = host(1, "A");
        member.1.apps = Some(Ok(specs.iter().map(|text| relupd_core::spec::parse(text).unwrap()).collect()));
        member.1.prepared_apps = vec!["blog".to_owned(), "old".to_owned()];
        let (plan, _) = plan_for("", vec![member, host(2, "")]);
        let others =
            |index: usize| serde_json::to_value(&plan.nodes[index]).unwrap()["other_app_setups"].clone();
        assert_eq!(others(0), json!({}));
        assert_eq!(others(1), json!({ "blog": ["app", "setup", "blog"] }));
        assert!(
            matches!(&plan.notes[..], [note] if note.text.starts_with("app old ") && note.text.ends_with("on h2"))
        );
    }

    #[test]
    fn only_the_hosts_of_an_app_with_a_proxy_get_one_unless_it_runs_or_a_port_is_held() {
        let steps = |spec: &str, other: &str| {
            let mut hosts = vec![host(1, "A"), host(2, ""), host(3, ""), host(4, "")];
            hosts[0].1.apps =
                Some(Ok(vec![relupd_core::spec::parse(&format!("name = 'blog'\n{other}")).unwrap()]));
            hosts[2].1.proxy_runs = true;
            hosts[3].1.port_holders = proxy::holders("*:80\tnginx\tnginx.service", "");
            let nodes = plan_for(spec, hosts).0.nodes;
            Vec::from_iter(
                nodes
                    .iter()
                    .map(|node| (node.steps.contains(&Step::StartProxy), node.proxy_conflict.is_some())),
            )
        };
        let (starts, nothing, held) = ((true, false), (false, false), (false, true));
        assert_eq!(steps("", ""), [nothing; 4]);
        assert_eq!(
            steps("proxy.ports = [4000]\nnodes.labels.role = 'web'", ""),
            [nothing, starts, nothing, held]
        );
        assert_eq!(steps("", "proxy.ports = [4000]"), [starts, starts, nothing, held]);
    }

    #[test]
    fn a_named_host_can_start_or_stop_serving_every_app_unless_an_app_needs_its_proxy() {
        let steps = |spec: &str, proxy, is_enrolled| {
            let mut member = host(1, "A");
            (member.1.proxy_runs, member.1.is_proxy_enrolled) = (is_enrolled, is_enrolled);
            let (spec, named) = (project(spec).select(None).unwrap().spec, naming("h1"));
            let request = Request { named: &named, spec: Some(&spec), proxy, ..Request::default() };
            let mut steps = make(&request, vec![member], &mut Vec::new()).ok()?.nodes.remove(0).steps;
            steps.retain(|step| matches!(step, Step::StartProxy | Step::EnrollProxy | Step::StopProxy));
            Some(Vec::from_iter(steps))
        };
        assert_eq!(steps("", Some(true), false).unwrap(), [Step::StartProxy, Step::EnrollProxy]);
        assert_eq!(steps("", Some(true), true).unwrap(), []);
        assert_eq!(steps("", None, true).unwrap(), []);
        assert_eq!(steps("", Some(false), true).unwrap(), [Step::StopProxy]);
        assert_eq!(steps("proxy.ports = [4000]", Some(false), true), None);
    }

    #[test]
    fn the_ports_of_a_private_site_are_closed_on_a_host_that_it_does_not_select_yet() {
        let closes = |proxy: &str| {
            let (plan, _) = plan_for(&format!("{proxy}\nnodes.labels.role = 'web'"), vec![host(1, "A")]);
            plan.nodes[0].steps.iter().any(|step| matches!(step, Step::ChangePorts(_)))
        };
        assert!(closes("proxy = { ports = [4000], allow = ['10.0.0.0/8'] }"));
        assert!(!closes("proxy.ports = [4000]"));
    }

    #[test]
    fn hosts_that_lack_the_labels_of_the_spec_are_reported() {
        let spec = "nodes.labels.role = 'worker'";
        let unplaced = plan_for(spec, vec![host(1, "A")]).0.unplaced.unwrap().text;
        assert!(unplaced.contains(r#"{ "role" = "worker" }"#), "{unplaced}");
        let (plan, _) = plan_for(spec, vec![host(1, "A"), host(2, "")]);
        assert_eq!(plan.unplaced, None);
        assert!(matches!(&plan.notes[..], [note] if note.text.contains("will not run on h1")));
    }

    #[test]
    fn a_login_account_becomes_the_apps_user_only_if_the_spec_names_it() {
        for (spec, uid, refused) in [("", 1000, 1), ("", 999, 0), ("user = 'shop'", 1000, 0)] {
            let mut second = host(2, "");
            second.1.app.namesake = Some(uid);
            let (plan, failures) = plan_for(spec, vec![host(1, ""), second]);
            assert_eq!((plan.nodes.len(), failures.len()), (2 - refused, refused), "{spec} {uid}");
        }
    }

    #[test]
    fn a_server_leaves_loopback_only_for_a_host_that_joins() {
        let mut single = host(1, "A");
        let loopback = "127.0.0.1:7400".parse().unwrap();
        single.1.status.as_mut().unwrap().nodes[0].address = loopback;
        assert_eq!(plan_for("", vec![single.clone()]).0.nodes[0].moves_from(), None);
        let (mut plan, _) = plan_for("", vec![single, host(2, "")]);
        assert_eq!(plan.nodes[0].moves_from(), Some(loopback));
        assert_eq!(plan.addresses(), ["10.0.0.1:7400", "10.0.0.2:7400"]);
        plan.leave_out(&[Failure { host: host(2, "").0, error: "blocked".into() }]);
        assert_eq!(plan.addresses(), ["127.0.0.1:7400"]);
    }

    #[test]
    fn mixed_architectures_are_refused() {
        let mut other = host(2, "");
        other.1.architecture = "arm64".into();
        assert!(planned("h2", Some("a"), vec![other, host(1, "A")]).contains("h1 is amd64, and h2 is arm64"));
    }

    #[test]
    fn a_new_host_gets_the_labels_that_the_spec_selects() {
        let spec = project("nodes.labels = { role = 'a \"b\"' }").select(None).unwrap().spec;
        let written: toml::Table =
            configuration("web", "[fd00::7]:7400".parse().unwrap(), &spec.placement).parse().unwrap();
        assert_eq!(written["node"]["labels"]["role"].as_str(), Some("a \"b\""));
        assert_eq!(written["listen"].as_str(), Some("[fd00::7]:7400"));
    }
}
