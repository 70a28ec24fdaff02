//! Releases: the catalog, the three steps of a push, relups and diffs.

use super::{release_limits, verdicts};
use crate::api::context::{ApiContext, Rpc, peer};
use crate::api::error::{invalid, unavailable};
use crate::api::{resolve, view};
use crate::releases::RequestError;
use crate::releases::availability::Availability;
use crate::releases::relup::MadeRelup;
use bytes::{Bytes, BytesMut};
use relupd_core::duration;
use relupd_core::ids::Digest;
use relupd_core::message;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::node::Role;
use relupd_core::state::release::{Attachment, ReleaseId};
use relupd_proto::api::v1;
use relupd_release::manifest::{MAX_PUSHED_FILE, Manifest};
use relupd_release::platform::Platform;
use relupd_release::{ApplicationName, order};
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

/// How long a caller may send nothing before its upload is cancelled.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The limit on concurrent uploads per node. Each buffers at most one file, so 1 GiB in total.
const MAX_UPLOADS: usize = 4;

pub(super) fn upload_permits() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(MAX_UPLOADS))
}

pub(super) struct ReleaseApi {
    pub(super) context: ApiContext,
    pub(super) uploads: Arc<Semaphore>,
}

impl ReleaseApi {
    async fn offered(&self, manifest: &[u8], base: &str) -> Result<Manifest, Status> {
        let base = (!base.is_empty()).then(|| resolve::parse(base)).transpose()?;
        if let Some(base) = &base {
            release_limits::expect_base(&self.context, base)?;
        }
        let offered = self.context.member()?.releases.offered(manifest, base).await;
        let offered = offered.map_err(|error| self.context.status(error))?;
        release_limits::expect_version(&self.context, &offered)?;
        Ok(offered)
    }

    /// Registers a pushed release once all of its files are on this node.
    async fn register(
        &self,
        actor: Actor,
        manifest: &Manifest,
        commit: Option<v1::Commit>,
        replaces: bool,
    ) -> Result<ReleaseId, Status> {
        let member = self.context.member()?;
        let sealed = member.releases.seal(manifest, &actor.to_string()).await;
        let mut release = sealed.map_err(|error| self.context.status(error))?;
        if let Some(origin) = &mut release.origin {
            origin.commit = commit.map(view::release::stored_commit);
        }
        release.only_for = release_limits::users(&self.context, manifest)?;
        if let Some(known) = member.releases.pushed_before(&release).await {
            member.releases.registered(release.id.manifest).await;
            return Ok(known);
        }
        let id = release.id.clone();
        self.context.propose(actor, Command::RegisterRelease { release, replaces }).await?;
        member.releases.registered(id.manifest).await;
        Ok(id)
    }

    /// Attaches build information to a release, adding to what its earlier pushes have brought.
    async fn attach_build(&self, actor: Actor, id: &ReleaseId, build: v1::BuildInfo) -> Result<(), Status> {
        let (state, releases) = (self.context.local_state()?, &self.context.member()?.releases);
        let release = resolve::release(&state, id.name.as_str(), id.version.as_str())?.id.clone();
        // A limited key has pushed a release again that others can run, which is no error.
        if self.context.check_limits(|key, state| key.may_attach(state, &[&release])).is_err() {
            return Ok(());
        }
        let known = releases.build_info(&release).await;
        let mut info = known.clone();
        info.directory = info.directory.or(Some(build.directory).filter(|directory| !directory.is_empty()));
        info.dependencies.extend(build.dependencies);
        for (module, v1::ModuleRecords { records }) in build.modules {
            info.records
                .insert(module, records.into_iter().map(|record| (record.name, record.fields)).collect());
        }
        if info != known {
            let stored = releases.store_attachment(&release, &info).await;
            let content = stored.map_err(|error| self.context.status(error))?;
            self.context
                .propose(actor, Command::AttachToRelease { release, attachment: Attachment::Build(content) })
                .await?;
            releases.registered(content).await;
        }
        Ok(())
    }
}

