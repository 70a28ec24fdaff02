//! `relupd redirect APP`, which runs as root: has the kernel send an app's new connections to the port of one life.
//! Connections that exist keep their way, because the kernel tracks them.
//!
//! Address and ports come from a file that only root can write. All that the daemon can say is which life.

use relupd_core::ids::AppName;
use relupd_core::lives::Life;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const NFT: &str = "/usr/sbin/nft";

/// In place of a life: the app listens on the address itself, or has ended.
const NONE: &str = "none";

#[derive(Debug, thiserror::Error)]
pub enum RedirectError {
    #[error("{0} is not `ADDRESS PORT PORT`; `relupctl app setup --listen` writes it anew")]
    Permit(PathBuf),
    #[error("{0} names no life; restart relupd, which writes it anew")]
    Wish(PathBuf),
    #[error("cannot read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot run {NFT}; install the package nftables")]
    Run(#[source] io::Error),
    #[error("{NFT} refused the rules; its own output says why")]
    Refused,
}

/// What root has allowed with `relupctl app setup`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permit {
    pub(crate) address: SocketAddr,
    pub(crate) ports: [u16; 2],
}

impl Permit {
    pub(crate) fn of(app: &AppName) -> Result<Option<Self>, RedirectError> {
        let path = PathBuf::from(format!("/etc/relupd/apps/{app}.redirect"));
        read(&path)?.map(|text| Self::parse(&text).ok_or(RedirectError::Permit(path))).transpose()
    }

    fn parse(text: &str) -> Option<Self> {
        let line = text.lines().find(|line| !line.starts_with('#'))?;
        let [address, a, b] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(Self { address: address.parse().ok()?, ports: [a.parse().ok()?, b.parse().ok()?] })
    }
}

/// The daemon's wish: its file in the app's run directory, and its content.
pub(crate) fn wish(run: &Path, life: Option<Life>) -> (PathBuf, &'static str) {
    (run.join("redirect"), life.map_or(NONE, Life::word))
}

/// # Errors
/// If a file is damaged, or nftables fails. The rules stay as they were then.
pub fn run(app: &AppName, run_directory: &Path) -> Result<(), RedirectError> {
    let (path, _) = wish(&run_directory.join(app.as_str()), None);
    let life = match read(&path)?.as_deref() {
        // The host boots.
        None => Some(Life::A),
        Some(NONE) => None,
        // The text is never printed: the file may be a link to one of root's.
        Some(word) => Some(Life::of_word(word).ok_or(RedirectError::Wish(path))?),
    };
    load(&rules(app, Permit::of(app)?.zip(life)))
}

fn read(path: &Path) -> Result<Option<String>, RedirectError> {
    let mut text = String::new();
    match File::open(path).and_then(|file| file.take(1024).read_to_string(&mut text)) {
        Ok(_) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(RedirectError::Read { path: path.to_owned(), source }),
    }
}

/// PURE. One transaction, so there is no moment without a rule. It changes only the port: an app that listens on one
/// address of its host keeps that.
fn rules(app: &AppName, to: Option<(Permit, Life)>) -> String {
    let table = format!("table inet relupd-app-{app}");
    let emptied = format!("{table}\ndelete {table}\n");
    let Some((Permit { address, ports }, life)) = to else { return emptied };
    let destination = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => "meta nfproto ipv4 fib daddr type local".to_owned(),
        IpAddr::V6(ip) if ip.is_unspecified() => "fib daddr type local".to_owned(),
        IpAddr::V4(ip) => format!("ip daddr {ip}"),
        IpAddr::V6(ip) => format!("ip6 daddr {ip}"),
    };
    let rule = format!("{destination} tcp dport {} dnat to :{}", address.port(), life.of(&ports));
    // Clients on this host, such as a proxy, pass `output` instead of `prerouting`.
    let chain = |hook| format!("chain {hook} {{ type nat hook {hook} priority -100; {rule}; }}\n");
    format!("{emptied}{table} {{\n{}{}}}\n", chain("prerouting"), chain("output"))
}

fn load(rules: &str) -> Result<(), RedirectError> {
    let loading = || {
        let mut nft = Command::new(NFT).args(["--file", "-"]).stdin(Stdio::piped()).spawn()?;
        nft.stdin.take().map_or(Ok(()), |mut input| input.write_all(rules.as_bytes()))?;
        nft.wait()
    };
    loading().map_err(RedirectError::Run)?.success().then_some(()).ok_or(RedirectError::Refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_has_the_ports_that_root_wrote_down() {
        let (app, permit) = ("shop".parse().unwrap(), |text| Permit::parse(text).unwrap());
        let to_b = rules(&app, Some((permit("# a note\n0.0.0.0:80 4001 4002\n"), Life::B)));
        assert_eq!(
            to_b.matches("ipv4 fib daddr type local tcp dport 80 dnat to :4002;").count(),
            2,
            "{to_b}"
        );
        let to_a = rules(&app, Some((permit("[fd00::1]:443 4001 4002"), Life::A)));
        assert!(to_a.contains("ip6 daddr fd00::1 tcp dport 443 dnat to :4001;"), "{to_a}");
        assert_eq!(rules(&app, None), "table inet relupd-app-shop\ndelete table inet relupd-app-shop\n");
    }

    #[test]
    fn nothing_but_an_address_and_two_ports_is_a_permit() {
        for text in [
            "",
            "0.0.0.0:80 4001",
            "web:80 1 2",
            "0.0.0.0:80 4001 22;",
            "0.0.0.0:80 1 2 3",
            "0.0.0.0:80 1 70000",
        ] {
            assert_eq!(Permit::parse(text), None, "{text}");
        }
    }
}
