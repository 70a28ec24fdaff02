//! Stores a node's identity in one file that is replaced atomically and synced, so that the key, certificate and ids
//! always match. The directory is locked while it is in use.

use super::certificate::InvalidPeer;
use super::key::{KeyError, PrivateKey, SealingSecret};
use super::node::{Candidate, InvalidMembership, NextKeys, NodeIdentity};
use super::pem;
use data_encoding::HEXLOWER;
use relupd_core::ids::{ClusterId, NodeId};
use relupd_sys::durable;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

const FILE: &str = "identity.json";
const FORMAT: u32 = 1;

#[derive(Debug)]
pub enum Stored {
    /// The host has never joined a cluster.
    Empty,
    /// The host has started to join.
    Candidate(Candidate),
    /// The host is a node.
    Member(NodeIdentity),
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum DirectoryError {
    #[error("cannot {what} {path:?}")]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("state directory {0:?} is in use by another relupd")]
    #[diagnostic(help("stop it, or configure a separate directory"))]
    InUse(PathBuf),
    #[error("{path:?} has mode {mode:04o}, so other users can access it")]
    #[diagnostic(help("run `chmod {expected:04o} {path:?}`"))]
    Exposed { path: PathBuf, mode: u32, expected: u32 },
    #[error("{path:?} is corrupt ({what})")]
    #[diagnostic(help("restore the state directory from a backup, or empty it and join as a new node"))]
    Damaged { path: PathBuf, what: &'static str },
    #[error("no usable key in {path:?}")]
    #[diagnostic(forward(source))]
    Key {
        path: PathBuf,
        #[source]
        source: KeyError,
    },
    #[error("no usable certificate in {path:?}")]
    Certificate {
        path: PathBuf,
        #[source]
        source: InvalidPeer,
    },
    #[error("{path:?} has format {found}, but this relupd reads {FORMAT}")]
    #[diagnostic(help("reinstall the newer relupd"))]
    Newer { path: PathBuf, found: u32 },
    #[error("state directory {path:?} belongs to node {found:?}, but this is node {expected:?}")]
    #[diagnostic(help(
        "point `state_dir` to this node's own directory, or remove that node and empty the directory"
    ))]
    OtherNode { path: PathBuf, found: String, expected: String },
    #[error("state directory {path:?} belongs to cluster {found}, not to {expected}")]
    #[diagnostic(help("remove the node from its cluster, then empty the directory"))]
    OtherCluster { path: PathBuf, found: ClusterId, expected: ClusterId },
}

/// The part of the state directory that holds the identity. It stays locked until this is dropped.
#[derive(Debug)]
pub struct IdentityDirectory {
    path: PathBuf,
    _lock: File,
}