impl v1::release_service_server::ReleaseService for ReleaseApi {
    async fn check_manifest(
        &self,
        request: Request<v1::CheckManifestRequest>,
    ) -> Rpc<v1::CheckManifestResponse> {
        self.context.admit(&request, Role::Operator)?;
        let v1::CheckManifestRequest { manifest, replace, base, platform } = request.into_inner();
        let manifest = self.offered(&manifest, &base).await?;
        refuse_other_platform(&platform).await?;
        let asked = self.context.member()?.releases.missing(&manifest, replace).await;
        let missing = asked.map_err(|error| self.context.status(error))?;
        let missing = missing.iter().map(ToString::to_string).collect();
        Ok(Response::new(v1::CheckManifestResponse { missing, accepts_gzip: true }))
    }

    async fn upload_files(
        &self,
        request: Request<Streaming<v1::UploadFilesRequest>>,
    ) -> Rpc<v1::UploadFilesResponse> {
        self.context.admit(&request, Role::Operator)?;
        let peer = peer(&request)?;
        let _permit = self.uploads.try_acquire().map_err(|_| {
            unavailable(message!(
                "this node is already receiving {MAX_UPLOADS} uploads"; hint: "push again when one finishes"
            ))
        })?;
        let mut parts = request.into_inner();
        let mut file = PartialFile::default();
        let mut received = v1::UploadFilesResponse::default();
        while let Some(part) = next_part(&mut parts).await? {
            if let Some((digest, content)) = file.add(&part)? {
                // The caller may have been revoked since the upload began.
                self.context.admit_peer(&peer, Role::Operator)?;
                received.files += 1;
                received.bytes += content.len() as u64;
                let put = self.context.member()?.releases.put(digest, content).await;
                put.map_err(|error| self.context.status(error))?;
            }
        }
        file.finish()?;
        Ok(Response::new(received))
    }

    async fn commit_push(&self, request: Request<v1::CommitPushRequest>) -> Rpc<v1::CommitPushResponse> {
        let actor = self.context.admit(&request, Role::Operator)?;
        let v1::CommitPushRequest { manifest, replace, build, base, commit } = request.into_inner();
        let id =
            self.register(actor.clone(), &self.offered(&manifest, &base).await?, commit, replace).await?;
        if let Some(build) = build {
            self.attach_build(actor, &id, build).await?;
        }
        let state = self.context.local_state()?;
        let record = resolve::release(&state, id.name.as_str(), id.version.as_str())?;
        Ok(Response::new(v1::CommitPushResponse { release: Some(view::release::release(&state, record)) }))
    }

    async fn list_releases(
        &self,
        request: Request<v1::ListReleasesRequest>,
    ) -> Rpc<v1::ListReleasesResponse> {
        self.context.admit(&request, Role::Viewer)?;
        let name = request.into_inner().name;
        let state = self.context.fresh_state().await?;
        let wanted = state.releases.iter().filter(|(found, _)| name.is_empty() || found.as_str() == name);
        let mut records: Vec<_> = wanted.flat_map(|(_, versions)| versions.values()).collect();
        records.sort_by(|one, other| {
            let names = one.id.name.cmp(&other.id.name);
            names
                .then_with(|| order::compare(one.built_as().as_str(), other.built_as().as_str()))
                .then(one.pushed_at.cmp(&other.pushed_at))
        });
        let releases = records.into_iter().map(|record| view::release::release(&state, record)).collect();
        let removed = state.removed.iter().filter(|(found, _)| found.as_str() == name);
        let removed = removed.flat_map(|(_, versions)| versions);
        let retired =
            removed.filter(|(_, removed)| removed.ran_as.is_some()).map(|(version, _)| version.to_string());
        Ok(Response::new(v1::ListReleasesResponse { releases, retired: retired.collect() }))
    }

    async fn get_manifest(&self, request: Request<v1::GetManifestRequest>) -> Rpc<v1::GetManifestResponse> {
        self.context.admit(&request, Role::Operator)?;
        let v1::GetManifestRequest { name, version, to_copy, if_available } = request.into_inner();
        let (state, releases) = (self.context.fresh_state().await?, &self.context.member()?.releases);
        let id = &resolve::release(&state, &name, &version)?.id;
        if if_available {
            let observed = self.context.observed();
            let availability = releases.availability(id, |node| observed.is_silent(node)).await;
            if availability != Availability::Available {
                return Ok(Response::new(v1::GetManifestResponse::default()));
            }
        }
        let manifest =
            releases.listed(id, to_copy).await.map_err(|error| self.context.status(error))?.to_bytes();
        let build =
            if to_copy { Some(view::release::build_info(releases.build_info(id).await)) } else { None };
        Ok(Response::new(v1::GetManifestResponse { manifest, build }))
    }

