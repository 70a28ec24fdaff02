//! Gives the user access to the cluster: an identity, and a context that tunnels to its hosts.

use super::node::{Node, free_name};
use crate::connection::contexts::{self, Contexts, Update};
use crate::connection::{Remote, Session, Target, answer, present};
use crate::error::Context as _;
use crate::hosts::facts::Operator;
use crate::hosts::shell::Shell;
use crate::identity::role::RoleArg;
use crate::identity::{self, Identity};
use crate::output::OutputFormat;
use crate::ssh::Host;
use relupd_core::{ensure, message};

use relupd_proto::api::v1;
use std::collections::BTreeSet;
use std::time::Duration;

/// How many times to check that the members are alive. A new node is seen within seconds.
const ALIVE_TRIES: u32 = 150;
const ALIVE_PAUSE: Duration = Duration::from_millis(200);

pub(crate) struct Access {
    pub(crate) context: String,
    /// `None` until the context exists.
    pub(crate) remote: Option<Remote>,
    /// Commands must name an environment, so its context is never the default.
    may_be_default: bool,
}

impl Access {
    pub(crate) fn load(named: Option<String>, is_environment: bool) -> anyhow::Result<Self> {
        let contexts = Contexts::read()?;
        let context = named.or_else(|| contexts.default_name().map(str::to_owned));
        ensure!(
            context.is_some() || contexts.names().is_empty(),
            "there is no default context";
            hint: "pass --context with one of {}, or with a new name", contexts.names().join(", ")
        );
        let context = context.unwrap_or_else(|| "default".to_owned());
        ensure!(!context.trim().is_empty(), "the context's name is empty");
        let remote = contexts.contains(&context).then(|| contexts.remote(&context)).transpose();
        let remote = remote.map_err(|error| {
            message!(
                "cannot use context {context}: {}", error.root_cause();
                hint: "restore its identity, or delete the context from {} and run setup with the cluster's hosts",
                contexts::path().display()
            )
        })?;
        Ok(Self { context, remote, may_be_default: !is_environment })
    }

    /// The ID of the context's cluster, in lower case.
    pub(crate) fn cluster(&self) -> Option<&str> {
        Some(self.remote.as_ref()?.identity.cluster())
    }

    pub(crate) fn ssh(&self) -> &[Host] {
        self.remote.as_ref().map_or(&[], |remote| &remote.ssh)
    }

    /// The name for a new identity, if the user has none or it was revoked. `operators` is `None` if unknown.
    pub(crate) fn new_operator(&self, operators: Option<&[Operator]>) -> Option<String> {
        let mut taken: BTreeSet<String> =
            operators.into_iter().flatten().map(|operator| operator.name.clone()).collect();
        if let Some(own) = self.remote.as_ref().map(|remote| &remote.identity.issued.profile.name) {
            return (operators.is_some() && !taken.contains(own)).then(|| own.clone());
        }
        Some(free_name(&operator_name(&std::env::var("USER").unwrap_or_default()), &mut taken))
    }

    /// Creates and saves an identity that `member` signs. The private key is generated here, and no host ever sees it.
    pub(crate) async fn create_identity(
        &mut self,
        name: &str,
        role: RoleArg,
        member: &Node,
        shell: &Shell,
    ) -> anyhow::Result<()> {
        contexts::ensure_writable()?;
        let (key, request) = identity::new_key()?;
        let arguments = ["operator", "sign", name, "--role", role.name()];
        let signed = shell.relupctl(&arguments, &request).await.with_context(|| {
            message!("cannot create your identity on {}", member.host; hint: "check that the cluster has a quorum")
        })?;
        let identity =
            Identity { key: key.serialize_pem(), issued: serde_json::from_str(&signed)?, directory: None };
        let addresses = identity.issued.profile.addresses.clone();
        let first = || (vec![member.host.clone()], None);
        let (ssh, builder) = self.remote.take().map_or_else(first, |remote| (remote.ssh, remote.builder));
        self.remote = Some(Remote { identity, addresses, ssh, builder, context: None });
        self.save(true)
    }

