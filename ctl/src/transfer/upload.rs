//! Gets a build and its relups into the cluster.

use super::cookie::{self, Origin};
use super::push::{Offer, available_manifest, fetch_files};
use super::quarantine::{self, Lifts};
use super::relup::derive_one;
use super::version::{Build, Choice, choose, retire, retire_foreign};
use crate::connection::{Session, answer};
use crate::error::Context as _;
use crate::output::human;
use crate::prompt::risk::{Risks, refusal};
use relupd_core::spec::AppSpec;
use relupd_core::{ensure, message};
use relupd_proto::api::v1;
use relupd_release::Manifest;
use relupd_release::manifest::{COOKIE, EntryKind, ManifestEntry};
use std::collections::BTreeSet;
use std::path::Path;

/// A release that the cluster may not have yet.
pub(crate) struct Candidate {
    pub(crate) offer: Offer,
    /// The deployed release's manifest, if it was downloaded during the build.
    pub(crate) base: Option<Manifest>,
}

/// After an error, [`push`] asks again and reports it.
pub(crate) async fn deployed_manifest(session: &Session, app: Option<&v1::App>) -> Option<Manifest> {
    let app = app.filter(|app| !app.current.is_empty())?;
    available_manifest(session, &app.release, &app.current).await.ok()?
}

async fn catalog(session: &Session, name: &str) -> anyhow::Result<v1::ListReleasesResponse> {
    Ok(answer(session.releases().list_releases(v1::ListReleasesRequest { name: name.to_owned() }).await)?)
}

/// A build that the cluster knows is returned with its quarantine, if it has one.
pub(crate) async fn push(
    session: &Session,
    spec: &AppSpec,
    app: Option<&v1::App>,
    Candidate { mut offer, base: downloaded }: Candidate,
    cookie_origin: Origin,
    lifts: Lifts,
    caller: &v1::GetCallerResponse,
) -> anyhow::Result<v1::Release> {
    let name = offer.manifest.name().to_string();
    ensure!(
        name == spec.release.as_str(),
        "the release is named {name}, but the spec expects {}", spec.release;
        hint: "set `release = \"{name}\"` in the spec"
    );
    let (mut catalog, current) = (catalog(session, &name).await?, app.map_or("", |app| &app.current));
    retire_foreign(&mut catalog, spec.name.as_str(), current, &caller.apps);
    let mut base = None;
    if let Some(running) = catalog.releases.iter_mut().find(|release| release.version == current) {
        // Somebody else may have deployed during the build.
        base = downloaded.filter(|base| base.name().as_str() == name && base.version().as_str() == current);
        if base.is_none() {
            base = available_manifest(session, &name, current).await?;
        }
        match &base {
            Some(manifest) if running.content.is_empty() => running.content = manifest.content().to_string(),
            Some(_) => {}
            None => retire(&mut catalog, current),
        }
    }
    if let Some(base) = &base {
        let own = cookie::digest(&offer.manifest);
        offer.manifest = cookie::carried_over(cookie_origin, base, &offer.manifest)?;
        if cookie_origin == Origin::Unknown && own != cookie::digest(&offer.manifest) {
            session.format.note(
                "note: the release's cookie looks generated, so the deployed one stays; to change it, deploy from the project",
            );
        }
    }
    let (built_as, content) = (offer.manifest.built_as(), offer.manifest.content().to_string());
    let build = Build {
        version: offer.manifest.version().as_str(),
        built_as: built_as.as_str(),
        content: &content,
        commit: offer.commit.as_ref(),
    };
    while let Choice::Known(release) = choose(&catalog, current, build) {
        let release = release.clone();
        let known = match release.version == current {
            true => base.clone(),
            false => available_manifest(session, &name, &release.version).await?,
        };
        // The digest of the content leaves the cookie out. While nothing is deployed, any generated one will do.
        if let Some(known) = known {
            let built =
                cookie::carried_over(cookie_origin, base.as_ref().unwrap_or(&known), &offer.manifest)?;
            if cookie::digest(&built) == cookie::digest(&known) {
                break;
            }
        }
        // The build is about to get a new version, which no quarantine covers.
        if let Some(risk) = quarantine::risk(session, &release, lifts).await? {
            return Err(refusal(Risks::of([risk]).found, "nothing was deployed"));
        }
        retire(&mut catalog, &release.version);
    }
    let announce = |version: &str, commit: Option<&v1::Commit>, what: &str| {
        let dirty = |commit: &v1::Commit| if commit.dirty { " with uncommitted changes" } else { "" };
        let subject =
            commit.map(|commit| format!(" \"{}\"{}", commit.subject, dirty(commit))).unwrap_or_default();
        session.format.progress(&format!("{} {version}{subject}: {what}", spec.name));
    };
    let version = match choose(&catalog, current, build) {
        Choice::Known(release) => {
            announce(&release.version, release.commit.as_ref(), "already uploaded");
            return Ok(release.clone());
        }
        Choice::New(version) => version,
    };
    offer.manifest = offer.manifest.with_version(&version.parse()?)?;
    let mut missing = offer.missing(session, base.as_ref(), false).await?;
    // A cookie that was carried over is not in the build, so it has to come from another node.
    if let Some(base) = &base
        && cookie::digest(base).is_some_and(|cookie| missing.digests.contains(&cookie))
    {
        fetch_files(session, base).await?;
        missing = offer.missing(session, Some(base), false).await?;
    }
    let files = match &base {
        Some(base) => format!("{} changed", human::count(changed_files(base, &offer.manifest), "file")),
        None => human::count(offer.manifest.file_count(), "file"),
    };
    announce(&version, offer.commit.as_ref(), &format!("{files}, {} to upload", human::size(missing.bytes)));
    offer.send(session, missing).await
}

