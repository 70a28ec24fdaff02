//! The roster: all that a VM needs to take part in its app's Erlang cluster. It lies below the release root, so that a boot
//! without the daemon has it. `vm/relupd_cluster.erl` follows its changes.

use super::ErlangDriver;
use super::vm::member;
use crate::driver::DriverError;
use crate::driver::checks::{check, failed};
use crate::driver::files::{AtPath as _, blocking, read_optional, replace_durably};
use crate::driver::{Check, CheckResult};
use backon::{ConstantBuilder, Retryable as _};
use relupd_core::lives::Life;
use relupd_core::state::app_cluster::Pass;
use relupd_release::terms::{Term, external};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppRoster {
    pub name: String,
    /// Where the VM listens.
    pub address: IpAddr,
    /// DER.
    pub authority: Vec<u8>,
    pub pass: Pass,
    /// With this node itself.
    pub peers: Vec<RosterEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterEntry {
    pub name: String,
    pub address: IpAddr,
    pub port: u16,
    /// How the serial numbers of its certificates end.
    pub seat: u64,
    /// Whether to keep dialling it.
    pub is_expected: bool,
}

impl AppRoster {
    /// The file's content.
    #[must_use]
    pub fn encode(&self, key: Vec<u8>, cookie: &str) -> Vec<u8> {
        let peer = |peer: &RosterEntry| {
            let facts = map([
                ("address", address_term(peer.address)),
                ("port", Term::Integer(peer.port.into())),
                ("seat", Term::Integer(peer.seat.into())),
                ("is_expected", Term::atom(&peer.is_expected.to_string())),
            ]);
            (Term::atom(&peer.name), facts)
        };
        external::encode(&map([
            ("name", Term::atom(&self.name)),
            ("address", address_term(self.address)),
            ("cookie", Term::atom(cookie)),
            ("authority", Term::Binary(self.authority.clone())),
            ("certificate", Term::Binary(self.pass.certificate.clone())),
            ("until", Term::Integer(self.pass.until.as_second().into())),
            ("key", Term::Binary(key)),
            ("peers", Term::Map(self.peers.iter().map(peer).collect())),
        ]))
    }
}

fn map<const N: usize>(members: [(&str, Term); N]) -> Term {
    Term::Map(members.into_iter().map(|(key, value)| (Term::atom(key), value)).collect())
}

fn address_term(address: IpAddr) -> Term {
    Term::Tuple(match address {
        IpAddr::V4(address) => address.octets().map(|part| Term::Integer(part.into())).into(),
        IpAddr::V6(address) => address.segments().map(|part| Term::Integer(part.into())).into(),
    })
}

fn address_of(term: &Term) -> Option<IpAddr> {
    let parts: Vec<u16> =
        term.as_tuple()?.iter().map(|part| part.as_u64()?.try_into().ok()).collect::<Option<_>>()?;
    let four = <[u16; 4]>::try_from(&parts[..]).map(|parts| IpAddr::from(parts.map(|part| part as u8)));
    four.or_else(|_| <[u16; 8]>::try_from(&parts[..]).map(IpAddr::from)).ok()
}

/// What the arguments of a VM need of its roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnSeat {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) port: u16,
}

impl OwnSeat {
    pub(super) fn read(path: &Path, life: Life) -> io::Result<Self> {
        let roster = external::decode(&std::fs::read(path)?).ok();
        let seat = roster.and_then(|roster| {
            let name = life.node_name(member(&roster, "name")?.as_atom()?);
            let Term::Map(peers) = member(&roster, "peers")? else { return None };
            let (_, own) = peers.iter().find(|(node, _)| node.as_atom() == Some(&name))?;
            let port = member(own, "port")?.as_u64()?.try_into().ok()?;
            Some(Self { name, address: address_of(member(&roster, "address")?)?, port })
        });
        seat.ok_or_else(|| io::Error::other("it is damaged; relupd writes it anew within a minute"))
    }
}

impl ErlangDriver {
    /// Fails if a VM with TLS could not start. The roster may be on its way to the disk just now.
    pub(in crate::driver) async fn check_roster(&self) -> Check {
        let path = self.layout.roster();
        let read = (|| async { OwnSeat::read(&path, Life::A) }).retry(ConstantBuilder::new()).await;
        let remedy = "the log of this node's daemon says why it cannot write the file";
        let result = read.map_or_else(
            |error| failed(format!("{}: {error}", path.display()), remedy),
            |_| CheckResult::Passed,
        );
        check("P21 the VM has its certificate", result)
    }

    /// Only relupd and the app's group can read it.
    pub async fn keep_roster(&self, content: Vec<u8>) -> Result<(), DriverError> {
        let (layout, placement) = (self.layout.clone(), self.whole_placement());
        let group = self.settings.user.as_ref().map(|user| user.gid);
        blocking("write the roster of the app's nodes", move || {
            let path = layout.roster();
            placement.make_directories(&layout)?;
            let inherited = layout.versions().metadata().at(&path)?.gid();
            let mode = if group == Some(inherited) { 0o640 } else { 0o600 };
            let is_guarded =
                path.metadata().is_ok_and(|found| (found.gid(), found.mode() & 0o777) == (inherited, mode));
            if is_guarded && read_optional(&path).at(&path)?.as_ref() == Some(&content) {
                return Ok(());
            }
            replace_durably(&path, &content, mode).at(&path)
        })
        .await
    }
}