impl IdentityDirectory {
    /// Creates the directory if necessary, and locks it. Fails if it is in use or others can read it.
    pub fn open(path: &Path) -> Result<Self, DirectoryError> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(path).map_err(io_error("create", path))?;
        refuse_exposed(path, 0o700)?;
        let lock = File::open(path).map_err(io_error("open", path))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|errno| {
            if errno == rustix::io::Errno::WOULDBLOCK {
                DirectoryError::InUse(path.to_owned())
            } else {
                io_error("lock", path)(errno.into())
            }
        })?;
        // Version 0.1.0 left this file after a crash. It contains secrets.
        let _gone = fs::remove_file(path.join("identity.json.tmp"));
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Loads the identity. `name` is the host's current name.
    pub fn load(&self, name: &str) -> Result<Stored, DirectoryError> {
        let file = self.file();
        let text = durable::if_found(fs::read_to_string(&file)).map_err(io_error("read", &file))?;
        let Some(text) = text else { return Ok(Stored::Empty) };
        refuse_exposed(&file, 0o600)?;
        let mut content: Content =
            serde_json::from_str(&text).map_err(|_| self.damaged("it is not a valid identity file"))?;
        if content.format > FORMAT {
            return Err(DirectoryError::Newer { path: file, found: content.format });
        }
        // A renamed host remains the same node. The new name is written to the file because an older relupd, which may
        // be reinstalled, requires it to match the host's name.
        if content.name != name {
            name.clone_into(&mut content.name);
            self.write(&content)?;
        }
        self.parse(content)
    }

    /// The content of the file, for a backup. It contains secrets.
    pub fn text(&self) -> Result<String, DirectoryError> {
        let file = self.file();
        fs::read_to_string(&file).map_err(io_error("read", &file))
    }

    /// Parses a member's identity from a backup without storing it.
    pub fn parse_member(&self, text: &str) -> Result<NodeIdentity, DirectoryError> {
        let content =
            serde_json::from_str(text).map_err(|_| self.damaged("it is not a valid identity file"))?;
        match self.parse(content)? {
            Stored::Member(identity) => Ok(identity),
            Stored::Empty | Stored::Candidate(_) => {
                Err(self.damaged("it belongs to a host that is not a node yet"))
            }
        }
    }

    /// Stores the identity from a backup. Fails if this host is already a member.
    pub fn take_over(&self, identity: &NodeIdentity) -> Result<(), DirectoryError> {
        if let Stored::Member(_) = self.load(&identity.name)? {
            return Err(self.damaged("a backup must not replace a member"));
        }
        self.write(&Content::of(&identity.clone().into_candidate(), Some(identity)))
    }

    /// Stores a candidate. Fails if this host is already a member: leaving a cluster is a separate operation.
    pub fn store_candidate(&self, candidate: &Candidate) -> Result<(), DirectoryError> {
        if let Stored::Member(_) = self.load(&candidate.name)? {
            return Err(self.damaged("a candidate must not replace a member"));
        }
        self.write(&Content::of(candidate, None))
    }

    /// Stores a member. Fails if the directory belongs to another node or cluster.
    pub fn store(&self, identity: &NodeIdentity) -> Result<(), DirectoryError> {
        if let Stored::Member(present) = self.load(&identity.name)? {
            self.expect_cluster(&present, identity.cluster)?;
            if present.node != identity.node {
                let (found, expected) = (present.node.to_string(), identity.node.to_string());
                return Err(DirectoryError::OtherNode { path: self.path.clone(), found, expected });
            }
        }
        self.write(&Content::of(&identity.clone().into_candidate(), Some(identity)))
    }

    /// A host that is a member of another cluster has to leave that one first.
    pub fn expect_cluster(&self, present: &NodeIdentity, cluster: ClusterId) -> Result<(), DirectoryError> {
        if present.cluster == cluster {
            return Ok(());
        }
        Err(DirectoryError::OtherCluster {
            path: self.path.clone(),
            found: present.cluster,
            expected: cluster,
        })
    }

    fn file(&self) -> PathBuf {
        self.path.join(FILE)
    }

    fn damaged(&self, what: &'static str) -> DirectoryError {
        DirectoryError::Damaged { path: self.file(), what }
    }

    fn parse(&self, content: Content) -> Result<Stored, DirectoryError> {
        let parse_key = |text: &String| {
            PrivateKey::from_pem(text).map_err(|source| DirectoryError::Key { path: self.file(), source })
        };
        let parse_sealing = |text: &String| {
            let bytes = HEXLOWER.decode(text.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
            bytes
                .map(SealingSecret::from_bytes)
                .ok_or_else(|| self.damaged("its sealing secret is not 64 hex digits"))
        };
        let (key, sealing) = (parse_key(&content.private_key)?, parse_sealing(&content.sealing_secret)?);
        let candidate = Candidate { node: content.node, name: content.name, key, sealing };
        let Some(membership) = content.membership else { return Ok(Stored::Candidate(candidate)) };
        let certificate =
            pem::decode(&membership.certificate).ok_or_else(|| self.damaged("its certificate is not PEM"))?;
        let ca_certificates = membership
            .ca_certificates
            .iter()
            .map(|text| pem::decode(text))
            .collect::<Option<_>>()
            .ok_or_else(|| self.damaged("a CA certificate is not PEM"))?;
        let identity = candidate.admitted(membership.cluster, certificate, ca_certificates);
        let next = NextKeys {
            keys: membership.next_private_keys.iter().map(parse_key).collect::<Result<_, _>>()?,
            sealing: membership.next_sealing_secret.as_ref().map(parse_sealing).transpose()?,
        };
        let identity = identity.map(|identity| NodeIdentity { epoch: membership.epoch, next, ..identity });
        identity.map(Stored::Member).map_err(|error| match error {
            InvalidMembership::Certificate(source) => {
                DirectoryError::Certificate { path: self.file(), source }
            }
            InvalidMembership::OtherName { .. } => self.damaged("its certificate is for another node"),
            InvalidMembership::OtherKey => self.damaged("its certificate is for another key"),
            InvalidMembership::NoAuthority => self.damaged("it has no CA certificate"),
        })
    }

    fn write(&self, content: &Content) -> Result<(), DirectoryError> {
        let text = serde_json::to_vec_pretty(content).map_err(|_| self.damaged("it cannot be encoded"))?;
        durable::replace(&self.file(), &text, 0o600).map_err(io_error("write", &self.file()))
    }
}

