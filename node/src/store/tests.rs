//! Tests the store on a real disk, and fetching from misbehaving peers over in-memory streams.

use super::fetch::{FetchError, fetch, fetch_some};
use super::server::StoreServer;
use super::*;
use async_trait::async_trait;
use relupd_core::ids::NodeId;
use relupd_net::peers::PeerError;
use relupd_release::manifest::{EntryKind, LinkTarget, Manifest, ManifestEntry, Mode};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWriteExt as _};

async fn store() -> (Store, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(folder.path().join("store")).await.unwrap();
    (store, folder)
}

fn blob(text: &str) -> (Digest, Bytes) {
    (Digest::of(text.as_bytes()), Bytes::copy_from_slice(text.as_bytes()))
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files.extend(files_below(&path)) } else { files.push(path) }
    }
    files
}

fn corrupt(store: &Store, wanted: StoreKey) {
    let path = store.files.path(wanted);
    let mut content = fs::read(&path).unwrap();
    content[0] ^= 1;
    fs::write(path, content).unwrap();
}

#[tokio::test]
async fn a_stored_blob_survives_a_restart() {
    let (store, folder) = store().await;
    let (digest, content) = blob("a beam file");
    assert!(!store.has(digest).await.unwrap());
    store.put(digest, content.clone()).await.unwrap();
    store.put(digest, content.clone()).await.unwrap();
    let again = Store::open(folder.path().join("store")).await.unwrap();
    assert_eq!(again.read(digest).await.unwrap(), content);
    assert_eq!(
        again.missing(vec![digest, Digest::of(b"x"), Digest::of(b"x")]).await.unwrap(),
        [Digest::of(b"x")]
    );
}

