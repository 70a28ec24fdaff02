//! Decides which cluster the hosts form, and what each of them needs.

use super::network::{self, Network};
use super::node::{Node, free_name, node_name, selects};
use super::step::Step;
use super::{app, builder};
use crate::hosts::facts::{AppFacts, Configured, Facts, Status};
use crate::hosts::failure::Failure;
use crate::hosts::ports::{self, ClosedPorts, OwnApp, PortsFlag};
use crate::hosts::tunnel_keys::TunnelKeys;
use crate::hosts::{proxy, tunnel};
use crate::project::Build;
use crate::project::tool::Tool;
use crate::ssh::Host;
use ipnet::IpNet;
use relupd_core::spec::{AppSpec, ServiceKind};
use relupd_core::{Message, bail, ensure, message};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;

const PORT: u16 = 7400;

pub(crate) struct Request<'a> {
    /// From the command line. The other hosts come from the context, and are used only if they are members.
    pub(crate) named: &'a [Host],
    pub(crate) context: &'a str,
    /// The ID of the context's cluster, in any case.
    pub(crate) cluster: Option<&'a str>,
    pub(crate) network: Option<IpNet>,
    pub(crate) spec: Option<&'a AppSpec>,
    pub(crate) ports: Option<PortsFlag>,
}

#[derive(Debug)]
pub(crate) struct Plan {
    /// `None` if it is to be created.
    pub(crate) cluster: Option<Status>,
    /// Voters come first, then the other members.
    pub(crate) nodes: Vec<Node>,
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

    /// The addresses of all nodes, once the plan has been carried out.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let members = self.cluster.iter().flat_map(|cluster| &cluster.nodes);
        let others = members.filter(|member| self.nodes.iter().all(|node| node.name != member.name));
        let all = self.nodes.iter().map(|node| node.address).chain(others.map(|member| member.address));
        all.map(|address| address.to_string()).collect()
    }

    /// A server stays on loopback if all the hosts that it was to move for are left out.
    pub(crate) fn leave_out(&mut self, failures: &[Failure]) {
        let before = self.nodes.len();
        self.nodes.retain(|node| failures.iter().all(|failure| failure.host != node.host));
        if let [only] = &mut self.nodes[..]
            && before > 1
            && let Some(loopback) = only.moves_from()
        {
            only.steps.remove(&Step::Move { from: loopback });
            only.address = loopback;
            self.network = loopback.ip().into();
        }
    }
}

