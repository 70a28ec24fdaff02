//! Keeps a context in step with the cluster, so that nobody edits it when a host is added, moved or removed.

use super::contexts::Update;
use super::remote::Remote;
use crate::output::OutputFormat;
use crate::ssh::{Destination, Host};
use relupd_core::message;
use relupd_proto::api::v1::NodeRoute;

/// One of a context's ssh hosts, and the node that it runs, if the cluster knows it.
struct Entry<'a> {
    host: Host,
    user: String,
    node: Option<&'a NodeRoute>,
}

impl Remote {
    pub(super) fn follow(&mut self, routes: &[NodeRoute], format: OutputFormat) {
        let Some(name) = self.context.as_deref() else { return };
        if routes.is_empty() {
            return;
        }
        let entries = self.ssh.iter().map(|host| entry(host, routes, Host::destination));
        let Some((ssh, addresses)) = updated(entries.collect(), &self.addresses, routes) else { return };
        if ssh == self.ssh && addresses == self.addresses {
            return;
        }
        if let Some(builder) =
            self.builder.take_if(|builder| self.ssh.contains(builder) && !ssh.contains(builder))
        {
            format.note(message!(
                "warning: the builder {builder} was removed from the cluster, so deploys now build on this machine";
                hint: "to build on another host, run `relupctl setup --builder HOST`"
            ));
        }
        let builder = self.builder.as_ref();
        let update =
            Update { name, identity: None, addresses: &addresses, ssh: &ssh, builder, may_be_default: false };
        // A read-only context keeps working for as long as one of its hosts does.
        let _or_read_only = update.save();
        self.ssh = ssh;
        self.addresses = addresses;
    }
}

/// The login to another host for somebody who logs in as `user` where the cluster has recorded `recorded`.
pub(crate) fn login_like(other: &str, user: &str, recorded: &str) -> Option<Host> {
    let mut other = Destination::parse(other)?;
    if Destination::parse(recorded).is_none_or(|recorded| recorded.user != user) {
        other = other.with_user(user);
    }
    other.to_string().parse().ok()
}

/// `resolve` starts a program, so it is called only for an alias.
fn entry<'a>(
    host: &Host,
    routes: &'a [NodeRoute],
    resolve: impl Fn(&Host) -> Option<Destination>,
) -> Entry<'a> {
    let find = |own: Destination| {
        let is_there = |route: &&NodeRoute| {
            Destination::parse(&route.ssh).is_some_and(|other| other.is_same_machine(&own))
        };
        // A reinstalled host has both a removed node and a present one.
        let node = routes.iter().filter(is_there).min_by_key(|route| route.removed)?;
        Some((own.user, node))
    };
    let found = Destination::parse(&host.to_string()).and_then(find).or_else(|| find(resolve(host)?));
    let (user, node) = found.unzip();
    Entry { host: host.clone(), user: user.unwrap_or_default(), node }
}

/// The ssh hosts, and the address of each at the same position. `None` for a context that connects directly or through
/// a bastion, whose user may be unable to log in to the hosts.
fn updated(
    entries: Vec<Entry<'_>>,
    known: &[String],
    routes: &[NodeRoute],
) -> Option<(Vec<Host>, Vec<String>)> {
    let (user, recorded) = entries.iter().find_map(|entry| Some((&entry.user, &entry.node?.ssh)))?;
    let own = entries.iter().filter_map(|entry| Some((entry.host.clone(), entry.node?)));
    let new = routes.iter().filter(|route| entries.iter().all(|entry| entry.node != Some(route)));
    let new = new.filter_map(|route| Some((login_like(&route.ssh, user, recorded)?, route)));
    let mut ssh = Vec::new();
    let mut addresses = Vec::new();
    for (host, node) in own.chain(new) {
        if !node.removed && !ssh.contains(&host) {
            ssh.push(host);
            addresses.push(node.address.clone());
        }
    }
    ssh.extend(entries.iter().filter(|entry| entry.node.is_none()).map(|entry| entry.host.clone()));
    addresses.extend(
        known.iter().filter(|address| routes.iter().all(|route| route.address != **address)).cloned(),
    );
    (!ssh.is_empty() && !addresses.is_empty()).then_some((ssh, addresses))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node is its recorded login, after a `-` if it was removed. The alias `web` stands for `root@h1`.
    fn followed(context: &str, nodes: &str) -> Option<String> {
        let routes = Vec::from_iter(nodes.split(' ').enumerate().map(|(index, node)| NodeRoute {
            address: format!("a{}", index + 1),
            ssh: node.trim_start_matches('-').to_owned(),
            removed: node.starts_with('-'),
        }));
        let resolve = |host: &Host| Destination::parse(&host.to_string().replace("web", "root@h1"));
        let entries = context.split(' ').map(|host| entry(&host.parse().unwrap(), &routes, resolve));
        let (ssh, addresses) = updated(entries.collect(), &["a1".to_owned()], &routes)?;
        Some(Vec::from_iter(ssh.iter().map(Host::to_string).chain(addresses)).join(" "))
    }

    #[test]
    fn a_context_gains_and_loses_hosts_but_keeps_its_aliases_and_its_user() {
        for (context, nodes, expected) in [
            ("web", "root@h1 ubuntu@h2", "web ubuntu@h2 a1 a2"),
            (
                "relupd-tunnel@h1",
                "root@h1 ssh://root@h2:2222",
                "relupd-tunnel@h1 ssh://relupd-tunnel@h2:2222 a1 a2",
            ),
            ("web bastion root@h2", "-root@h1 root@h2", "root@h2 bastion a2"),
            ("web", "-root@h1 root@h1", "web a2"),
            ("web", "root@h1 root@-oProxyCommand=x", "web a1"),
        ] {
            assert_eq!(followed(context, nodes).unwrap(), expected);
        }
        assert_eq!(followed("bastion", "root@h1 root@h2"), None);
    }
}