    async fn read_file(&self, request: Request<v1::ReadFileRequest>) -> Rpc<v1::ReadFileResponse> {
        self.context.admit(&request, Role::Operator)?;
        let digest = resolve::parse(&request.get_ref().digest)?;
        release_limits::expect_file(&self.context, &digest).await?;
        let read = self.context.member()?.releases.store().read(digest).await;
        let content = read.map_err(|error| self.context.status(RequestError::from(error)))?.into();
        Ok(Response::new(v1::ReadFileResponse { content }))
    }

    async fn get_release(&self, request: Request<v1::GetReleaseRequest>) -> Rpc<v1::GetReleaseResponse> {
        self.context.admit(&request, Role::Viewer)?;
        let request = request.into_inner();
        let state = self.context.fresh_state().await?;
        let record = resolve::release(&state, &request.name, &request.version)?;
        Ok(Response::new(v1::GetReleaseResponse { release: Some(view::release::release(&state, record)) }))
    }

    async fn remove_release(
        &self,
        request: Request<v1::RemoveReleaseRequest>,
    ) -> Rpc<v1::RemoveReleaseResponse> {
        let actor = self.context.admit(&request, Role::Operator)?;
        let request = request.into_inner();
        let state = self.context.fresh_state().await?;
        let record = resolve::release(&state, &request.name, &request.version)?;
        let remove = Command::RemoveRelease { release: record.id.clone(), drops_plans: request.drop_plans };
        self.context.propose(actor, remove).await?;
        Ok(Response::new(v1::RemoveReleaseResponse { release: Some(view::release::release(&state, record)) }))
    }

    async fn describe_release(
        &self,
        request: Request<v1::DescribeReleaseRequest>,
    ) -> Rpc<v1::DescribeReleaseResponse> {
        self.context.admit(&request, Role::Viewer)?;
        let request = request.into_inner();
        let state = self.context.fresh_state().await?;
        let record = resolve::release(&state, &request.name, &request.version)?;
        let contents = self.context.member()?.releases.contents(&record.id).await;
        let contents = contents.map_err(|error| self.context.status(error))?;
        let description = Some(view::release::description(&state, record, &contents));
        Ok(Response::new(v1::DescribeReleaseResponse { description }))
    }

    async fn make_relup(&self, request: Request<v1::MakeRelupRequest>) -> Rpc<v1::MakeRelupResponse> {
        let actor = self.context.admit(&request, Role::Operator)?;
        let request = request.into_inner();
        let state = self.context.fresh_state().await?;
        let mut sources = Vec::new();
        for from in &request.from {
            let [from, _] = resolve::two_releases(&state, &request.name, [from, &request.to])?;
            sources.push(from.id.clone());
        }
        let Some(first) = sources.first() else {
            return Err(invalid("--from: no version to upgrade from was given"));
        };
        let to = resolve::release(&state, first.name.as_str(), &request.to)?.id.clone();
        if sources.contains(&to) {
            return Err(invalid("--from and --to name the same release"));
        }
        let appups = appups(request.appups)?;
        let member = self.context.member()?;
        let state = member.cluster.state();
        let present = state.release(&to.name, &to.version).map_err(|error| self.context.status(error))?;
        let made = member.releases.make_relup(&sources, present, appups, &actor.to_string()).await;
        Ok(Response::new(match made.map_err(|error| self.context.status(error))? {
            MadeRelup::Missing(missing) => v1::MakeRelupResponse {
                release: None,
                missing: missing.into_iter().map(view::release::missing_appup).collect(),
            },
            MadeRelup::Made(release) => {
                let id = release.id.clone();
                let register = Command::RegisterRelease { release: *release, replaces: false };
                self.context.propose(actor, register).await?;
                member.releases.registered(id.manifest).await;
                let state = self.context.local_state()?;
                let record = resolve::release(&state, id.name.as_str(), id.version.as_str())?;
                let release = Some(view::release::release(&state, record));
                v1::MakeRelupResponse { release, missing: Vec::new() }
            }
        }))
    }

