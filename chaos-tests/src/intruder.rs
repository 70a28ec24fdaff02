//! What someone can do with a voter's disk or backup, against a cluster that a test has set up.

use crate::ctl::Ctl;
use anyhow::Context as _;
use jiff::Timestamp;
use relupd_core::format::Format;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_net::identity::{
    Candidate, CertificateAuthority, IdentityDirectory, NodeIdentity, PeerIdentity, PrivateKey, Revocations,
    SealingSecret, Serial, certificate_digest, pem, random,
};
use relupd_net::transport::join::{JoinDetails, Seeds, join, rejoin};
use relupd_net::transport::{Binding, Credentials, Protocol, Transport};
use relupd_sys::clock::wall;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

/// The content of a backup, which is also what a voter's disk holds.
pub struct Loot {
    pub identity: NodeIdentity,
    pub state: ClusterState,
    authority: CertificateAuthority,
}

impl Loot {
    pub async fn take(voter: &Ctl) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("backup");
        voter.run(&["cluster", "backup", &file.to_string_lossy(), "--unencrypted"]).await?;
        let backup: serde_json::Value = serde_json::from_slice(&fs::read(file)?)?;
        let field = |name: &str| backup[name].as_str().context("incomplete backup");
        let identity =
            IdentityDirectory::open(&directory.path().join("state"))?.parse_member(field("identity")?)?;
        let state =
            ClusterState::decode(&data_encoding::BASE64.decode(field("state")?.as_bytes())?, Format::NEWEST)?;
        let sealed = &state.authority.sealed_keys[&identity.node];
        let certificate = pem::decode(&state.authority.certificate).context("no CA")?;
        let authority =
            CertificateAuthority::open(state.cluster, &certificate, &identity.sealing.open(sealed)?)?;
        Ok(Self { identity, state, authority })
    }

    /// The number of sealed keys in this state that the stolen sealing key opens.
    #[must_use]
    pub fn opens(&self, state: &ClusterState) -> u64 {
        let opened = state
            .sealed_for(self.identity.node)
            .filter_map(|sealed| self.identity.sealing.open_bytes(sealed).ok());
        (usize::from(opened.authority_key.is_some()) + opened.secrets.len() + opened.credentials.len()) as u64
    }

    /// A certificate for any node, with a new key.
    pub fn forge_node(&self, node: NodeId) -> anyhow::Result<NodeIdentity> {
        let candidate = candidate(node)?;
        let request = candidate.key.signing_request()?;
        let certificate = self.authority.sign_node(&request, node, Serial::from_random(random()), wall())?;
        Ok(candidate.admitted(self.state.cluster, certificate, self.identity.ca_certificates.clone())?)
    }

    /// Replaces the certificate in an identity directory with one that was issued at this time, and has the same name and
    /// serial number. With `is_forged` it also replaces the key.
    pub fn reissue(&self, directory: &Path, at: Timestamp, is_forged: bool) -> anyhow::Result<()> {
        let (key_file, file) = (directory.join("key.pem"), directory.join("certificate.pem"));
        let own = pem::decode(&fs::read_to_string(&file)?).context("no certificate")?;
        let (PeerIdentity::Operator { name, role, serial, .. }, _) = PeerIdentity::from_certificate(&own)?
        else {
            anyhow::bail!("not an operator");
        };
        if is_forged {
            fs::write(&key_file, PrivateKey::generate()?.to_pem())?;
        }
        let request = PrivateKey::from_pem(&fs::read_to_string(key_file)?)?.signing_request()?;
        Ok(fs::write(file, pem::encode(&self.authority.sign_operator(&request, &name, role, serial, at)?))?)
    }
}

fn candidate(node: NodeId) -> anyhow::Result<Candidate> {
    let (key, sealing) = (PrivateKey::generate()?, SealingSecret::from_bytes(random()));
    Ok(Candidate { node, name: "added".to_owned(), key, sealing })
}

fn binding_towards(node: SocketAddr) -> anyhow::Result<Binding> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(node)?;
    Ok(Binding { address: (socket.local_addr()?.ip(), 0).into(), interface: None })
}

/// Joins a node named `added`, which never runs a daemon.
pub async fn add_node(token: &str) -> anyhow::Result<NodeIdentity> {
    let token: relupd_net::identity::JoinToken = token.parse()?;
    let binding = binding_towards(token.seeds[0])?;
    let details = JoinDetails {
        address: (binding.address.ip(), 1).into(),
        labels: [].into(),
        software_version: String::new(),
        reads: Format::NEWEST,
    };
    let node = NodeId::from_parts(1, u128::from_be_bytes(random()));
    Ok(join(&token, &candidate(node)?, &details, &binding).await?.0)
}

/// How many of the state's other nodes accept this identity for raft, or give it a new certificate. The intruder trusts
/// the state's CA, so that only the cluster can refuse.
pub async fn nodes_let_in(identity: &NodeIdentity, state: &ClusterState) -> anyhow::Result<u64> {
    let newest = pem::decode(&state.authority.certificate).context("no CA")?;
    let identity = NodeIdentity { ca_certificates: vec![newest.clone()], ..identity.clone() };
    let credentials = Credentials::new(&identity, Revocations::default())?;
    let mut admitted = 0;
    for node in state.present_nodes().filter(|node| node.id != identity.node && node.name != "added") {
        let binding = binding_towards(node.address)?;
        let transport = Transport::bind(&binding, std::sync::Arc::clone(&credentials), &identity.sealing)?;
        let connected = transport.connect(node.id, node.address, Protocol::Raft).await.is_ok();
        transport.shutdown().await;
        let seeds = Seeds {
            cluster: state.cluster,
            ca_digests: vec![certificate_digest(&newest)],
            addresses: vec![node.address],
        };
        admitted += u64::from(connected || rejoin(&identity, &seeds, &binding).await.is_ok());
    }
    Ok(admitted)
}

/// How many of the state's nodes answer this operator, or renew the certificate.
pub async fn api_let_in(ctl: &Ctl, identity: &Path, state: &ClusterState) -> anyhow::Result<u64> {
    fs::write(identity.join("ca.pem"), &state.authority.certificate)?;
    let mut admitted = 0;
    for node in state.present_nodes().filter(|node| node.name != "added") {
        let (identity, address) = (identity.to_string_lossy(), node.address.to_string());
        let target = ["--identity", &identity, "--address", &address];
        let works =
            async |command: &[&str]| anyhow::Ok(ctl.try_run(&[&target, command].concat()).await?.code == 0);
        admitted += u64::from(works(&["status"]).await? || works(&["cluster", "rejoin"]).await?);
    }
    Ok(admitted)
}