/// The content of the file. It has no `Debug`, because it contains secrets.
#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    node: NodeId,
    name: String,
    private_key: String,
    sealing_secret: String,
    membership: Option<Membership>,
}

#[derive(Serialize, Deserialize)]
struct Membership {
    cluster: ClusterId,
    certificate: String,
    ca_certificates: Vec<String>,
    /// Earlier versions ignore this and the following.
    #[serde(default)]
    epoch: u64,
    #[serde(default)]
    next_private_keys: Vec<String>,
    #[serde(default)]
    next_sealing_secret: Option<String>,
}

impl Content {
    fn of(candidate: &Candidate, member: Option<&NodeIdentity>) -> Self {
        Self {
            format: FORMAT,
            node: candidate.node,
            name: candidate.name.clone(),
            private_key: candidate.key.to_pem(),
            sealing_secret: HEXLOWER.encode(&candidate.sealing.to_bytes()),
            membership: member.map(|member| Membership {
                cluster: member.cluster,
                certificate: pem::encode(&member.certificate),
                ca_certificates: member.ca_certificates.iter().map(|ca| pem::encode(ca)).collect(),
                epoch: member.epoch,
                next_private_keys: member.next.keys.iter().map(PrivateKey::to_pem).collect(),
                next_sealing_secret: member
                    .next
                    .sealing
                    .as_ref()
                    .map(|next| HEXLOWER.encode(&next.to_bytes())),
            }),
        }
    }
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    move |source| DirectoryError::Io { what, path, source }
}

