//! A push: each missing file is sent once, and stored completely or not at all.

use super::daemon::{Served, connect, refusal};
use super::world::{World, spec};
use relupd_core::ids::Digest;
use relupd_proto::api::v1;
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry, Mode};
use tonic::Code;
use tonic::transport::Channel;
use v1::release_service_client::ReleaseServiceClient;

const RUNTIME: &[u8] = b"runtime system";
const BOOT: &[u8] = b"boot file";
const REL: &[u8] = b"{release, {\"shop\", \"0.3.0\"}, {erts, \"13.1.5\"}, []}.";

/// The smallest release that a host could start: three files.
fn manifest() -> Vec<u8> {
    let entry = |path: &str, mode, content: &[u8]| {
        let (size, digest) = (content.len() as u64, Digest::of(content));
        let kind = EntryKind::File { mode: Mode::from_bits(mode), size, digest };
        ManifestEntry { path: path.parse().unwrap(), kind }
    };
    let entries = vec![
        entry("erts-13.1.5/bin/erlexec", 0o755, RUNTIME),
        entry("releases/0.3.0/shop.rel", 0o644, REL),
        entry("releases/0.3.0/start.boot", 0o644, BOOT),
    ];
    Manifest::new("shop".parse().unwrap(), "0.3.0".parse().unwrap(), entries).unwrap().to_bytes()
}

async fn client(served: &Served) -> ReleaseServiceClient<Channel> {
    ReleaseServiceClient::new(connect(served).await)
}

fn part(content: &[u8], chunk: &[u8], last: bool) -> v1::UploadFilesRequest {
    v1::UploadFilesRequest { digest: Digest::of(content).to_string(), chunk: chunk.to_vec(), last }
}

async fn missing(client: &mut ReleaseServiceClient<Channel>) -> usize {
    let request = v1::CheckManifestRequest { manifest: manifest(), ..Default::default() };
    client.check_manifest(request).await.unwrap().into_inner().missing.len()
}

fn commit() -> v1::CommitPushRequest {
    v1::CommitPushRequest { manifest: manifest(), ..Default::default() }
}

#[tokio::test]
async fn files_arrive_in_pieces_and_are_not_requested_again() {
    let served = Served::start(World::settled(1, spec())).await;
    let mut client = client(&served).await;
    assert_eq!(missing(&mut client).await, 3);
    let (start, end) = RUNTIME.split_at(5);
    let parts = vec![
        part(RUNTIME, start, false),
        part(RUNTIME, end, true),
        part(REL, REL, true),
        part(BOOT, BOOT, true),
    ];
    let received = client.upload_files(tokio_stream::iter(parts)).await.unwrap().into_inner();
    assert_eq!((received.files, received.bytes), (3, (RUNTIME.len() + REL.len() + BOOT.len()) as u64));
    assert_eq!(missing(&mut client).await, 0);
    let release = client.commit_push(commit()).await.unwrap().into_inner().release.unwrap();
    assert_eq!(release.version, "0.3.0");
}

#[tokio::test]
async fn an_interrupted_push_keeps_complete_files_only() {
    let served = Served::start(World::settled(1, spec())).await;
    let mut client = client(&served).await;
    let parts = vec![part(RUNTIME, RUNTIME, true), part(REL, &REL[..1], false)];
    let (code, _, message) = refusal(client.upload_files(tokio_stream::iter(parts)).await);
    assert_eq!(code, Code::InvalidArgument);
    assert!(message.contains("push again"), "{message}");
    assert_eq!(missing(&mut client).await, 2);
    assert_eq!(refusal(client.commit_push(commit()).await).0, Code::InvalidArgument);
}

#[tokio::test]
async fn content_that_does_not_match_its_digest_is_refused() {
    let served = Served::start(World::settled(1, spec())).await;
    let mut client = client(&served).await;
    let (code, _, _) = refusal(client.upload_files(tokio_stream::iter([part(RUNTIME, BOOT, true)])).await);
    assert_eq!(code, Code::InvalidArgument);
    assert_eq!(missing(&mut client).await, 3);
}
