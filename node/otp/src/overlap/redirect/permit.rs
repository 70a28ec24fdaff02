//! The redirects that root has allowed for an app.

use relupd_core::ids::AppName;
use relupd_core::spec::Listening;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub(crate) const NFT: &str = "/usr/sbin/nft";

/// The rules of every app. `/etc/nftables.conf` includes them, so a reload that flushes the ruleset puts them back in the
/// same transaction, and tracked connections keep their translation.
pub(crate) const KEPT: &str = "/run/relupd-redirect";

#[derive(Debug, thiserror::Error)]
pub enum RedirectError {
    #[error("a line of {0} is not `ADDRESS PORT PORT`; correct or remove it")]
    Permit(PathBuf),
    #[error(
        "relupd asks for a redirect that root has not allowed; run `relupctl app setup {0}` with `--listen` and `--redirect-to` as in its spec"
    )]
    Wish(AppName),
    #[error("cannot read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot write to {KEPT}")]
    Keep(#[source] io::Error),
    #[error("cannot run {NFT}; install the package nftables")]
    Run(#[source] io::Error),
    #[error("{NFT} refused the rules; its own output says why")]
    Refused,
}

/// A line of root's file, which `relupctl app setup` has written. Earlier ones stay, because a revert may need them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permit {
    pub address: SocketAddr,
    pub(crate) ports: [u16; 2],
}

impl Permit {
    pub(crate) fn all(app: &AppName) -> Result<Vec<Self>, RedirectError> {
        let path = PathBuf::from(format!("/etc/relupd/apps/{app}.redirect"));
        let text = read(&path)?.unwrap_or_default();
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(Self::parse).collect::<Option<_>>().ok_or(RedirectError::Permit(path))
    }

    pub(crate) fn parse(line: &str) -> Option<Self> {
        let [address, a, b] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(Self { address: address.parse().ok()?, ports: [a.parse().ok()?, b.parse().ok()?] })
    }
}

impl From<&Listening> for Permit {
    fn from(listening: &Listening) -> Self {
        Self { address: listening.address, ports: listening.ports }
    }
}

pub(crate) fn kept_file(app: &AppName, extension: &str) -> PathBuf {
    Path::new(KEPT).join(format!("{app}.{extension}"))
}

pub(crate) fn read(path: &Path) -> Result<Option<String>, RedirectError> {
    let mut text = String::new();
    match File::open(path).and_then(|file| file.take(64 * 1024).read_to_string(&mut text)) {
        Ok(_) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(RedirectError::Read { path: path.to_owned(), source }),
    }
}