    async fn derive_relup(&self, request: Request<v1::DeriveRelupRequest>) -> Rpc<v1::DeriveRelupResponse> {
        let actor = self.context.admit(&request, Role::Operator)?;
        let mut request = request.into_inner();
        let appups = appups(std::mem::take(&mut request.appups))?;
        Box::pin(verdicts::derive_relup(&self.context, actor, &request, &appups)).await.map(Response::new)
    }

    async fn diff_releases(
        &self,
        request: Request<v1::DiffReleasesRequest>,
    ) -> Rpc<v1::DiffReleasesResponse> {
        self.context.admit(&request, Role::Viewer)?;
        let request = request.into_inner();
        let state = self.context.fresh_state().await?;
        let [from, to] = resolve::two_releases(&state, &request.name, [&request.from, &request.to])?;
        let diff = Box::pin(verdicts::judged_diff(&self.context, &state, [&from.id, &to.id])).await?;
        Ok(Response::new(v1::DiffReleasesResponse { diff: Some(diff) }))
    }
}

async fn refuse_other_platform(platform: &[u8]) -> Result<(), Status> {
    if platform.is_empty() {
        return Ok(());
    }
    let platform: Platform =
        serde_json::from_slice(platform).map_err(|error| invalid(format!("platform: {error}")))?;
    let mismatch = tokio::task::spawn_blocking(move || platform.mismatch()).await;
    // Each node checks the release again before it runs it.
    match mismatch.ok_or_warn("cannot compare the release's platform with this host's").flatten() {
        None => Ok(()),
        Some(why) => Err(invalid(message!(
            "the release would not start on the cluster: {why}";
            hint: "build it on a system like the hosts': run `relupctl setup --builder HOST`, or set `host` or `command` in [build]"
        ))),
    }
}

fn appups(given: Vec<v1::Appup>) -> Result<BTreeMap<ApplicationName, Vec<u8>>, Status> {
    let named = given.into_iter().map(|appup| {
        let name = appup.application.parse().map_err(|error| invalid(format!("appup: {error}")))?;
        Ok((name, appup.content))
    });
    named.collect()
}

/// The next part of an upload. Times out, so that an idle caller cannot block other uploads.
async fn next_part(
    parts: &mut Streaming<v1::UploadFilesRequest>,
) -> Result<Option<v1::UploadFilesRequest>, Status> {
    match tokio::time::timeout(UPLOAD_IDLE_TIMEOUT, parts.message()).await {
        Ok(part) => part,
        Err(_) => Err(unavailable(message!(
            "no data received for {}", duration::format(UPLOAD_IDLE_TIMEOUT);
            hint: "push again to resume the upload"
        ))),
    }
}

#[derive(Default)]
struct PartialFile {
    digest: Option<Digest>,
    content: BytesMut,
}

impl PartialFile {
    /// Adds the next part. Returns the file if this was its last part.
    fn add(&mut self, part: &v1::UploadFilesRequest) -> Result<Option<(Digest, Bytes)>, Status> {
        let digest: Digest = resolve::parse(&part.digest)?;
        if self.digest.is_some_and(|open| open != digest) {
            return Err(invalid(format!("file {digest} starts before the previous file is complete")));
        }
        if (self.content.len() + part.chunk.len()) as u64 > MAX_PUSHED_FILE {
            return Err(invalid(format!("file {digest} is larger than {} MiB", MAX_PUSHED_FILE >> 20)));
        }
        self.digest = Some(digest);
        self.content.extend_from_slice(&part.chunk);
        if !part.last {
            return Ok(None);
        }
        self.digest = None;
        Ok(Some((digest, self.content.split().freeze())))
    }

    /// Checks that the upload did not end in the middle of a file.
    fn finish(&self) -> Result<(), Status> {
        match self.digest {
            None => Ok(()),
            Some(digest) => Err(invalid(message!("file {digest} is incomplete"; hint: "push again"))),
        }
    }
}
