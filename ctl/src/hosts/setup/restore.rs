//! `setup --restore`: makes a new host the server of a backup. The rest of setup then prepares its apps.

use super::access::{Access, distinct};
use crate::error::Context as _;
use crate::files;
use crate::hosts::backup::{Contents, MAX_MIB, state_directory};
use crate::hosts::facts::{self, Facts};
use crate::hosts::failure::Failure;
use crate::hosts::package::Package;
use crate::hosts::survey::Survey;
use crate::hosts::{daemon, proxy};
use crate::output::OutputFormat;
use crate::prompt::confirm::agrees;
use crate::ssh::Host;
use relupd_core::format::Format;
use relupd_core::{bail, ensure, message};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

/// What ssh reports for a host that does not respond at all.
const GONE: [&str; 4] = ["timed out", "No route to host", "Host is down", "Could not resolve"];

/// Setup moves the daemon to a network once it gets peers.
const LOOPBACK: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 7400);

pub(crate) struct Restore<'a> {
    pub(crate) file: &'a Path,
    pub(crate) hosts: &'a [Host],
    pub(crate) package: Option<&'a Path>,
    pub(crate) is_confirmed: bool,
}

impl Restore<'_> {
    pub(crate) async fn run(&self, access: &mut Access, format: OutputFormat) -> anyhow::Result<()> {
        let [host] = self.hosts else {
            bail!("--restore needs exactly one host"; hint: "add the others afterwards")
        };
        let archive = files::read(self.file, MAX_MIB)?;
        ensure!(
            !archive.starts_with(b"{"),
            "{} was taken on a host, and has no releases", self.file.display();
            hint: "restore it on a host, with `relupctl cluster restore FILE`"
        );
        let damaged =
            || message!("{} is damaged, or is not a backup", self.file.display(); hint: "use another copy");
        let backup = Contents::read(&*archive).with_context(damaged)?;
        // Only a daemon can list the specs in it, and by then the host would have been changed.
        let state_format = backup.format().with_context(damaged)?;
        ensure!(
            state_format <= Format::NEWEST,
            "{} has format {state_format}, so this relupctl may not be able to read its specs", self.file.display();
            hint: "install a newer relupctl"
        );
        ensure!(
            access.cluster().is_none_or(|own| own.eq_ignore_ascii_case(&backup.cluster)),
            "the backup is of another cluster than context {}", access.context;
            hint: "pass --context with a new name"
        );
        let mut survey = Survey::default();
        survey.inspect(&distinct(self.hosts.iter().chain(access.ssh()).cloned()), "", format).await;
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
        for Failure { host, error } in &survey.failures {
            ensure!(
                !self.is_confirmed || GONE.iter().any(|sign| error.text.contains(sign)),
                "cannot tell whether the cluster still runs on {host}: {error}";
                hint: "if that host no longer exists, run this without --yes"
            );
            format.note(format!("note: cannot check {host}: {error}"));
        }
        let configuration = configuration(&backup, facts)?;
        let given = self.package.map(Package::read).transpose()?;
        let package =
            facts.package.is_none().then(|| Package::choose(given, &facts.architecture)).transpose()?;
        let question = format!(
            "Restore cluster {} on {host}? Its earlier hosts must never return. [y/N] ",
            backup.cluster
        );
        ensure!(self.is_confirmed || agrees(question).await?, "cancelled; nothing was changed");
        if let Some(package) = &package {
            daemon::install(shell, package).await?;
        }
        daemon::start(shell, &configuration).await?;
        let restored = shell
            .run(include_str!("../scripts/restore.sh"), &[&state_directory(&configuration)], &archive)
            .await;
        restored.with_context(|| format!("cannot restore the backup on {host}"))?;
        access.keep_only(host)?;
        let address = facts::configured(&configuration, "", &facts.addresses)?.listen;
        daemon::wait_until_leading(shell, address).await?;
        shell.report("restored the backup");
        format.note(message!(
            "warning: operators, CI keys and upgrade keys that you have revoked since the backup work again";
            hint: "check `relupctl operator list` and `relupctl audit`, and pass --ci-key again if you have replaced it"
        ));
        Ok(())
    }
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
