//! Pushes a release. An archive is read twice: once for its manifest, and once for the files that the daemon is missing.
//! Every call is idempotent; only the last one registers the release.

use super::build_info::Collector;
use super::source::ReleaseSource;
use crate::connection::{Session, answer, present};
use crate::error::Context as _;
use crate::output::human;
use crate::output::progress::Upload;
use futures::{StreamExt as _, stream};
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use relupd_release::Digest;
use relupd_release::archive::{self, Archive, ArchiveError, Limits, Sink};
use relupd_release::manifest::{COOKIE, EntryKind, MAX_PUSHED_FILE, Manifest, MemberPath, Mode};
use relupd_release::platform::Platform;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::PathBuf;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use v1::release_service_client::ReleaseServiceClient;

/// File bytes per message. The daemon expects a message every minute, which this allows down to 9 kbit/s.
pub(crate) const CHUNK: usize = 64 << 10;

/// The number of messages buffered during an upload.
const AHEAD: usize = 8;

/// The size limit for a response, which lists each missing file by its 64-character digest.
const MAX_ANSWER: usize = 64 << 20;

/// A release that is ready to be pushed.
pub(crate) struct Offer {
    pub(crate) manifest: Manifest,
    pub(crate) commit: Option<v1::Commit>,
    /// If set, the cluster must be able to run it.
    pub(crate) platform: Option<Platform>,
    /// The content of `releases/COOKIE`.
    pub(crate) cookie: Option<Vec<u8>>,
    /// The content of each of Phoenix's `cache_manifest.json`, by directory. Empty for a release in another cluster.
    pub(crate) asset_lists: BTreeMap<String, Vec<u8>>,
    /// For a release that was built here: the files in it that git ignores, and that nobody has asked for.
    pub(crate) ignored_files: BTreeSet<PathBuf>,
    build: v1::BuildInfo,
    files: Files,
}

enum Files {
    Archive(ReleaseSource),
    Cluster(Box<Session>),
}

/// The files that the daemon lacks.
pub(crate) struct Missing {
    pub(crate) digests: BTreeSet<Digest>,
    pub(crate) bytes: u64,
    request: v1::CommitPushRequest,
}

impl Offer {
    /// Reads the whole archive or directory: none of it can be trusted until the end is reached.
    pub(crate) async fn of_file(file: PathBuf) -> anyhow::Result<Self> {
        spawn_blocking(|| {
            let source = ReleaseSource::of(file)?;
            let mut found = Collector::near(&source.given);
            let limits = Limits { member_size: MAX_PUSHED_FILE, ..Limits::default() };
            let Archive { manifest, .. } = archive::read(source.open()?, limits, &mut found)
                .with_context(|| format!("cannot push {}", source.name()))?;
            let (platform, cookie) = (found.platform.take(), found.cookie.take());
            Ok(Self {
                manifest,
                commit: None,
                platform,
                cookie,
                asset_lists: std::mem::take(&mut found.asset_lists),
                ignored_files: BTreeSet::new(),
                build: found.finish(),
                files: Files::Archive(source),
            })
        })
        .await?
    }

    /// Names the directories that were left out although they may come from an overlay.
    pub(crate) fn skipped_directories(&self) -> Option<Message> {
        let Files::Archive(source) = &self.files else { return None };
        let skipped = source.left_out.iter().filter(|name| ["log", "var"].contains(&name.as_str()));
        let names = Vec::from_iter(skipped.map(String::as_str));
        (!names.is_empty()).then(|| {
            message!(
                "note: the release is deployed without {}, where a running release writes", names.join(" and ");
                hint: "to include an overlay there, deploy an archive instead of a directory"
            )
        })
    }

