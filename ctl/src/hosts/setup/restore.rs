//! `setup --restore`: makes a new host the server of a backup. The rest of setup then prepares its apps.

use super::access::{Access, distinct};
use crate::error::Context as _;
use crate::hosts::backup_file::{BackupFile, Contents};
use crate::hosts::facts::{self, Facts, state_directory};
use crate::hosts::lost::is_named;
use crate::hosts::package::Package;
use crate::hosts::shell::Shell;
use crate::hosts::survey::Survey;
use crate::hosts::{daemon, kept_operators, proxy};
use crate::output::OutputFormat;
use crate::prompt::confirm::agrees;
use crate::ssh::{Destination, Host};
use relupd_core::state::ClusterState;
use relupd_core::{bail, ensure, message};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

/// Setup moves the daemon to a network once it gets peers.
const LOOPBACK: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 7400);

pub(crate) struct Restore<'a> {
    pub(crate) file: &'a Path,
    pub(crate) decrypt_with: Option<&'a Path>,
    pub(crate) hosts: &'a [Host],
    pub(crate) package: Option<&'a Path>,
    pub(crate) lost: &'a [String],
    pub(crate) keep_operators: &'a [String],
    pub(crate) is_confirmed: bool,
}

impl Restore<'_> {
    pub(crate) async fn run(&self, access: &mut Access, format: OutputFormat) -> anyhow::Result<()> {
        let [host] = self.hosts else {
            bail!("--restore needs exactly one host"; hint: "add the others afterwards")
        };
        let mut archive = BackupFile::open(self.file, self.decrypt_with, format).await?;
        let damaged =
            || message!("{} is damaged, or is not a backup", self.file.display(); hint: "use another copy");
        let backup = Contents::read(archive.reader()?).with_context(damaged)?;
        let state = backup.state().with_context(|| format!("cannot restore {}", self.file.display()))?;
        ensure!(
            access.cluster().is_none_or(|own| own.eq_ignore_ascii_case(&backup.cluster)),
            "the backup is of another cluster than context {}", access.context;
            hint: "pass --context with a new name"
        );
        let earlier = earlier_hosts(&state, access.ssh(), Host::destination);
        let logins = self.hosts.iter().chain(earlier.iter().filter_map(|earlier| earlier.login.as_ref()));
        let mut survey = Survey::default();
        survey.inspect(&distinct(logins.cloned()), "", format).await;
        if let Some(failure) = survey.failures.iter().find(|failure| failure.host == *host) {
            return Err(failure.error.clone().context(host.to_string()).into());
        }
        let (shell, facts) = &survey.hosts[0];
        if let Some(own) = facts.cluster() {
            ensure!(own.cluster_id == backup.cluster, "{host} is in another cluster"; hint: "restore to a new host");
            format.note(format!("note: {host} already runs the backup's cluster, so nothing is restored"));
            return Ok(());
        }
        if let Some((survivor, _)) = survey.best_informed(Some(&backup.cluster)) {
            bail!("the cluster still runs on {survivor}, and a restore would create a second one"; hint: "drop --restore to add a host");
        }
        self.require_names(&earlier, &survey, format)?;
        let configuration = configuration(&backup, facts)?;
        let given = self.package.map(Package::read).transpose()?;
        let package =
            facts.package.is_none().then(|| Package::choose(given, &facts.architecture)).transpose()?;
        // Without --yes, setup has a terminal.
        let kept = kept_operators::choose(&state, self.keep_operators, !self.is_confirmed, format).await?;
        let question = format!(
            "Restore cluster {} on {host}? Its earlier hosts must never return. [y/N] ",
            backup.cluster
        );
        ensure!(self.is_confirmed || agrees(question).await?, "cancelled; nothing was changed");
        if let Some(package) = &package {
            daemon::install(shell, package).await?;
        }
        if facts.was_removed {
            daemon::set_state_aside(shell, &configuration).await?;
        }
        daemon::start(shell, &configuration).await?;
        let size = archive.size()?;
        let script = include_str!("../scripts/restore.sh");
        let directory = state_directory(&configuration);
        let choice =
            format!("--keep-operators={}", if kept.is_empty() { "none".to_owned() } else { kept.join(",") });
        let mut arguments: Vec<&str> = vec![&*directory];
        if !state.authority.operators.is_empty() {
            arguments.push(&choice);
        }
        let restored = shell.upload(script, &arguments, archive.reader()?, size).await;
        restored.with_context(|| format!("cannot restore the backup on {host}"))?;
        access.keep_only(host)?;
        let address = facts::configured(&configuration, "", &facts.addresses)?.listen;
        daemon::wait_until_known_at(shell, address).await?;
        shell.report("restored the backup");
        format.note(message!(
            "note: the host accepts the ssh key of CI and the upgrade keys that it did at the time of the backup";
            hint: "check `relupctl audit`, and pass --ci-key again if you have replaced it"
        ));
        format.note(message!(
            "warning: secrets have the values that they had at the time of the backup";
            hint: "set any that you have replaced since, and deploy"
        ));
        Ok(())
    }

    /// Each earlier host must have responded without the cluster, or be named as lost.
    fn require_names(
        &self,
        earlier: &[EarlierHost],
        survey: &Survey,
        format: OutputFormat,
    ) -> anyhow::Result<()> {
        let mut unknown = Vec::new();
        for host in earlier {
            let is_cleared = |(shell, facts): &(Shell, Facts)| {
                host.login.as_ref() == Some(&shell.host) && !facts.waits_for_address
            };
            if survey.hosts.iter().any(is_cleared) || host.is_named(self.lost) {
                continue;
            }
            if let Some(failure) =
                survey.failures.iter().find(|failure| host.login.as_ref() == Some(&failure.host))
            {
                format.note(format!("note: cannot check {}: {}", failure.host, failure.error.text));
            }
            unknown.push(host.name.as_str());
        }
        ensure!(
            unknown.is_empty(),
            "cannot tell whether the cluster still runs on {}, and a restore could create a second one", unknown.join(", ");
            hint: "if you are sure that the cluster will never run there again, pass `--lost {}`", unknown.join(" --lost ")
        );
        Ok(())
    }
}

