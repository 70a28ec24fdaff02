//! The peer list: everything a VM needs to join its app's Erlang cluster. It is stored under the release root, so that
//! the VM can boot without the daemon. `vm/relupd_cluster.erl` watches it for changes.

use super::release_root::ReleaseRoot;
use crate::error::Result;
use crate::vm::inspection::{boolean, map};
use relupd_core::slots::Slot;
use relupd_core::state::app::cluster::AppCredentials;
use relupd_host::files::{AtPath as _, blocking, read_optional};
use relupd_release::terms::{Term, external};
use relupd_sys::durable;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppPeerList {
    pub name: String,
    /// Where the VM listens.
    pub address: IpAddr,
    /// The CA certificate, in DER.
    pub authority: Vec<u8>,
    /// Also trusted while the CA is being replaced.
    pub other_authorities: Vec<Vec<u8>>,
    /// The replaced CA was compromised.
    pub expects_forgeries: bool,
    pub credentials: AppCredentials,
    /// Includes this node.
    pub peers: Vec<PeerListEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerListEntry {
    pub name: String,
    pub address: IpAddr,
    pub port: u16,
    /// The suffix of its certificates' serial numbers.
    pub identity: u64,
    /// Whether to keep trying to connect to it.
    pub is_expected: bool,
}

impl AppPeerList {
    #[must_use]
    pub fn encode(&self, key: Vec<u8>, cookie: &str) -> Vec<u8> {
        let peer = |peer: &PeerListEntry| {
            let facts = map([
                ("address", address_term(peer.address)),
                ("port", Term::Integer(peer.port.into())),
                ("seat", Term::Integer(peer.identity.into())),
                ("is_expected", boolean(peer.is_expected)),
            ]);
            (Term::atom(&peer.name), facts)
        };
        external::encode(&map([
            ("name", Term::atom(&self.name)),
            ("address", address_term(self.address)),
            ("cookie", Term::atom(cookie)),
            ("authority", Term::Binary(self.authority.clone())),
            (
                "other_authorities",
                Term::List(self.other_authorities.iter().cloned().map(Term::Binary).collect()),
            ),
            ("expects_forgeries", boolean(self.expects_forgeries)),
            ("certificate", Term::Binary(self.credentials.certificate.clone())),
            ("until", Term::Integer(self.credentials.until.as_second().into())),
            ("key", Term::Binary(key)),
            ("peers", Term::Map(self.peers.iter().map(peer).collect())),
        ]))
    }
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

/// The parts of the peer list that a VM's arguments need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnAppIdentity {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
}

impl OwnAppIdentity {
    pub(crate) fn read(path: &Path, slot: Slot) -> io::Result<Self> {
        let peer_list = external::decode(&std::fs::read(path)?).ok();
        let identity = peer_list.and_then(|peer_list| {
            let name = slot.node_name(peer_list.get("name")?.as_atom()?);
            let Term::Map(peers) = peer_list.get("peers")? else { return None };
            let (_, own) = peers.iter().find(|(node, _)| node.as_atom() == Some(&name))?;
            let port = own.get("port")?.as_u64()?.try_into().ok()?;
            Some(Self { name, address: address_of(peer_list.get("address")?)?, port })
        });
        identity.ok_or_else(|| io::Error::other("corrupt file; relupd rewrites it within a minute"))
    }
}

impl ReleaseRoot {
    pub fn has_peer_list(&self, content: &[u8]) -> bool {
        std::fs::read(self.layout.peer_list()).is_ok_and(|found| found == content)
    }

    /// Writes the peer list so that only relupd and the app's group can read it.
    pub async fn keep_peer_list(&self, content: Vec<u8>) -> Result<()> {
        let (layout, placement) = (self.layout.clone(), self.placement());
        let group = self.settings.user.as_ref().map(|user| user.gid);
        blocking("write the app's peer list", move || {
            let path = layout.peer_list();
            placement.make_directories(&layout)?;
            let inherited = layout.versions().metadata().at(&path)?.gid();
            let mode = if group == Some(inherited) { 0o640 } else { 0o600 };
            let is_guarded =
                path.metadata().is_ok_and(|found| (found.gid(), found.mode() & 0o777) == (inherited, mode));
            if is_guarded && read_optional(&path).at(&path)?.as_ref() == Some(&content) {
                return Ok(());
            }
            durable::replace(&path, &content, mode).at(&path)
        })
        .await
    }
}
