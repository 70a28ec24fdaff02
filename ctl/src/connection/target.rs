//! Selects a daemon from flags, variables and contexts.

use super::contexts::Contexts;
use super::remote::Remote;
use crate::files;
use crate::identity::{self, Identity};
use crate::project::tool::quoted;
use crate::ssh::Host;
use anyhow::{bail, ensure};
use std::io::ErrorKind;
use std::path::PathBuf;

/// The socket of the packaged daemon.
pub(crate) const DEFAULT_SOCKET: &str = "/run/relupd/relupd.sock";

/// The daemon to connect to.
#[derive(Clone)]
pub(crate) enum Target {
    /// The local daemon.
    Socket(PathBuf),
    /// Any node of a cluster.
    Remote(Box<Remote>),
}

#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct TargetArgs {
    /// Socket of the local daemon [default: /run/relupd/relupd.sock]
    #[arg(long, global = true, value_name = "PATH", env = "RELUPCTL_SOCKET", hide_env_values = true)]
    socket: Option<PathBuf>,
    /// Use this context from ~/.config/relupctl/contexts.toml
    #[arg(long, global = true, value_name = "NAME", env = "RELUPCTL_CONTEXT", hide_env_values = true)]
    pub(crate) context: Option<String>,
    /// Connect to this node instead of those in the identity's operator.toml; requires --identity
    #[arg(long, global = true, value_name = "HOST:PORT")]
    address: Option<String>,
    /// Identity directory, as created by `relupctl operator add`
    #[arg(long, global = true, value_name = "DIR", env = "RELUPCTL_IDENTITY", hide_env_values = true)]
    identity: Option<PathBuf>,
    /// Only the variable's presence is kept here, because this struct is `Debug`.
    #[arg(skip = std::env::var_os(identity::VARIABLE).is_some())]
    has_identity_data: bool,
    /// Reach the nodes through these ssh hosts, instead of those in the context
    #[arg(long, global = true, value_name = "HOST,...", value_delimiter = ',')]
    #[arg(env = "RELUPCTL_SSH", hide_env_values = true)]
    pub(crate) ssh: Vec<Host>,
    /// Use this environment from relupd.app.toml, and its context
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) env: Option<String>,
    /// Use the project's private cluster on this machine
    #[arg(long, global = true, conflicts_with = "env")]
    pub(crate) local: bool,
}

impl TargetArgs {
    /// The options that take another command to the same cluster, quoted for a shell. A path or host that comes from a
    /// variable is left out, because the next command inherits it.
    pub(crate) fn options(&self) -> Vec<String> {
        if self.local {
            return vec!["--local".to_owned()];
        }
        let given = |variable: &str, value: Option<String>| {
            value.filter(|value| std::env::var(variable).ok().as_ref() != Some(value))
        };
        let text = |path: &PathBuf| path.display().to_string();
        let hosts = Vec::from_iter(self.ssh.iter().map(Host::to_string)).join(",");
        let options = [
            ("--env", self.env.clone()),
            ("--context", self.context.clone().filter(|_| self.env.is_none() && !self.has_identity())),
            ("--socket", given("RELUPCTL_SOCKET", self.socket.as_ref().map(text))),
            ("--identity", given("RELUPCTL_IDENTITY", self.identity.as_ref().map(text))),
            ("--address", self.address.clone()),
            ("--ssh", given("RELUPCTL_SSH", Some(hosts).filter(|hosts| !hosts.is_empty()))),
        ];
        options
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name} {}", shell_word(value?))))
            .collect()
    }

    /// The cluster of an environment. An identity is used only if this machine has no such context, as in CI, so that
    /// a variable left in a shell cannot send one environment's spec to another's cluster.
    pub(crate) fn resolve_context(self, context: &str) -> anyhow::Result<Target> {
        self.expect_context(context)?;
        if self.has_identity() && !Contexts::read()?.contains(context) {
            return self.resolve();
        }
        Self { context: Some(context.to_owned()), ssh: self.ssh, ..Self::default() }.resolve()
    }

    /// Fails if the user named another context than an environment's.
    pub(crate) fn expect_context(&self, context: &str) -> anyhow::Result<()> {
        if let Some(other) = self.context.as_deref().filter(|other| *other != context) {
            bail!("the environment uses context {context}, but --context or RELUPCTL_CONTEXT names {other}");
        }
        Ok(())
    }

    /// In order of precedence: an identity, `--context`, `--socket`, the default context, the default socket.
    pub(crate) fn resolve(self) -> anyhow::Result<Target> {
        let Some(mut remote) = self.remote()? else {
            ensure!(
                self.ssh.is_empty(),
                "a remote node only accepts operators; hint: use --ssh with an identity"
            );
            return Ok(Target::Socket(self.socket.unwrap_or_else(|| DEFAULT_SOCKET.into())));
        };
        if !self.ssh.is_empty() {
            remote.ssh = self.ssh;
        }
        Ok(Target::Remote(Box::new(remote)))
    }

    fn remote(&self) -> anyhow::Result<Option<Remote>> {
        if let Some(identity) = self.read_identity()? {
            let known = || identity.issued.profile.addresses.clone();
            let addresses = self.address.clone().map_or_else(known, |address| vec![address]);
            return Ok(Some(Remote { identity, addresses, ssh: Vec::new() }));
        }
        if self.address.is_some() {
            bail!("a remote node only accepts operators; hint: use --address with --identity DIR");
        }
        if self.context.is_none() && self.socket.is_some() {
            return Ok(None);
        }
        let contexts = match Contexts::read() {
            // Under `sudo -u`, HOME may still belong to another user. Fall back to the socket.
            Err(error) if self.context.is_none() && files::is_kind(&error, ErrorKind::PermissionDenied) => {
                return Ok(None);
            }
            read => read?,
        };
        self.context
            .as_deref()
            .or_else(|| contexts.default_name())
            .map(|name| contexts.remote(name))
            .transpose()
    }

    /// Whether a command would pass over the contexts.
    pub(crate) const fn overrides_contexts(&self) -> bool {
        self.has_identity() || self.socket.is_some() && self.context.is_none() && self.env.is_none()
    }

    const fn has_identity(&self) -> bool {
        self.identity.is_some() || self.has_identity_data
    }

    fn read_identity(&self) -> anyhow::Result<Option<Identity>> {
        match (&self.identity, std::env::var_os(identity::VARIABLE).filter(|_| self.has_identity_data)) {
            (Some(directory), _) => Identity::read(directory).map(Some),
            (None, encoded) => {
                encoded.map(|encoded| Identity::decode(&encoded.to_string_lossy())).transpose()
            }
        }
    }
}

fn shell_word(text: String) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "@:,./_-".contains(c));
    if is_plain { text } else { quoted(&text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_that_chose_the_cluster_is_repeated() {
        let remote = TargetArgs {
            identity: Some("my keys/ada".into()),
            address: Some("10.0.0.7:7400".to_owned()),
            ..TargetArgs::default()
        };
        assert_eq!(remote.options(), ["--identity 'my keys/ada'", "--address 10.0.0.7:7400"]);
        assert_eq!(TargetArgs { local: true, ..remote }.options(), ["--local"]);
        assert!(TargetArgs::default().options().is_empty());
    }
}