    /// A release in another cluster.
    pub(crate) async fn of_cluster(session: Session, app: v1::App) -> anyhow::Result<Self> {
        let (name, version) = (app.release, app.current);
        let request = v1::GetManifestRequest { name, version, to_copy: true, if_available: false };
        let found = get_manifest(&session, request).await?;
        let (manifest, build) = (Manifest::parse(&found.manifest)?, found.build.unwrap_or_default());
        let read = async |is_it: fn(&str) -> bool| {
            let found = manifest.entries().iter().find(|entry| is_it(entry.path.as_str()));
            match found.map(|entry| &entry.kind) {
                Some(EntryKind::File { digest, size, .. }) => {
                    read_file(&session.for_transfer(*size), *digest).await.map(Some)
                }
                Some(EntryKind::Symlink { .. } | EntryKind::Directory) | None => Ok(None),
            }
        };
        let platform = read(Platform::is_shown_by).await?.and_then(|runtime| Platform::of(&runtime));
        let cookie = read(|path| path == COOKIE).await?;
        Ok(Self {
            manifest,
            commit: app.commit,
            platform,
            cookie,
            asset_lists: BTreeMap::new(),
            ignored_files: BTreeSet::new(),
            build,
            files: Files::Cluster(Box::new(session)),
        })
    }

    /// `base` is a release of the cluster that is probably similar.
    pub(crate) async fn missing(
        &self,
        session: &Session,
        base: Option<&Manifest>,
        replace: bool,
    ) -> anyhow::Result<Missing> {
        let manifest = base.map_or_else(|| self.manifest.to_bytes(), |base| self.manifest.delta_from(base));
        let base = base.map(|base| base.digest().to_string()).unwrap_or_default();
        let platform = self.platform.as_ref().map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let request =
            v1::CheckManifestRequest { manifest: manifest.clone(), replace, base: base.clone(), platform };
        let client = session.for_transfer(manifest.len() as u64).compressed_releases();
        let checked = answer(client.max_decoding_message_size(MAX_ANSWER).check_manifest(request).await)?;
        let digests = parse_digests(&checked.missing)?;
        let sizes = self.manifest.contents();
        let (build, commit) = (Some(self.build.clone()), self.commit.clone());
        Ok(Missing {
            bytes: digests.iter().filter_map(|digest| sizes.get(digest)).sum(),
            digests,
            request: v1::CommitPushRequest { manifest, replace, build, base, commit },
        })
    }

    pub(crate) async fn send(
        self,
        session: &Session,
        Missing { digests, bytes, request }: Missing,
    ) -> anyhow::Result<v1::Release> {
        let mut client = session.for_transfer(bytes + request.manifest.len() as u64).compressed_releases();
        let progress = || Upload::new(bytes, session.format);
        match self.files {
            _ if digests.is_empty() => {}
            Files::Archive(source) => {
                upload(&mut client, source, &self.manifest, digests, progress()).await?
            }
            Files::Cluster(source) => {
                copy(&source.for_transfer(bytes), &mut client, digests, progress()).await?
            }
        }
        present(answer(client.commit_push(request).await)?.release)
    }

    /// What is sent, and what was skipped.
    pub(crate) fn summary(&self, missing: &Missing) -> String {
        let [sent, size] = [missing.bytes, self.manifest.size()].map(human::size);
        let mut text = format!(
            "sent {} of {} files, {sent} of {size}",
            missing.digests.len(),
            self.manifest.contents().len()
        );
        let Files::Archive(source) = &self.files else { return text };
        if let Some(version) = &source.chosen {
            text += &format!("; {} has several versions, using last build {version}", source.name());
        }
        if !source.left_out.is_empty() {
            let files = source.left_out.join(", ");
            text += &format!("; skipped generated files: {files} (push an archive to include them)");
        }
        text
    }
}

/// The manifest of a release in the catalog. `None` if no reachable node has its files, as after a restore.
pub(crate) async fn available_manifest(
    session: &Session,
    name: &str,
    version: &str,
) -> anyhow::Result<Option<Manifest>> {
    let (name, version) = (name.to_owned(), version.to_owned());
    let request = v1::GetManifestRequest { name, version, to_copy: false, if_available: true };
    let found = get_manifest(session, request).await?;
    Ok((!found.manifest.is_empty()).then(|| Manifest::parse(&found.manifest)).transpose()?)
}

/// Makes the connected node get the files of a release in the catalog.
pub(crate) async fn fetch_files(session: &Session, release: &Manifest) -> anyhow::Result<()> {
    let (name, version) = (release.name().to_string(), release.version().to_string());
    let request = v1::GetManifestRequest { name, version, to_copy: true, if_available: false };
    get_manifest(session, request).await.map(drop)
}

async fn get_manifest(
    session: &Session,
    request: v1::GetManifestRequest,
) -> anyhow::Result<v1::GetManifestResponse> {
    Ok(answer(
        session.compressed_releases().max_decoding_message_size(MAX_ANSWER).get_manifest(request).await,
    )?)
}

