//! Fetches releases from peers into this node's store. Files that are already stored are skipped, so an interrupted
//! fetch resumes where it stopped.

use super::Store;
use super::files::Writer;
use super::key::{StoreError, StoreKey, WrongContent};
use super::protocol::{self, ReplyStream, StorePeers};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use relupd_core::chain;
use relupd_core::ids::{Digest, NodeId};
use relupd_net::peers::PeerError;
use relupd_proto::peer::v1::store_reply::Outcome;
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// The number of concurrent transfers: enough to overlap one file's fsync with the transfer of others.
const CONCURRENCY: usize = 8;
const CHUNK: usize = 64 * 1024;
/// The maximum manifest size in bytes. At about 150 bytes per file, this allows hundreds of thousands of files.
const MANIFEST_LIMIT: u64 = 64 * 1024 * 1024;
/// A peer that sends nothing for this long is skipped for the rest of the fetch.
const STALL: Duration = Duration::from_secs(10);

/// Fetches all files of a release from `peers`, which are tried in order for the manifest. The files are spread across
/// all peers. After an error, the files fetched so far are kept.
pub async fn fetch(
    store: &Store,
    dialer: &dyn StorePeers,
    peers: &[NodeId],
    manifest: Digest,
) -> Result<Manifest, FetchError> {
    fetch_some(store, dialer, peers, manifest, |_| true).await
}

/// Fetches only the files that `wanted` selects.
pub async fn fetch_some(
    store: &Store,
    dialer: &dyn StorePeers,
    peers: &[NodeId],
    manifest: Digest,
    wanted: impl Fn(&ManifestEntry) -> bool,
) -> Result<Manifest, FetchError> {
    let fetch = Fetch { store, dialer, peers, manifest, skipped: Mutex::default() };
    let manifest = fetch.manifest().await?;
    let sizes = manifest.contents();
    let digest = |entry: &ManifestEntry| match entry.kind {
        EntryKind::File { digest, .. } => Some(digest),
        EntryKind::Symlink { .. } | EntryKind::Directory => None,
    };
    let wanted = manifest.entries().iter().filter(|entry| wanted(entry)).filter_map(digest).collect();
    let missing = store.missing(wanted).await?;
    stream::iter(missing.into_iter().enumerate())
        .map(|(index, blob)| fetch.try_peers(StoreKey::Blob(blob), sizes[&blob]..=sizes[&blob], index))
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>()
        .await?;
    Ok(manifest)
}

/// Fetches a single file that is not part of a release. Peers are tried in order.
pub async fn fetch_file(
    store: &Store,
    dialer: &dyn StorePeers,
    peers: &[NodeId],
    file: Digest,
    size: u64,
) -> Result<(), FetchError> {
    if store.has(file).await? {
        return Ok(());
    }
    let fetch = Fetch { store, dialer, peers, manifest: file, skipped: Mutex::default() };
    fetch.try_peers(StoreKey::Blob(file), size..=size, 0).await
}

struct Fetch<'a> {
    store: &'a Store,
    dialer: &'a dyn StorePeers,
    peers: &'a [NodeId],
    manifest: Digest,
    /// Peers whose failure would recur with the next file, such as a timeout.
    skipped: Mutex<BTreeMap<NodeId, PeerFailure>>,
}

enum RequestFailure {
    Peer(PeerFailure),
    Store(StoreError),
}

impl From<StoreError> for RequestFailure {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Mismatch { found, wanted: _ } => Self::Peer(PeerFailure::Corrupt(found)),
            error @ (StoreError::NoSpace { .. }
            | StoreError::Missing(_)
            | StoreError::Corrupted { .. }
            | StoreError::InvalidManifest { .. }
            | StoreError::Io { .. }) => Self::Store(error),
        }
    }
}

