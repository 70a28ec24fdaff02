//! What an app with `[listen]` needs of root: a unit for its second life, and a low port or a redirect.

use super::host::{self, HostFile};
use super::{Setup, Step};
use anyhow::{Context as _, ensure};
use clap::Args;
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const UNITS: &str = "/etc/systemd/system";

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct ListenArgs {
    /// `address` in the spec's [listen], if its port is below 1024 or is redirected; replaces what was allowed before
    #[arg(long, value_name = "ADDRESS:PORT", conflicts_with_all = ["all", "unit", "program"])]
    listen: Option<SocketAddr>,
    /// With by = "redirect": the spec's `ports`, the only ones that relupd may redirect the address to
    #[arg(long, value_name = "PORT,PORT", requires = "listen", value_parser = two_ports)]
    redirect_to: Option<[u16; 2]>,
}

fn two_ports(text: &str) -> Result<[u16; 2], &'static str> {
    let port = |text: &str| text.trim().parse().ok().filter(|port| *port >= 1024);
    let ports = text.split_once(',').and_then(|(a, b)| Some([port(a)?, port(b)?]));
    ports.filter(|[a, b]| a != b).ok_or("write two different ports above 1023, e.g. 4001,4002")
}

impl ListenArgs {
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let Some((address, ports)) = self.listen.zip(self.redirect_to) else { return Ok(()) };
        ensure!(
            !ports.contains(&address.port()),
            "{address} cannot be redirected to its own port; choose two others"
        );
        ensure!(
            Path::new("/usr/sbin/nft").exists(),
            "a redirect needs nftables: run `apt-get install nftables` first"
        );
        Ok(())
    }

    /// The files that these flags decide about, each with its content if it is to exist.
    fn files(&self, setup: &Setup) -> Vec<(PathBuf, Option<String>)> {
        let Some(address) = self.listen else { return Vec::new() };
        let written = format!("# Written by `relupctl app setup {} --listen`.\n", setup.app);
        let low_port = (address.port() < 1024 && self.redirect_to.is_none()).then(|| {
            format!("{written}[Service]\nCapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n")
        });
        let redirect = self.redirect_to.map(|[a, b]| format!("{written}{address} {a} {b}\n"));
        vec![
            (Path::new(UNITS).join(format!("{}.d/20-listen.conf", setup.unit)), low_port),
            (PathBuf::from(format!("/etc/relupd/apps/{}.redirect", setup.app)), redirect),
        ]
    }
}

/// No redirect begins here: the app that runs may listen on the address itself. The daemon begins it, with the first VM that
/// expects it.
pub(super) fn make(setup: &Setup) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    if setup.is_template() {
        steps.push(share_drop_ins(setup)?);
    }
    let unit = format!("relupd-redirect@{}.service", setup.app);
    for (path, content) in setup.listen.files(setup) {
        let (what, is_redirect) = (path.display().to_string(), !path.starts_with(UNITS));
        let changed = match content {
            Some(content) => host::ensure_file(&HostFile::ours(path, content))?,
            None => remove(&path)?,
        };
        if is_redirect && changed && setup.listen.redirect_to.is_none() {
            // Without its file the unit removes the rule.
            host::output("systemctl", &["restart", &unit])?;
            host::output("systemctl", &["disable", "--quiet", &unit])?;
        }
        steps.push(Step { what, changed });
    }
    if setup.listen.redirect_to.is_some() {
        steps.push(Step { what: format!("{unit} starts at boot"), changed: host::ensure_enabled(&unit)? });
    }
    Ok(steps)
}

/// What an operator sets for the app by `systemctl edit` counts for both of its lives.
fn share_drop_ins(setup: &Setup) -> anyhow::Result<Step> {
    let link = Path::new(UNITS).join(format!("relupd-app-b@{}.service.d", setup.app));
    let (what, target) = (link.display().to_string(), PathBuf::from(format!("{}.d", setup.unit)));
    let changed = !fs::read_link(&link).is_ok_and(|found| found == target);
    if changed {
        std::os::unix::fs::symlink(&target, &link).with_context(|| {
            format!("cannot link {what} to {}; move what it holds there, and remove it", target.display())
        })?;
    }
    Ok(Step { what, changed })
}

fn remove(path: &Path) -> anyhow::Result<bool> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true).with_context(|| format!("cannot remove {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_leads_to_two_ports_that_the_apps_user_may_open() {
        assert_eq!(two_ports("4001, 4002"), Ok([4001, 4002]));
        for text in ["4001", "4001,4001", "22,4002", "4001,4002,4003", "4001,http", ""] {
            assert!(two_ports(text).is_err(), "{text}");
        }
    }
}