/// Adds the hosts that it leaves out to `failures`. An error means that nothing can be done.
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
    let cluster = cluster_of(request, &hosts)?;
    hosts.retain(|(host, facts)| {
        let why = exclusion(request, cluster.as_ref(), host, facts);
        failures.extend(why.clone().map(|error| Failure { host: host.clone(), error }));
        why.is_none()
    });
    hosts.sort_by_key(|(_, facts)| (facts.cluster().is_none(), !facts.is_working_voter()));
    let architecture = architecture(&hosts)?;
    let apps = hosts.iter().find_map(|(_, facts)| facts.cluster().and(facts.apps.clone())).transpose()?;
    let own = request.spec.map(|spec| {
        let is_unknown = apps.as_ref().is_some_and(|apps| apps.iter().all(|app| app.name != spec.name));
        OwnApp { spec, is_new: cluster.is_none() || is_unknown, flag: request.ports }
    });
    let is_alone = request.named.len() == 1 && hosts.len() == 1;
    let needs_network = hosts.len() > 1 || request.network.is_some_and(|net| !net.addr().is_loopback());
    if needs_network {
        for (_, facts) in &mut hosts {
            facts.leaves_loopback = facts.fixed().is_some_and(|fixed| fixed.listen.ip().is_loopback());
        }
    }
    let all: Vec<_> = hosts.iter().map(|(host, facts)| (host, facts)).collect();
    let Network { net, addresses } = network::choose(&all, request.network, is_alone)?;
    let members = cluster.iter().flat_map(|cluster| &cluster.nodes).map(|node| node.name.clone());
    let mut taken: BTreeSet<String> =
        members.chain(all.iter().filter_map(|(_, facts)| Some(facts.fixed()?.name))).collect();
    let nodes = hosts.into_iter().zip(addresses).map(|((host, facts), ip)| {
        let Configured { name, listen, labels } = facts.fixed().unwrap_or_else(|| Configured {
            name: free_name(&node_name(&facts.hostname), &mut taken),
            listen: SocketAddr::new(ip, PORT),
            labels: request.spec.map(|spec| spec.placement.clone()).unwrap_or_default(),
        });
        let mut node = Node::new(host, name, SocketAddr::new(ip, listen.port()), labels, facts);
        if let Some(spec) = request.spec
            && let Some(arguments) = app::arguments(spec, &node.facts.app)
        {
            node.steps.insert(Step::PrepareApp { app: spec.name.to_string(), arguments });
        }
        node
    });
    let mut nodes: Vec<Node> = nodes.collect();
    nodes.retain(|node| {
        let why = cluster.as_ref().and_then(|cluster| predecessor(cluster, node));
        let why = why.or_else(|| app::login_account(request.spec?, &node.facts.app));
        failures.extend(why.clone().map(|error| Failure { host: node.host.clone(), error }));
        why.is_none()
    });
    let others =
        apps.iter().flatten().filter(|other| request.spec.is_none_or(|spec| spec.name != other.name));
    let others = Vec::from_iter(others);
    let mut notes = add_other_apps(&mut nodes, &others);
    for node in &mut nodes {
        add_proxy(node, request.spec, &others);
        if let Some(spec) = request.spec.filter(|spec| selects(spec, &node.labels)) {
            node.require_packages(spec.packages.clone());
        }
    }
    notes.extend(add_closed_ports(&mut nodes, own.as_ref(), &others));
    if let Some(apps) = &apps {
        let known = Vec::from_iter(apps.iter().chain(request.spec));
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
    Ok(Plan { nodes, apps, cluster, network: net, architecture, notes, unplaced })
}

/// Adds the steps that depend on the addresses of all nodes, so it must follow [`Plan::leave_out`].
pub(crate) fn add_tunnel_steps(plan: &mut Plan, new_ci_keys: Option<&str>) {
    add_forwarding(&mut plan.nodes);
    add_tunnel_keys(plan, new_ci_keys);
}