    /// Puts these members first, each with its own address. `all` are the addresses of all nodes.
    pub(crate) fn record(&mut self, members: &[Node], all: &[String]) -> anyhow::Result<()> {
        let remote = self.remote.as_mut().context("there is no context")?;
        // A context that connects directly stays that way.
        if !remote.ssh.is_empty() {
            remote.ssh = distinct(members.iter().map(|node| node.host.clone()).chain(remote.ssh.drain(..)));
        }
        remote.addresses =
            distinct(members.iter().map(|node| node.address.to_string()).chain(all.iter().cloned()));
        self.save(false)
    }

    /// Makes this host the context's only ssh host. After a restore, the others are gone.
    pub(crate) fn keep_only(&mut self, host: &Host) -> anyhow::Result<()> {
        let Some(remote) = &mut self.remote else { return Ok(()) };
        remote.ssh = vec![host.clone()];
        // The plan then shows that the new server builds, as the old one did.
        remote.builder = remote.builder.as_ref().map(|_| host.clone());
        self.save(false)
    }

    pub(crate) fn builder(&self) -> Option<&Host> {
        self.remote.as_ref()?.builder.as_ref()
    }

    pub(crate) fn set_builder(&mut self, builder: Option<Host>) -> anyhow::Result<()> {
        self.remote.as_mut().context("there is no context")?.builder = builder;
        self.save(false)
    }

    fn save(&self, has_new_identity: bool) -> anyhow::Result<()> {
        let Remote { identity, addresses, ssh, builder, .. } =
            self.remote.as_ref().context("there is no context")?;
        let identity = has_new_identity.then_some(identity);
        let (builder, may_be_default) = (builder.as_ref(), self.may_be_default);
        Update { name: &self.context, identity, addresses, ssh, builder, may_be_default }.save()
    }

    /// Connects as later commands will. Returns the members that the cluster does not report alive.
    pub(crate) async fn verify<'a>(session: &Session, members: &'a [Node]) -> anyhow::Result<Vec<&'a Node>> {
        let mut missing = Vec::new();
        for _ in 0..ALIVE_TRIES {
            let status = answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?;
            let seen = present(status.cluster)?.nodes;
            let is_alive = |node: &Node| {
                seen.iter().any(|seen| seen.name == node.name && seen.liveness() == v1::Liveness::Alive)
            };
            missing = members.iter().filter(|node| !is_alive(node)).collect();
            if missing.is_empty() {
                break;
            }
            tokio::time::sleep(ALIVE_PAUSE).await;
        }
        Ok(missing)
    }

    pub(crate) async fn connect(
        &self,
        format: OutputFormat,
        timeout: Option<Duration>,
    ) -> anyhow::Result<Session> {
        // The context must not follow the cluster before the cluster has learned of the new hosts.
        let target =
            Target::Remote(Box::new(Remote { context: None, ..Contexts::read()?.remote(&self.context)? }));
        Session::open(target, format, false, timeout).await
    }
}

pub(crate) fn distinct<T: Clone + Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(item.clone())).collect()
}

fn operator_name(user: &str) -> String {
    let allowed = |c: &char| c.is_ascii_alphanumeric() || "_-".contains(*c);
    let name: String = user.replace('.', "-").to_ascii_lowercase().chars().filter(allowed).take(56).collect();
    // Events would be ambiguous with an operator named root.
    if name.starts_with(|c: char| c.is_ascii_lowercase()) && name != "root" {
        name
    } else {
        "admin".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_user_name_becomes_an_operator_name() {
        assert_eq!(
            ["Ada.L", "root", "", "1st", "zoë"].map(operator_name),
            ["ada-l", "admin", "admin", "admin", "zo"]
        );
    }
}