/// A host on which the cluster may still run.
#[derive(Debug)]
struct EarlierHost {
    /// The name of its node, or else its login.
    name: String,
    login: Option<Host>,
    /// The login that the cluster has recorded, or an empty string.
    recorded: String,
}

impl EarlierHost {
    fn is_named(&self, lost: &[String]) -> bool {
        let login = self.login.as_ref().map(Host::to_string).unwrap_or_default();
        is_named(lost, &self.name, &login) || is_named(lost, &self.name, &self.recorded)
    }
}

/// The nodes in the backup, and the hosts of the context, which may have joined later.
fn earlier_hosts(
    state: &ClusterState,
    context: &[Host],
    resolve: impl Fn(&Host) -> Option<Destination>,
) -> Vec<EarlierHost> {
    let mut others = Vec::from_iter(context.iter().map(|host| (host, resolve(host))));
    let mut all = Vec::new();
    for node in state.present_nodes() {
        let recorded = node.host.as_ref().map(|host| host.ssh.clone()).unwrap_or_default();
        let machine = Destination::parse(&recorded);
        let is_same = |other: &Option<Destination>| {
            machine.as_ref().zip(other.as_ref()).is_some_and(|(one, other)| one.is_same_machine(other))
        };
        // The user's own login for that machine is the one that works.
        let own =
            others.iter().position(|(_, other)| is_same(other)).map(|index| others.remove(index).0.clone());
        all.push(EarlierHost {
            name: node.name.clone(),
            login: own.or_else(|| recorded.parse().ok()),
            recorded,
        });
    }
    for (host, _) in others {
        all.push(EarlierHost { name: host.to_string(), login: Some(host.clone()), recorded: String::new() });
    }
    all
}

/// The node keeps its name, and also its address if the new host has that.
fn configuration(backup: &Contents, host: &Facts) -> anyhow::Result<String> {
    if host.configured.is_some() {
        return Ok(host.configuration.clone());
    }
    let is_here = |old: &SocketAddr| host.addresses.iter().any(|own| own.net.addr() == old.ip());
    if let Some(proxy) = proxy::own_address(&backup.configuration) {
        ensure!(
            proxy.ip().is_unspecified() || proxy.ip().is_loopback() || is_here(&proxy),
            "the backup's proxy listens on {proxy}, which the new host does not have";
            hint: "copy etc/relupd/relupd.toml from the backup to that host, and change its addresses"
        );
    }
    // This fails if `listen` names an interface that the new host lacks.
    let old = facts::configured(&backup.configuration, "", &host.addresses).ok().map(|old| old.listen);
    let mut document =
        daemon::listening_on(&backup.configuration, old.filter(is_here).unwrap_or(LOOPBACK.into()))?;
    document["node"]["name"].or_insert(toml_edit::value(&backup.hostname));
    Ok(document.to_string())
}