pub(crate) async fn read_file(session: &Session, digest: Digest) -> anyhow::Result<Vec<u8>> {
    let mut client = session.compressed_releases().max_decoding_message_size(2 * MAX_PUSHED_FILE as usize);
    Ok(answer(client.read_file(v1::ReadFileRequest { digest: digest.to_string() }).await)?.content)
}

/// The receiving daemon checks each file against its digest.
async fn copy(
    from: &Session,
    to: &mut ReleaseServiceClient<Channel>,
    digests: BTreeSet<Digest>,
    mut progress: Upload,
) -> anyhow::Result<()> {
    let (parts, receiver) = mpsc::channel(AHEAD);
    let reading = async move {
        let mut files =
            stream::iter(digests).map(async |digest| (digest, read_file(from, digest).await)).buffered(AHEAD);
        while let Some((digest, content)) = files.next().await {
            let content = content?;
            for chunk in content.chunks(CHUNK).chain([&[][..]]) {
                let part = v1::UploadFilesRequest {
                    digest: digest.to_string(),
                    chunk: chunk.to_vec(),
                    last: chunk.is_empty(),
                };
                // The daemon has stopped reading, and its response has the reason.
                if parts.send(part).await.is_err() {
                    return Ok(());
                }
                progress.add(chunk.len());
            }
        }
        anyhow::Ok(())
    };
    let (uploaded, read) = tokio::join!(to.upload_files(ReceiverStream::new(receiver)), reading);
    read.and_then(|()| Ok(answer(uploaded).map(drop)?))
}

async fn upload(
    client: &mut ReleaseServiceClient<Channel>,
    source: ReleaseSource,
    manifest: &Manifest,
    missing: BTreeSet<Digest>,
    progress: Upload,
) -> anyhow::Result<()> {
    let (parts, receiver) = mpsc::channel(AHEAD);
    let files = manifest.entries().iter().filter_map(|entry| match &entry.kind {
        EntryKind::File { digest, .. } => Some((entry.path.clone(), *digest)),
        EntryKind::Directory | EntryKind::Symlink { .. } => None,
    });
    let mut sender = Sender { digests: files.collect(), missing, progress, parts };
    let reading = spawn_blocking(move || {
        anyhow::Ok(archive::read(source.open()?, Limits::default(), &mut sender).map(drop))
    });
    let (uploaded, read) = tokio::join!(client.upload_files(ReceiverStream::new(receiver)), reading);
    match read?? {
        // Everything was sent, or the daemon stopped reading and its response has the reason.
        Ok(()) | Err(ArchiveError::Sink { .. }) => Ok(answer(uploaded).map(drop)?),
        Err(error) => Err(error).context(message!("the archive changed during upload"; hint: "push again")),
    }
}

fn parse_digests(texts: &[String]) -> anyhow::Result<BTreeSet<Digest>> {
    texts.iter().map(|text| text.parse().context("the daemon requested an invalid digest")).collect()
}

/// Sends the missing files while the archive is read.
struct Sender {
    digests: BTreeMap<MemberPath, Digest>,
    /// What is still to be sent. Identical files are sent once.
    missing: BTreeSet<Digest>,
    progress: Upload,
    parts: mpsc::Sender<v1::UploadFilesRequest>,
}

impl Sink for Sender {
    fn file(&mut self, path: &MemberPath, _: Mode, size: u64, content: &mut dyn Read) -> io::Result<()> {
        // Only an error ends the reading early. The daemon verifies what it has been sent.
        if self.missing.is_empty() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let Some(digest) = self.digests.get(path).and_then(|digest| self.missing.take(digest)) else {
            return Ok(());
        };
        let mut left = size;
        loop {
            let length = usize::try_from(left).map_or(CHUNK, |left| left.min(CHUNK));
            let mut chunk = vec![0; length];
            content.read_exact(&mut chunk)?;
            left -= length as u64;
            let last = left == 0;
            let part = v1::UploadFilesRequest { digest: digest.to_string(), chunk, last };
            self.parts.blocking_send(part).map_err(|_| io::ErrorKind::BrokenPipe)?;
            self.progress.add(length);
            if last {
                return Ok(());
            }
        }
    }
}
