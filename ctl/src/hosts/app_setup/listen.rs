//! The root-only setup for an app with `[listen]`: a unit for slot b, and a privileged port or a redirect.

use super::host::{self, HostFile};
use super::listen_args::ListenArgs;
use super::plan::{Setup, Step};
use crate::error::Context as _;
use relupd_core::ensure;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

const UNITS: &str = "/etc/systemd/system";

const LOW_PORTS: &str =
    "[Service]\nCapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n";

impl ListenArgs {
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let Some((address, ports)) = self.listen.zip(self.redirect_to) else { return Ok(()) };
        ensure!(
            !ports.contains(&address.port()),
            "{address} cannot be redirected to its own port";
            hint: "choose two other ports"
        );
        ensure!(
            Path::new("/usr/sbin/nft").exists(),
            "a redirect requires nftables";
            hint: "run `apt-get install nftables`"
        );
        if !address.ip().is_loopback() && Path::new("/run/firewalld").exists() {
            eprintln!(
                "warning: firewalld accepts redirected connections from any source, regardless of its zone rules \
                 for port {}\nhint: to restrict access, use `by = \"socket\"`",
                address.port()
            );
        }
        Ok(())
    }
}

/// Only adds to what is already allowed, because a rollback restores the earlier `[listen]`. Does not activate a
/// redirect, since the running app may listen on the address itself: the daemon does so with the first VM that expects
/// it.
pub(super) fn make(setup: &Setup) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    let written = format!("# Written by `relupctl app setup {} --listen`.\n", setup.app);
    let ensure = |path: PathBuf, content| {
        let what = path.display().to_string();
        anyhow::Ok(Step { what, changed: host::ensure_file(&HostFile::ours(path, content))? })
    };
    match (setup.listen.listen, setup.listen.redirect_to) {
        (Some(address), Some([a, b])) => {
            let path = PathBuf::from(format!("/etc/relupd/apps/{}.redirect", setup.app));
            let allowed = match fs::read_to_string(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => written,
                read => read.with_context(|| format!("cannot read {}", path.display()))?,
            };
            steps.push(ensure(path, with_line(&allowed, &format!("{address} {a} {b}")))?);
            let unit = format!("relupd-redirect@{}.service", setup.app);
            steps.push(host::ensure_starts_at_boot(&unit, true)?);
            steps.extend(include_in_firewall(Path::new("/etc/nftables.conf"))?);
        }
        (Some(address), None) if address.port() < 1024 => {
            // A process can only see the app's open files if it has all of the app's capabilities.
            for unit in [setup.unit.clone(), format!("relupd-run@{}.service", setup.app)] {
                let path = Path::new(UNITS).join(format!("{unit}.d/20-listen.conf"));
                steps.push(ensure(path, format!("{written}{LOW_PORTS}"))?);
            }
        }
        _ => {}
    }
    if setup.is_template() {
        steps.push(share_drop_ins(&setup.unit, &format!("relupd-app-b@{}.service", setup.app))?);
    }
    let jobs = format!("relupd-run@{}.service", setup.app);
    steps.push(share_drop_ins(&jobs, &format!("relupd-command@{}.service", setup.app))?);
    Ok(steps)
}

/// Reloading nftables flushes all rules, which breaks the translation of open connections unless the same transaction
/// restores the redirects.
fn include_in_firewall(path: &Path) -> anyhow::Result<Option<Step>> {
    const INCLUDE: &str = r#"include "/run/relupd-redirect/*.nft""#;
    let Some(text) = crate::files::read_optional_text(path)? else { return Ok(None) };
    let changed = text.lines().all(|line| line.trim() != INCLUDE);
    if changed {
        let file = fs::OpenOptions::new().append(true).open(path);
        let mut file = file.with_context(|| format!("cannot write {}", path.display()))?;
        file.write_all(
            format!("\n# The redirects of relupd, so that they survive a reload.\n{INCLUDE}\n").as_bytes(),
        )?;
        file.sync_all()?;
    }
    Ok(Some(Step { what: format!("{} includes the redirects", path.display()), changed }))
}

fn with_line(text: &str, line: &str) -> String {
    let is_new = text.lines().all(|known| known != line);
    text.lines().chain(is_new.then_some(line)).flat_map(|line| [line, "\n"]).collect()
}

/// Applies a unit's drop-ins to its twin, including the one that `systemctl edit` may create later. Each is linked
/// separately, because systemd 252 ignores a linked directory.
fn share_drop_ins(unit: &str, twin: &str) -> anyhow::Result<Step> {
    let of_unit = Path::new(UNITS).join(format!("{unit}.d"));
    let of_twin = Path::new(UNITS).join(format!("{twin}.d"));
    let link = || {
        fs::create_dir_all(&of_twin)?;
        let names = fs::read_dir(&of_unit)?.map(|entry| Ok(entry?.file_name()));
        names.chain([Ok("override.conf".into())]).try_fold(false, |changed, name: io::Result<OsString>| {
            let name = name?;
            match symlink(of_unit.join(&name), of_twin.join(&name)) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(changed),
                linked => linked.map(|()| true),
            }
        })
    };
    let what = of_twin.display().to_string();
    let changed = link().with_context(|| format!("cannot link the drop-ins of {unit} into {what}"))?;
    Ok(Step { what, changed })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::app_setup::listen_args::two_ports;

    #[test]
    fn what_was_allowed_stays_and_is_written_once() {
        let both = with_line("# a note\n0.0.0.0:80 4001 4002", "0.0.0.0:80 5001 5002");
        assert_eq!(both, "# a note\n0.0.0.0:80 4001 4002\n0.0.0.0:80 5001 5002\n");
        assert_eq!(with_line(&both, "0.0.0.0:80 4001 4002"), both);
    }

    #[test]
    fn a_redirect_needs_two_distinct_unprivileged_ports() {
        assert_eq!(two_ports("4001, 4002"), Ok([4001, 4002]));
        for text in ["4001", "4001,4001", "22,4002", "4001,4002,4003", "4001,http", ""] {
            assert!(two_ports(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_firewall_gets_the_include_once_and_keeps_its_rules() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("nftables.conf");
        assert!(include_in_firewall(&path).unwrap().is_none());
        fs::write(&path, "flush ruleset").unwrap();
        assert_eq!([(); 2].map(|()| include_in_firewall(&path).unwrap().unwrap().changed), [true, false]);
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("flush ruleset\n") && text.matches("include").count() == 1, "{text}");
    }
}
