//! Selects a daemon from flags, variables and contexts.

use super::contexts::Contexts;
use super::remote::Remote;
use crate::error::{Context as _, private_keys};
use crate::files;
use crate::identity::{self, Identity};
use crate::project::tool::quoted;
use crate::ssh::Host;
use anyhow::anyhow;
use relupd_core::{bail, ensure, message};
use std::ffi::OsString;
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

// The variables are read by `with_variables`, because clap's result does not show whether a value came from a flag.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct TargetArgs {
    /// Socket of the local daemon [default: /run/relupd/relupd.sock] [env: RELUPCTL_SOCKET]
    #[arg(long, global = true, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Use this context from ~/.config/relupctl/contexts.toml [env: RELUPCTL_CONTEXT]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Connect to this node instead of those in the identity's operator.toml; requires --identity
    #[arg(long, global = true, value_name = "HOST:PORT")]
    address: Option<String>,
    /// Identity directory, as created by `relupctl operator add` [env: RELUPCTL_IDENTITY]
    #[arg(long, global = true, value_name = "DIR")]
    identity: Option<PathBuf>,
    /// Only the variable's presence is kept here, because this struct is `Debug`.
    #[arg(skip)]
    has_identity_data: bool,
    /// Whether the socket, the context and the identity come from variables. They never mix with flags.
    #[arg(skip)]
    is_inherited: bool,
    /// Reach the nodes through these ssh hosts, instead of those in the context [env: RELUPCTL_SSH]
    #[arg(long, global = true, value_name = "HOST,...", value_delimiter = ',')]
    pub(crate) ssh: Vec<Host>,
    #[arg(skip)]
    is_ssh_inherited: bool,
    /// Use this environment from relupd.app.toml, and its context
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) env: Option<String>,
    /// Use the project's private cluster on this machine
    #[arg(long, global = true, conflicts_with = "env")]
    pub(crate) local: bool,
}

impl TargetArgs {
    /// Adds the variables that no flag overrides. A flag that names a cluster overrides every variable that names one.
    pub(crate) fn with_variables(mut self, read: impl Fn(&str) -> Option<OsString>) -> anyhow::Result<Self> {
        self.check_flags()?;
        if self.local {
            return Ok(self);
        }
        if self.ssh.is_empty() && !self.is_socket_alone() {
            self.ssh = ssh_hosts("RELUPCTL_SSH", &read)?;
            self.is_ssh_inherited = true;
        }
        if self.is_socket_alone() || self.context.is_some() || self.identity.is_some() {
            return Ok(self);
        }
        self.is_inherited = true;
        self.context = variable("RELUPCTL_CONTEXT", &read)?.map(|name| name.to_string_lossy().into_owned());
        self.identity = variable("RELUPCTL_IDENTITY", &read)?.map(PathBuf::from);
        self.has_identity_data = read(identity::VARIABLE).is_some();
        if self.env.is_none() && self.context.is_none() && !self.has_identity() {
            self.socket = variable("RELUPCTL_SOCKET", &read)?.map(PathBuf::from);
        }
        Ok(self)
    }

    /// `--socket` may come with any other flag and then has no effect, because wrappers always pass it.
    fn check_flags(&self) -> anyhow::Result<()> {
        let flags = self.flags();
        for (name, value) in &flags {
            refuse_key(name, value)?;
        }
        if self.local
            && let Some((other, _)) = flags.first()
        {
            bail!("--local cannot be used with {other}"; hint: "drop one of them");
        }
        Ok(())
    }