/// Added, changed or removed. A file that only moved to a directory with another version does not count.
fn changed_files(before: &Manifest, after: &Manifest) -> usize {
    fn identity(entry: &ManifestEntry) -> Option<(&str, relupd_release::Digest)> {
        let EntryKind::File { digest, .. } = entry.kind else { return None };
        Some((entry.path.file_name(), digest))
    }
    let [before, after] = [before, after].map(|manifest| {
        BTreeSet::from_iter(manifest.significant().chain(manifest.entry(COOKIE)).filter_map(identity))
    });
    before.symmetric_difference(&after).map(|(name, _)| name).collect::<BTreeSet<_>>().len()
}

/// Derives a relup from each version that a node runs, unless there is one.
pub(crate) async fn derive_relups(
    session: &Session,
    app: &v1::App,
    to: &v1::Release,
    project: &Path,
) -> anyhow::Result<()> {
    let covers = |one: &v1::Release, other: &v1::Release| {
        let is_own = one.hot_up_from.contains(&other.version) && one.hot_down_to.contains(&other.version);
        is_own || one.derived_from.contains(&other.version)
    };
    for from in catalog(session, &to.name).await?.releases {
        let runs =
            app.instances.iter().any(|one| one.permanent == from.version || one.settled == from.version);
        if runs && from.version != to.version && !covers(to, &from) && !covers(&from, to) {
            let v1::Release { name, version, .. } = from;
            let failed =
                message!("cannot derive the relup from {version}"; hint: "--restart deploys without one");
            let request = v1::DeriveRelupRequest {
                name: name.clone(),
                from: version.clone(),
                to: to.version.clone(),
                appups: Vec::new(),
                skip_verdict: true,
            };
            let derived = derive_one(session, request, project).await.map(drop);
            if derived.is_err() && matches!(available_manifest(session, &name, &version).await, Ok(None)) {
                let note = format!("note: no node has the files of {version}, so there is no relup from it");
                session.format.note(note);
                continue;
            }
            derived.context(failed)?;
        }
    }
    Ok(())
}