/// An identity that was made for a single server knows only its address on loopback, and CI's cannot be updated. So that
/// address keeps leading to a daemon, on every host.
fn add_forwarding(nodes: &mut [Node]) {
    let former = nodes.iter().find_map(|node| {
        node.moves_from().or(node.facts.tunnel.former_address).filter(|address| address.ip().is_loopback())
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

/// `build` has the toolchain that was chosen for this builder.
pub(crate) fn add_builder_packages(node: &mut Node, build: &Build, tool: Option<Tool>) {
    node.require_packages(builder::packages(build, tool));
}

/// Setup never labels an existing node: another label can move any app of the cluster.
fn lacks_labels(spec: &AppSpec, place: &str) -> Message {
    let labels: Vec<String> =
        spec.placement.iter().map(|(key, value)| format!("{key:?} = {value:?}")).collect();
    message!(
        "app {} will not run on {place}, because it needs the labels {{ {} }}", spec.name, labels.join(", ");
        hint: "add them to each node that should run it with `relupctl node label NODE KEY=VALUE`"
    )
}

/// Any operator can apply a spec, so only the project's own decides what root installs.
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

/// A node needs the proxy if any app with `[proxy]` selects it. `own` is the project's spec.
fn add_proxy(node: &mut Node, own: Option<&AppSpec>, others: &[&AppSpec]) {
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
    if !units.is_empty() {
        node.proxy_conflict = proxy::conflict(&node.facts.port_holders, &units);
        if node.proxy_conflict.is_none() && !node.facts.proxy_runs {
            node.steps.insert(Step::StartProxy);
        }
    }
}

/// Any operator can apply a spec, so the other apps get only the ports that root has closed for them on some host.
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
        if let Some(own) = own {
            let name = own.spec.name.to_string();
            if selects(own.spec, &node.labels) || wanted.contains_key(&name) {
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

fn cluster_of(request: &Request<'_>, hosts: &[(Host, Facts)]) -> anyhow::Result<Option<Status>> {
    let mut members: Vec<_> =
        hosts.iter().filter_map(|(host, facts)| Some((host, facts.cluster()?))).collect();
    // A node that was removed has an outdated view.
    members.sort_by_key(|(_, status)| Reverse(status.as_of_index));
    let mut members = members.into_iter();
    if let Some(id) = request.cluster {
        let Some((_, status)) = members.find(|(_, status)| status.cluster_id.eq_ignore_ascii_case(id)) else {
            bail!(
                "none of the hosts that respond is in the cluster of context {}", request.context;
                hint: "to add hosts to it, also name one of its nodes; for a separate cluster, pass \
                 --context with a new name; if the cluster is gone, delete the context from contexts.toml"
            );
        };
        return Ok(Some(status.clone()));
    }
    let Some((host, status)) = members.next() else { return Ok(None) };
    if let Some((other, _)) = members.find(|(_, other)| other.cluster_id != status.cluster_id) {
        bail!("{host} and {other} are in different clusters"; hint: "leave one of them out");
    }
    Ok(Some(status.clone()))
}

fn exclusion(request: &Request<'_>, cluster: Option<&Status>, host: &Host, facts: &Facts) -> Option<Message> {
    match facts.cluster() {
        Some(own) if cluster.is_some_and(|cluster| cluster.cluster_id == own.cluster_id) => {
            let is_listed =
                cluster.iter().flat_map(|cluster| &cluster.nodes).any(|node| node.id == own.this_node);
            (!is_listed).then(|| message!(
                "it was removed from the cluster"; hint: "to add it again, run `apt-get purge relupd` there first"
            ))
        }
        Some(own) => Some(message!(
            "it is in another cluster, {}", own.cluster_id;
            hint: "leave it out, or remove it from that cluster and purge its package"
        )),
        None if request.named.contains(host) => None,
        None => Some(message!("it is in the context, but not in the cluster"; hint: "to add it, name it")),
    }
}

/// A reinstalled host is a new node, and the one that it was must not stay behind as a dead voter.
fn predecessor(cluster: &Status, node: &Node) -> Option<Message> {
    let name = &cluster.nodes.iter().find(|member| node.joins() && member.address == node.address)?.name;
    Some(message!(
        "cannot join: node {name} has its address";
        hint: "if this host was reinstalled, run `relupctl node remove {name}` first"
    ))
}

/// A release runs on only one architecture.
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
        let node = json!({ "id": number.to_string(), "name": "web", "address": format!("10.0.0.{number}:7400"), "raft_role": "voter" });
        let status = json!({ "cluster_id": cluster, "this_node": node["id"], "leader": "", "as_of_index": number, "nodes": [node] });
        facts.status = Some(serde_json::from_value(status).unwrap());
        (format!("h{number}").parse().unwrap(), facts)
    }

    fn planned(named: &str, cluster: Option<&str>, hosts: Vec<(Host, Facts)>) -> String {
        let named: Vec<Host> = named.split_whitespace().map(|host| host.parse().unwrap()).collect();
        let (request, mut failures) = (
            Request { named: &named, context: "prod", cluster, network: None, spec: None, ports: None },
            Vec::new(),
        );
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

    #[test]
    fn a_removed_or_reinstalled_host_is_left_out() {
        assert_eq!(planned("h1", Some("a"), vec![host(1, "A"), host(2, "A")]), "h2=web !h1");
        let (mut member, reinstalled) = (host(1, "A"), host(2, ""));
        let nodes = &mut member.1.status.as_mut().unwrap().nodes;
        nodes.extend(host(2, "A").1.status.unwrap().nodes);
        assert_eq!(planned("h2", Some("a"), vec![member, reinstalled]), "h1=web !h2");
    }

    fn plan_for(spec: &str, hosts: Vec<(Host, Facts)>) -> (Plan, Vec<Failure>) {
        let named: Vec<Host> = hosts.iter().map(|(host, _)| host.clone()).collect();
        let (spec, mut failures) = (project(spec).select(None).unwrap().spec, Vec::new());
        let request = Request {
            named: &named,
            context: "prod",
            cluster: None,
            network: None,
            spec: Some(&spec),
            ports: None,
        };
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