impl Fetch<'_> {
    async fn manifest(&self) -> Result<Manifest, FetchError> {
        match self.store.manifest(self.manifest).await {
            Ok(manifest) => return Ok(manifest),
            Err(StoreError::Missing(_) | StoreError::Corrupted { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        self.try_peers(StoreKey::Manifest(self.manifest), 0..=MANIFEST_LIMIT, 0).await?;
        Ok(self.store.manifest(self.manifest).await?)
    }

    /// Tries the peers in turn, starting at index `first` to spread the load.
    async fn try_peers(
        &self,
        wanted: StoreKey,
        size: RangeInclusive<u64>,
        first: usize,
    ) -> Result<(), FetchError> {
        let mut asked = Vec::new();
        for offset in 0..self.peers.len() {
            let peer = self.peers[(first + offset) % self.peers.len()];
            if let Some(failure) = self.skipped.lock().await.get(&peer) {
                asked.push((peer, failure.clone()));
                continue;
            }
            match self.try_peer(peer, wanted, &size).await {
                Ok(()) => return Ok(()),
                Err(RequestFailure::Store(error)) => return Err(error.into()),
                Err(RequestFailure::Peer(failure)) => {
                    tracing::debug!(%peer, %wanted, %failure, "cannot fetch a file from a peer");
                    if failure != PeerFailure::NotFound {
                        self.skipped.lock().await.insert(peer, failure.clone());
                    }
                    asked.push((peer, failure));
                }
            }
        }
        Err(FetchError::Unavailable { wanted, manifest: self.manifest, asked })
    }

    async fn try_peer(
        &self,
        peer: NodeId,
        wanted: StoreKey,
        size: &RangeInclusive<u64>,
    ) -> Result<(), RequestFailure> {
        let (mut request, mut reply) = in_time(self.dialer.open(peer)).await?.map_err(unreachable)?;
        in_time(protocol::write_request(&mut request, wanted)).await?.map_err(broken)?;
        match in_time(protocol::read_reply(&mut reply)).await?.map_err(broken)? {
            Outcome::Absent(_) => Err(RequestFailure::Peer(PeerFailure::NotFound)),
            // Otherwise a peer could cause a false out-of-space error on this node.
            Outcome::Found(found) if !size.contains(&found.size) => {
                Err(RequestFailure::Peer(PeerFailure::Corrupt(WrongContent::MoreThan {
                    announced: *size.end(),
                })))
            }
            Outcome::Found(found) => {
                let writer = self.store.writer_of(wanted, found.size).await?;
                receive(reply, writer).await
            }
        }
    }
}

async fn receive(mut reply: ReplyStream, mut writer: Writer) -> Result<(), RequestFailure> {
    loop {
        let chunk = next_chunk(&mut reply).await?;
        if chunk.is_empty() {
            return Ok(writer.finish().await?);
        }
        writer.write(chunk).await?;
    }
}

/// Reads a full chunk, to avoid one disk write per packet. Returns an empty chunk at the end.
async fn next_chunk(reply: &mut ReplyStream) -> Result<Bytes, RequestFailure> {
    let mut chunk = BytesMut::with_capacity(CHUNK);
    while chunk.len() < CHUNK {
        if in_time(reply.read_buf(&mut chunk)).await?.map_err(broken)? == 0 {
            break;
        }
    }
    Ok(chunk.freeze())
}

async fn in_time<T>(work: impl Future<Output = T>) -> Result<T, RequestFailure> {
    timeout(STALL, work).await.map_err(|_| RequestFailure::Peer(PeerFailure::Stalled(STALL)))
}

fn unreachable(error: PeerError) -> RequestFailure {
    RequestFailure::Peer(PeerFailure::Unreachable(chain(&error)))
}

fn broken(error: io::Error) -> RequestFailure {
    RequestFailure::Peer(PeerFailure::Broken(error.to_string()))
}

/// A release could not be fetched. This does not mean that the release is bad: retry later.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum FetchError {
    #[error("no peer provided {wanted} of release manifest {}: {}", manifest.short(), attempts(asked))]
    #[diagnostic(help("{}", if asked.is_empty() { "start a node that has the release, or push it again" } else { "" }))]
    Unavailable { wanted: StoreKey, manifest: Digest, asked: Vec<(NodeId, PeerFailure)> },
    #[error("cannot store the fetched release")]
    #[diagnostic(forward(0))]
    Store(#[from] StoreError),
}

/// Why cannot fetch a file from a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub enum PeerFailure {
    #[error("unreachable: {0}")]
    Unreachable(String),
    #[error("does not have it")]
    NotFound,
    #[error("sent {0}")]
    Corrupt(WrongContent),
    #[error("sent nothing for {0:?}")]
    Stalled(Duration),
    #[error("transfer failed: {0}")]
    Broken(String),
}

fn attempts(asked: &[(NodeId, PeerFailure)]) -> String {
    let failures = Vec::from_iter(asked.iter().map(|(peer, failure)| format!("{peer} ({failure})")));
    if failures.is_empty() { "no peers available".to_owned() } else { failures.join(", ") }
}