fn refuse_exposed(path: &Path, expected: u32) -> Result<(), DirectoryError> {
    let mode = fs::metadata(path).map_err(io_error("read the mode of", path))?.permissions().mode() & 0o7777;
    if mode & 0o077 == 0 {
        Ok(())
    } else {
        Err(DirectoryError::Exposed { path: path.to_owned(), mode, expected })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::authority::CertificateAuthority;
    use crate::identity::certificate::Serial;
    use jiff::Timestamp;
    use relupd_core::ids::{ClusterId, NodeId};

    fn candidate(number: u128, name: &str) -> Candidate {
        Candidate {
            node: NodeId::from_parts(5, number),
            name: name.into(),
            key: PrivateKey::generate().unwrap(),
            sealing: SealingSecret::from_bytes([9; 32]),
        }
    }

    fn admit(candidate: Candidate, cluster: u128) -> NodeIdentity {
        let (cluster, now) =
            (ClusterId::from_parts(1, cluster), Timestamp::from_second(1_800_000_000).unwrap());
        let ca = CertificateAuthority::create(cluster, Serial::from_random([1; 16]), now).unwrap();
        let request = candidate.key.signing_request().unwrap();
        let certificate = ca.sign_node(&request, candidate.node, Serial::from_random([2; 16]), now).unwrap();
        candidate.admitted(cluster, certificate, vec![ca.certificate().clone()]).unwrap()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn stores_a_candidate_and_then_the_member_it_became() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("state");
        let directory = IdentityDirectory::open(&path).unwrap();
        assert!(matches!(directory.load("a").unwrap(), Stored::Empty));

        let candidate = candidate(1, "a");
        directory.store_candidate(&candidate).unwrap();
        let Stored::Candidate(read) = directory.load("a").unwrap() else { panic!("a candidate was stored") };
        assert_eq!(read.node, candidate.node);
        assert_eq!(read.key.public_key(), candidate.key.public_key());

        let member = admit(read, 1);
        directory.store(&member).unwrap();
        drop(directory);
        let directory = IdentityDirectory::open(&path).unwrap();
        let Stored::Member(read) = directory.load("a").unwrap() else { panic!("a member was stored") };
        assert_eq!(read.certificate, member.certificate);
        assert_eq!(read.ca_certificates, member.ca_certificates);
        assert_eq!(read.sealing.to_bytes(), [9; 32]);
        assert_eq!((mode(&path), mode(&path.join(FILE))), (0o700, 0o600));
        assert!(directory.store_candidate(&candidate).is_err(), "a candidate does not replace a member");
    }

    #[test]
    fn refuses_the_directory_of_another_node_or_cluster() {
        let root = tempfile::tempdir().unwrap();
        let directory = IdentityDirectory::open(&root.path().join("state")).unwrap();
        let member = admit(candidate(1, "a"), 1);
        directory.store(&member).unwrap();

        let Stored::Member(renamed) = directory.load("b").unwrap() else {
            panic!("a host may change its name")
        };
        assert_eq!((renamed.name.as_str(), renamed.node), ("b", member.node));

        let error = directory.store(&admit(candidate(2, "a"), 1)).unwrap_err();
        assert!(matches!(error, DirectoryError::OtherNode { .. }), "{error}");
        let error = directory.store(&admit(candidate(1, "a"), 2)).unwrap_err();
        assert!(matches!(error, DirectoryError::OtherCluster { .. }), "{error}");

        let Stored::Member(read) = directory.load("a").unwrap() else { panic!("the member is still there") };
        assert_eq!(read.certificate, member.certificate);
    }

    #[test]
    fn refuses_a_directory_in_use_and_one_that_others_can_read() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("state");
        let directory = IdentityDirectory::open(&path).unwrap();
        assert!(matches!(IdentityDirectory::open(&path).unwrap_err(), DirectoryError::InUse(_)));
        drop(directory);

        fs::set_permissions(&path, fs::Permissions::from_mode(0o750)).unwrap();
        let error = IdentityDirectory::open(&path).unwrap_err();
        assert!(relupd_core::chain(&error).contains("chmod 0700"), "{error}");
    }

    #[test]
    fn refuses_a_damaged_file_without_showing_its_secrets() {
        let root = tempfile::tempdir().unwrap();
        let directory = IdentityDirectory::open(&root.path().join("state")).unwrap();
        directory.store(&admit(candidate(1, "a"), 1)).unwrap();
        let mut content: serde_json::Value =
            serde_json::from_str(&fs::read_to_string(directory.file()).unwrap()).unwrap();

        content["private_key"] = PrivateKey::generate().unwrap().to_pem().into();
        fs::write(directory.file(), content.to_string()).unwrap();
        let error = directory.load("a").unwrap_err();
        assert!(relupd_core::chain(&error).contains("another key"), "{error}");

        content["private_key"] = "hunter2".into();
        fs::write(directory.file(), content.to_string()).unwrap();
        let error = directory.load("a").unwrap_err();
        assert!(matches!(error, DirectoryError::Key { .. }));
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");

        fs::write(directory.file(), "{\"format\": 1, ").unwrap();
        assert!(matches!(directory.load("a").unwrap_err(), DirectoryError::Damaged { .. }));
    }
}