#[tokio::test]
async fn mismatched_content_is_refused_and_leaves_nothing() {
    let (store, folder) = store().await;
    let (digest, content) = blob("the announced content");
    let other = store.put(digest, Bytes::from_static(b"some other content!!!")).await.unwrap_err();
    assert!(matches!(other, StoreError::Mismatch { found: WrongContent::Digest(_), .. }), "{other}");
    let mut writer = store.writer(digest, 3).await.unwrap();
    let longer = writer.write(content.clone()).await.unwrap_err();
    assert!(
        matches!(longer, StoreError::Mismatch { found: WrongContent::MoreThan { announced: 3 }, .. }),
        "{longer}"
    );
    drop(writer);
    let mut writer = store.writer(digest, 1000).await.unwrap();
    writer.write(content).await.unwrap();
    let shorter = writer.finish().await.unwrap_err();
    assert!(
        matches!(shorter, StoreError::Mismatch { found: WrongContent::Only { bytes: 21, .. }, .. }),
        "{shorter}"
    );
    assert_eq!(files_below(folder.path()), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn an_interrupted_put_leaves_nothing() {
    let (store, folder) = store().await;
    let (digest, content) = blob("half of it");
    let mut writer = store.writer(digest, 100).await.unwrap();
    writer.write(content).await.unwrap();
    assert_eq!(files_below(folder.path()).len(), 1);
    drop(writer);
    assert_eq!(files_below(folder.path()), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn leftovers_of_a_killed_daemon_are_removed_at_the_next_start() {
    let (store, folder) = store().await;
    let mut writer = store.writer(Digest::of(b"x"), 100).await.unwrap();
    writer.write(Bytes::from_static(b"half")).await.unwrap();
    std::mem::forget(writer);
    let again = Store::open(folder.path().join("store")).await.unwrap();
    assert_eq!(files_below(folder.path()), Vec::<PathBuf>::new());
    assert!(!again.has(Digest::of(b"x")).await.unwrap());
}

#[tokio::test]
async fn concurrent_writers_of_one_digest_do_not_interfere() {
    let (store, folder) = store().await;
    let (digest, content) = blob(&"twice ".repeat(1000));
    let puts = (0..8).map(|_| store.put(digest, content.clone()));
    for put in futures::future::join_all(puts).await {
        put.unwrap();
    }
    assert_eq!(store.read(digest).await.unwrap(), content);
    assert_eq!(files_below(folder.path()).len(), 1);
}

#[tokio::test]
async fn a_full_disk_is_reported_with_path_and_bytes_and_leaves_nothing() {
    let (store, folder) = store().await;
    let error = store.writer(Digest::of(b"x"), u64::MAX / 2).await.err().unwrap();
    assert!(matches!(&error, StoreError::NoSpace { needed, .. } if *needed == u64::MAX / 2), "{error}");
    assert!(error.to_string().contains(folder.path().to_str().unwrap()), "{error}");
    assert_eq!(files_below(folder.path()), Vec::<PathBuf>::new());
    // A disk that fills up during a write gives the same error.
    let full = StoreError::io("write", folder.path(), 7)(std::io::ErrorKind::StorageFull.into());
    assert!(matches!(full, StoreError::NoSpace { needed: 7, .. }));
}

#[tokio::test]
async fn a_corrupt_blob_is_never_used_and_is_missing_afterwards() {
    let (store, _folder) = store().await;
    let (digest, content) = blob("rots");
    store.put(digest, content).await.unwrap();
    corrupt(&store, StoreKey::Blob(digest));
    assert!(matches!(store.read(digest).await, Err(StoreError::Corrupted { .. })));
    assert!(matches!(store.read(digest).await, Err(StoreError::Missing(_))));
}

/// A release with these files.
fn release(files: &[(&str, u32, &str)]) -> Manifest {
    let file = |(path, mode, content): &(&str, u32, &str)| {
        let (size, digest) = (u64::try_from(content.len()).unwrap(), Digest::of(content.as_bytes()));
        ManifestEntry {
            path: path.parse().unwrap(),
            kind: EntryKind::File { mode: Mode::from_bits(*mode), size, digest },
        }
    };
    let link = LinkTarget::new(&"bin/start".parse().unwrap(), "shop").unwrap();
    let others = [
        ManifestEntry { path: "bin/start".parse().unwrap(), kind: EntryKind::Symlink { target: link } },
        ManifestEntry { path: "log/old".parse().unwrap(), kind: EntryKind::Directory },
    ];
    let entries = files.iter().map(file).chain(others).collect();
    Manifest::new("shop".parse().unwrap(), "0.2.0".parse().unwrap(), entries).unwrap()
}

const FILES: [(&str, u32, &str); 4] = [
    ("bin/shop", 0o755, "#!/bin/sh"),
    ("lib/shop-0.2.0/ebin/shop.beam", 0o644, "FOR1"),
    ("lib/shop-0.2.0/ebin/copy.beam", 0o644, "FOR1"),
    ("releases/0.2.0/shop.rel", 0o600, "{release, ...}."),
];

async fn push(store: &Store) -> Manifest {
    let manifest = release(&FILES);
    for (_, _, content) in FILES {
        let (digest, content) = blob(content);
        store.put(digest, content).await.unwrap();
    }
    store.put_manifest(manifest.to_bytes().into()).await.unwrap()
}

#[tokio::test]
async fn missing_blobs_of_a_manifest_are_listed() {
    let (store, _folder) = store().await;
    let manifest = store.put_manifest(release(&FILES).to_bytes().into()).await.unwrap();
    assert_eq!(store.manifest(manifest.digest()).await.unwrap(), manifest);
    assert_eq!(store.missing_of(&manifest).await.unwrap().len(), 3);
    assert!(!store.is_complete(&manifest).await.unwrap());
    push(&store).await;
    assert!(store.is_complete(&manifest).await.unwrap());
    let invalid = store.put_manifest(Bytes::from_static(b"relupd manifest 1\n")).await.unwrap_err();
    assert!(matches!(invalid, StoreError::InvalidManifest { .. }), "{invalid}");
}

#[tokio::test]
async fn a_tree_is_laid_out_with_its_modes_links_and_empty_directories() {
    let (store, folder) = store().await;
    let manifest = Arc::new(push(&store).await);
    let tree = folder.path().join("staging/shop");
    for _again in 0..2 {
        store.materialize(Arc::clone(&manifest), tree.clone()).await.unwrap();
        for (path, mode, content) in FILES {
            assert_eq!(fs::read_to_string(tree.join(path)).unwrap(), content);
            assert_eq!(fs::metadata(tree.join(path)).unwrap().permissions().mode() & 0o7777, mode, "{path}");
        }
        assert_eq!(fs::read_link(tree.join("bin/start")).unwrap(), Path::new("shop"));
        assert!(tree.join("log/old").is_dir());
        fs::write(tree.join("left over"), "").unwrap();
    }
    store.materialize(manifest, tree.clone()).await.unwrap();
    assert!(!tree.join("left over").exists());
}

#[tokio::test]
async fn a_tree_shares_only_intact_code_with_one_that_the_app_can_write_to() {
    use std::os::unix::fs::MetadataExt as _;
    let (store, folder) = store().await;
    let manifest = Arc::new(push(&store).await);
    let first = folder.path().join("first");
    store.materialize(Arc::clone(&manifest), first.clone()).await.unwrap();
    let linked_in = async |name: &str| {
        let tree = folder.path().join(name);
        let shared = super::SharedFiles::of(&first, &manifest, false);
        store.materialize_sharing(Arc::clone(&manifest), tree.clone(), shared).await.unwrap();
        assert_eq!(relupd_release::verify::verify_tree(&tree, manifest.entries()).unwrap(), []);
        let paths = FILES.into_iter().map(|(path, ..)| path);
        Vec::from_iter(paths.filter(|path| fs::metadata(tree.join(path)).unwrap().nlink() > 1))
    };
    let linked = linked_in("second").await;
    assert!(!linked.is_empty() && linked.iter().all(|path| path.ends_with(".beam")), "{linked:?}");
    for path in linked {
        fs::write(first.join(path), "FOR2").unwrap();
    }
    assert_eq!(linked_in("third").await, [""; 0]);
}

#[tokio::test]
async fn a_tree_that_the_app_can_write_to_shares_static_assets_only_with_a_release_before_the_installed_one()
{
    use std::os::unix::fs::MetadataExt as _;
    let files = [
        ("lib/shop-0.2.0/priv/static/images/logo.png", 0o644, "logo"),
        ("lib/shop-0.2.0/priv/shop.sqlite", 0o644, "rows"),
        ("lib/shop-0.2.0/priv/sites/priv/static/index.html", 0o644, "page"),
        ("releases/0.2.0/shop.rel", 0o644, "{release, ...}."),
    ];
    let (store, folder) = store().await;
    for (_, _, content) in files {
        let (digest, content) = blob(content);
        store.put(digest, content).await.unwrap();
    }
    let manifest = Arc::new(release(&files));
    let first = folder.path().join("first");
    let second = folder.path().join("second");
    let third = folder.path().join("third");
    store.materialize(Arc::clone(&manifest), first.clone()).await.unwrap();
    let shared = super::SharedFiles::of(&first, &manifest, false);
    store.materialize_sharing(Arc::clone(&manifest), second.clone(), shared).await.unwrap();
    let mut shared = super::SharedFiles::of(&second, &manifest, false);
    shared.add_static_assets(&first, &manifest);
    store.materialize_sharing(manifest, third.clone(), shared).await.unwrap();

    let links = files.map(|(path, ..)| fs::metadata(third.join(path)).unwrap().nlink());
    assert_eq!(links, [2, 1, 1, 1]);
    for (path, _, content) in files {
        fs::write(third.join(path), "overwritten").unwrap();
        assert_eq!(fs::read_to_string(second.join(path)).unwrap(), content);
    }
}

#[tokio::test]
async fn a_tree_with_a_corrupt_file_is_not_laid_out() {
    let (store, folder) = store().await;
    let manifest = Arc::new(push(&store).await);
    let corrupted = StoreKey::Blob(Digest::of(b"FOR1"));
    corrupt(&store, corrupted);
    let tree = folder.path().join("staging/shop");
    let error = store.materialize(Arc::clone(&manifest), tree.clone()).await.unwrap_err();
    assert!(matches!(error, StoreError::Corrupted { wanted, .. } if wanted == corrupted), "{error}");
    assert_eq!(fs::read_dir(folder.path().join("staging")).unwrap().count(), 0);
    assert_eq!(store.missing_of(&manifest).await.unwrap(), [corrupted.digest()]);
}

/// How a peer behaves.
#[derive(Clone)]
enum Peer {
    Honest(Store),
    Unreachable,
    /// Sends the requested file with one bit flipped.
    Corrupt(Store),
    /// Sends this many bytes, then disconnects.
    CutsOff(Store, usize),
    /// Announces a huge size for every file.
    Oversized,
}

#[derive(Default)]
struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    opened: AtomicUsize,
}

#[async_trait]
impl StorePeers for Peers {
    async fn open(&self, peer: NodeId) -> Result<(RequestStream, ReplyStream), PeerError> {
        self.opened.fetch_add(1, Ordering::Relaxed);
        let peer = self.peers[&peer].clone();
        if matches!(peer, Peer::Unreachable) {
            return Err(PeerError::UnknownNode);
        }
        let (near, far) = tokio::io::duplex(1 << 20);
        tokio::spawn(answer(peer, far));
        let (answer, question) = tokio::io::split(near);
        Ok((Box::new(question), Box::new(answer)))
    }
}

async fn honest(store: Store, request: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut reply = Vec::new();
    StoreServer::new(store).serve(request, &mut reply).await.unwrap();
    reply
}

async fn answer(peer: Peer, stream: tokio::io::DuplexStream) {
    let (mut request, mut reply) = tokio::io::split(stream);
    let sent = match peer {
        Peer::Honest(store) => honest(store, &mut request).await,
        Peer::Corrupt(store) => {
            let mut content = honest(store, &mut request).await;
            *content.last_mut().unwrap() ^= 1;
            content
        }
        Peer::CutsOff(store, length) => honest(store, &mut request).await[..length].to_vec(),
        Peer::Oversized => {
            protocol::read_request(&mut request).await.unwrap();
            let mut content = Vec::new();
            let found = relupd_proto::peer::v1::Found { size: u64::MAX };
            protocol::write_reply(&mut content, relupd_proto::peer::v1::store_reply::Outcome::Found(found))
                .await
                .unwrap();
            content
        }
        Peer::Unreachable => Vec::new(),
    };
    let _ = reply.write_all(&sent).await;
    let _ = reply.shutdown().await;
}

fn node(number: u64) -> NodeId {
    NodeId::from_parts(number, 0)
}

fn peers(peers: impl IntoIterator<Item = Peer>) -> (Peers, Vec<NodeId>) {
    let peers: BTreeMap<_, _> = (1..).map(node).zip(peers).collect();
    let ids = peers.keys().copied().collect();
    (Peers { peers, opened: AtomicUsize::new(0) }, ids)
}

#[tokio::test]
async fn a_release_is_fetched_whole_from_a_peer() {
    let (full, _full) = store().await;
    let (empty, _empty) = store().await;
    let manifest = push(&full).await;
    let (peers, ids) = peers([Peer::Honest(full)]);
    let fetched = fetch(&empty, &peers, &ids, manifest.digest()).await.unwrap();
    assert_eq!(fetched, manifest);
    assert!(empty.is_complete(&manifest).await.unwrap());
}

#[tokio::test]
async fn a_bad_reply_is_rejected_and_the_next_peer_tried() {
    let (full, _full) = store().await;
    let manifest = push(&full).await;
    let (without, _without) = store().await;
    let bad = [
        Peer::Unreachable,
        Peer::Corrupt(full.clone()),
        Peer::CutsOff(full.clone(), 20),
        Peer::CutsOff(full.clone(), 3),
        Peer::CutsOff(full.clone(), 0),
        Peer::Oversized,
        Peer::Honest(without),
    ];
    for peer in bad {
        let (empty, folder) = store().await;
        let (alone, ids) = peers([peer.clone()]);
        let error = fetch(&empty, &alone, &ids, manifest.digest()).await.unwrap_err();
        assert!(matches!(&error, FetchError::Unavailable { asked, .. } if asked.len() == 1), "{error}");
        assert_eq!(files_below(folder.path()), Vec::<PathBuf>::new());

        let (both, ids) = peers([peer, Peer::Honest(full.clone())]);
        fetch(&empty, &both, &ids, manifest.digest()).await.unwrap();
        assert!(empty.is_complete(&manifest).await.unwrap());
    }
}

#[tokio::test]
async fn a_release_is_assembled_from_two_partial_peers() {
    let (one, _one) = store().await;
    let (other, _other) = store().await;
    let manifest = one.put_manifest(release(&FILES).to_bytes().into()).await.unwrap();
    for (index, (_, _, content)) in FILES.iter().enumerate() {
        let (digest, content) = blob(content);
        [&one, &other][index.min(1)].put(digest, content).await.unwrap();
    }
    let (empty, _empty) = store().await;
    let (peers, ids) = peers([Peer::Honest(one), Peer::Honest(other)]);
    fetch(&empty, &peers, &ids, manifest.digest()).await.unwrap();
    assert!(empty.is_complete(&manifest).await.unwrap());
}

#[tokio::test]
async fn an_interrupted_fetch_resumes_where_it_stopped() {
    let (full, _full) = store().await;
    let manifest = push(&full).await;
    let (half, _half) = store().await;
    half.put_manifest(manifest.to_bytes().into()).await.unwrap();
    let (digest, content) = blob(FILES[0].2);
    half.put(digest, content).await.unwrap();
    let (peers, ids) = peers([Peer::Honest(full)]);
    fetch(&half, &peers, &ids, manifest.digest()).await.unwrap();
    assert_eq!(peers.opened.load(Ordering::Relaxed), 2);
    fetch(&half, &peers, &ids, manifest.digest()).await.unwrap();
    assert_eq!(peers.opened.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn an_unavailable_release_is_reported_with_each_peers_failure() {
    let (empty, _empty) = store().await;
    let (other, _other) = store().await;
    let (peers, ids) = peers([Peer::Unreachable, Peer::Honest(other)]);
    let error = fetch(&empty, &peers, &ids, Digest::of(b"x")).await.unwrap_err().to_string();
    let unknown: &str = &format!("unreachable: {}", PeerError::UnknownNode);
    for part in [&node(1).to_string(), unknown, &node(2).to_string(), "does not have it"] {
        assert!(error.contains(part), "{error}");
    }
    let no_peers = fetch(&empty, &peers, &[], Digest::of(b"x")).await.unwrap_err().to_string();
    assert!(no_peers.contains("no peers available"), "{no_peers}");
}

#[tokio::test]
async fn release_metadata_is_fetched_without_the_other_files() {
    let (full, _full) = store().await;
    let manifest = push(&full).await;
    let (empty, _empty) = store().await;
    let (peers, ids) = peers([Peer::Honest(full)]);
    let wanted = |entry: &ManifestEntry| entry.path.as_str().ends_with(".rel");
    fetch_some(&empty, &peers, &ids, manifest.digest(), wanted).await.unwrap();
    let missing = empty.missing_of(&manifest).await.unwrap();
    assert_eq!(missing.len(), 2, "{missing:?}");
    assert!(empty.has(Digest::of(FILES[3].2.as_bytes())).await.unwrap());
    // The release is still incomplete.
    assert!(!empty.is_complete(&manifest).await.unwrap());
    fetch(&empty, &peers, &ids, manifest.digest()).await.unwrap();
    assert!(empty.is_complete(&manifest).await.unwrap());
}