    /// Each option with its value. A path or host from a variable is left out, because the next command inherits it.
    fn flags(&self) -> Vec<(&'static str, String)> {
        let path = |path: Option<&PathBuf>| {
            if self.is_inherited { None } else { path.map(|path| path.display().to_string()) }
        };
        let hosts = Vec::from_iter(self.ssh.iter().map(Host::to_string)).join(",");
        // As a flag, an inherited context would override the identity that was inherited with it.
        let is_context_alone = self.env.is_none() && !self.has_identity();
        let all = [
            ("--env", self.env.clone()),
            ("--context", if !self.is_inherited || is_context_alone { self.context.clone() } else { None }),
            ("--socket", path(self.socket.as_ref())),
            ("--identity", path(self.identity.as_ref())),
            ("--address", self.address.clone()),
            ("--ssh", Some(hosts).filter(|hosts| !hosts.is_empty() && !self.is_ssh_inherited)),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// The options that take another command to the same cluster, quoted for a shell.
    pub(crate) fn options(&self) -> Vec<String> {
        if self.local {
            return vec!["--local".to_owned()];
        }
        self.flags().into_iter().map(|(name, value)| format!("{name} {}", shell_word(value))).collect()
    }

    /// Fails if `--context` names none of this user's contexts.
    pub(crate) fn require_known_context(&self) -> anyhow::Result<()> {
        match &self.context {
            Some(name) if !self.is_inherited => Contexts::read()?.require(name),
            Some(_) | None => Ok(()),
        }
    }

    /// The cluster of an environment. An identity from a variable is used only if this machine has no such context, as
    /// in CI, so that a variable left in a shell cannot send one environment's spec to another's cluster. `others` are
    /// the contexts of the project's environments.
    pub(crate) fn resolve_context(mut self, context: &str, others: &[String]) -> anyhow::Result<Target> {
        self.expect_context(context)?;
        let contexts = Contexts::read()?;
        if contexts.contains(context) || !self.has_identity() {
            if self.is_inherited {
                self.identity = None;
                self.has_identity_data = false;
            }
            self.context = Some(context.to_owned());
            return self.resolve();
        }
        self.context = None;
        let target = self.resolve()?;
        if let Target::Remote(own) = &target
            && let Some(other) = others.iter().find(|other| {
                contexts.remote(other).is_ok_and(|other| other.identity.is_of_same_cluster(&own.identity))
            })
        {
            bail!(
                "there is no context {context:?}, and the identity is for {other:?}, the context of another \
                 environment";
                hint: "drop --identity, or unset RELUPCTL_IDENTITY and RELUPCTL_IDENTITY_DATA"
            );
        }
        Ok(target)
    }

    /// Fails if the user named another context than the spec's.
    pub(crate) fn expect_context(&self, context: &str) -> anyhow::Result<()> {
        if let Some(other) = self.context.as_deref().filter(|other| *other != context) {
            let owner = if self.env.is_some() { "environment" } else { "spec" };
            bail!("the {owner} uses context {context}, but --context or RELUPCTL_CONTEXT names {other}");
        }
        Ok(())
    }

    /// Without an identity, a context or a socket, this is the default context, or else the default socket.
    pub(crate) fn resolve(self) -> anyhow::Result<Target> {
        let Some(mut remote) = self.remote()? else {
            ensure!(
                self.ssh.is_empty(),
                "a remote node only accepts operators";
                hint: "use --ssh with an identity"
            );
            return Ok(Target::Socket(self.socket.unwrap_or_else(|| DEFAULT_SOCKET.into())));
        };
        if !self.ssh.is_empty() {
            remote.ssh = self.ssh;
            remote.context = None;
        }
        Ok(Target::Remote(Box::new(remote)))
    }

    fn remote(&self) -> anyhow::Result<Option<Remote>> {
        if let Some(identity) = self.read_identity()? {
            let mut remote = match &self.context {
                None => Remote::of(identity),
                Some(name) => {
                    let named = Contexts::read()?.remote(name)?;
                    ensure!(
                        named.identity.is_of_same_cluster(&identity),
                        "the identity is for another cluster than context {name:?}";
                        hint: "name only one of them, with --identity or --context"
                    );
                    Remote { identity, context: None, ..named }
                }
            };
            if let Some(address) = &self.address {
                remote.addresses = vec![address.clone()];
            }
            return Ok(Some(remote));
        }
        if self.address.is_some() {
            bail!("a remote node only accepts operators"; hint: "use --address with --identity DIR");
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

    pub(crate) const fn names_cluster_by_flag(&self) -> bool {
        !self.is_inherited && (self.context.is_some() || self.identity.is_some() || self.socket.is_some())
    }

    /// Whether a command would pass over the contexts.
    pub(crate) const fn overrides_contexts(&self) -> bool {
        self.has_identity() || self.is_socket_alone()
    }

    const fn is_socket_alone(&self) -> bool {
        self.socket.is_some() && self.context.is_none() && self.env.is_none() && !self.has_identity()
    }

    const fn has_identity(&self) -> bool {
        self.identity.is_some() || self.has_identity_data
    }

    fn read_identity(&self) -> anyhow::Result<Option<Identity>> {
        let encoded = if self.has_identity_data { std::env::var_os(identity::VARIABLE) } else { None };
        match (&self.identity, encoded) {
            (Some(directory), _) => Identity::read(directory).map(Some),
            (None, encoded) => encoded
                .map(|encoded| Identity::decode(identity::VARIABLE, &encoded.to_string_lossy()))
                .transpose(),
        }
    }
}

impl Target {
    /// The cluster that `deploy --from` reads, if it is not the one being deployed to. The command's own identity and ssh
    /// hosts are for that one, so CI gives these in variables of their own.
    pub(crate) fn of_source(
        context: &str,
        contexts: &Contexts,
        read: impl Fn(&str) -> Option<OsString>,
    ) -> anyhow::Result<Self> {
        if contexts.contains(context) {
            return Ok(Self::Remote(Box::new(contexts.remote(context)?)));
        }
        let encoded = read(identity::FROM_VARIABLE).with_context(|| {
            message!(
                "there is no context {context:?}";
                hint: "set up that environment on this machine; in CI, set {} to an identity for its cluster",
                identity::FROM_VARIABLE
            )
        })?;
        let identity = Identity::decode(identity::FROM_VARIABLE, &encoded.to_string_lossy())?;
        let ssh = ssh_hosts("RELUPCTL_FROM_SSH", &read)?;
        Ok(Self::Remote(Box::new(Remote { ssh, ..Remote::of(identity) })))
    }
}

/// An empty variable is an error: it is usually a secret that CI did not provide, and the default is another cluster.
fn variable(name: &str, read: &impl Fn(&str) -> Option<OsString>) -> anyhow::Result<Option<OsString>> {
    let Some(value) = read(name) else { return Ok(None) };
    ensure!(
        !value.to_string_lossy().trim().is_empty(),
        "{name} is empty";
        hint: "give it a value, or unset it"
    );
    refuse_key(name, &value.to_string_lossy())?;
    Ok(Some(value))
}

fn ssh_hosts(name: &str, read: &impl Fn(&str) -> Option<OsString>) -> anyhow::Result<Vec<Host>> {
    let Some(hosts) = variable(name, read)? else { return Ok(Vec::new()) };
    let parse = |host: &str| host.parse::<Host>().map_err(|problem| anyhow!("{name}: {problem}"));
    hosts.to_string_lossy().split(',').map(parse).collect()
}

fn refuse_key(name: &str, value: &str) -> anyhow::Result<()> {
    ensure!(
        !private_keys::is_in(value),
        "{name} holds a private key";
        hint: "put the line of an identity in {}, or pass its directory to --identity", identity::VARIABLE
    );
    Ok(())
}

pub(crate) fn shell_word(text: String) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "@:,./_-".contains(c));
    if is_plain { text } else { quoted(&text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{Issued, Profile};

    fn with(flags: TargetArgs, variables: &[(&str, &str)]) -> anyhow::Result<TargetArgs> {
        flags.with_variables(|name| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| OsString::from(*value))
        })
    }

    #[test]
    fn a_flag_beats_every_variable_that_names_a_cluster() {
        let none = TargetArgs::default;
        let names = ["RELUPCTL_SOCKET", "RELUPCTL_CONTEXT", "RELUPCTL_IDENTITY", identity::VARIABLE];
        for (flags, expected) in [
            (TargetArgs { socket: Some("a".into()), ..none() }, "--socket a"),
            (TargetArgs { context: Some("a".to_owned()), ..none() }, "--context a"),
            (TargetArgs { identity: Some("a".into()), ..none() }, "--identity a"),
            (TargetArgs { local: true, ..none() }, "--local"),
        ] {
            for value in ["a", "b", ""] {
                let chosen = with(flags.clone(), &names.map(|name| (name, value))).unwrap();
                assert_eq!(chosen.options(), [expected]);
                assert_eq!(
                    (&chosen.socket, &chosen.context, &chosen.identity, chosen.has_identity_data),
                    (&flags.socket, &flags.context, &flags.identity, false)
                );
            }
        }
    }

    #[test]
    fn an_empty_variable_does_not_select_the_default_cluster() {
        for name in ["RELUPCTL_SOCKET", "RELUPCTL_CONTEXT", "RELUPCTL_IDENTITY", "RELUPCTL_SSH"] {
            let error =
                crate::error::describe(&with(TargetArgs::default(), &[(name, "")]).unwrap_err()).line();
            assert!(error.starts_with(&format!("{name} is empty")), "{error}");
        }
    }

    #[test]
    fn ci_reads_the_source_of_a_promotion_with_variables_of_its_own() {
        let profile = Profile { name: "ci".into(), server_name: "a".into(), addresses: vec!["b:1".into()] };
        let issued = Issued { certificate: String::new(), authority: String::new(), profile };
        let line = Identity { key: String::new(), issued, directory: None }.encode().unwrap();
        let source = |variable: &str| {
            Target::of_source("staging", &Contexts::default(), |name| match name {
                "RELUPCTL_FROM_SSH" => Some("stage".into()),
                _ => (name == variable).then(|| OsString::from(&line)),
            })
        };
        let Ok(Target::Remote(remote)) = source(identity::FROM_VARIABLE) else { panic!("no remote") };
        assert_eq!(remote.addresses, ["b:1"]);
        assert_eq!(remote.ssh, ["stage".parse::<Host>().unwrap()]);
        let error = crate::error::describe(&source(identity::VARIABLE).err().unwrap()).line();
        assert!(error.contains(identity::FROM_VARIABLE), "{error}");
    }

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
