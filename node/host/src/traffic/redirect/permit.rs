//! The redirects that root has allowed for an app.

use relupd_core::ids::AppName;
use relupd_core::spec::Listening;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub(crate) const NFT: &str = "/usr/sbin/nft";

/// Holds every app's rules. `/etc/nftables.conf` includes them, so a reload that flushes the ruleset restores them in
/// the same transaction, and tracked connections keep their translation.
pub(crate) const KEPT: &str = "/run/relupd-redirect";

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum RedirectError {
    #[error("invalid line in {0}: each line must be `ADDRESS PORT PORT`")]
    Permit(PathBuf),
    #[error("root has not allowed the requested redirect")]
    #[diagnostic(help("run `relupctl app setup {0}` with `--listen` and `--redirect-to` matching the spec"))]
    NotPermitted(AppName),
    #[error("cannot read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot write to {KEPT}")]
    Keep(#[source] io::Error),
    #[error("cannot run {NFT}")]
    #[diagnostic(help("install the nftables package"))]
    Run(#[source] io::Error),
    #[error("{NFT} rejected the rules")]
    #[diagnostic(help("see its output for the reason"))]
    Refused,
}

/// One line of the root-owned file that `relupctl app setup` writes. Older lines are kept for rollbacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permit {
    pub address: SocketAddr,
    pub ports: [u16; 2],
}

impl Permit {
    pub fn all(app: &AppName) -> Result<Vec<Self>, RedirectError> {
        let path = PathBuf::from(format!("/etc/relupd/apps/{app}.redirect"));
        let text = read(&path)?.unwrap_or_default();
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(Self::parse).collect::<Option<_>>().ok_or(RedirectError::Permit(path))
    }

    pub fn parse(line: &str) -> Option<Self> {
        let [address, a, b] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(Self { address: address.parse().ok()?, ports: [a.parse().ok()?, b.parse().ok()?] })
    }
}

impl From<&Listening> for Permit {
    fn from(listening: &Listening) -> Self {
        Self { address: listening.address, ports: listening.ports }
    }
}

pub(crate) fn redirect_state_file(app: &AppName, extension: &str) -> PathBuf {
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
