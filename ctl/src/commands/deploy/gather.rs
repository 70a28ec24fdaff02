//! Gathers the facts of a deploy from the cluster, the project's files and git. The cluster can only plan for a release
//! that it has, so this also builds and uploads. It stops before a slow step if the deploy is already refused.

use super::args::DeployArgs;
use super::decision::{self, Facts, NOTHING};
use super::risks::PlannedDeploy;
use super::{address, only_newer, secrets};
use crate::build::{self, reuse};
use crate::connection::{Session, answer, stored_spec};
use crate::error::Context as _;
use crate::project::Selected;
use crate::project::git::Git;
use crate::prompt::risk::{Risks, refusal};
use crate::rollout::deployed::Deployed;
use crate::rollout::plan;
use crate::scope::Scope;
use crate::transfer::push::Offer;
use crate::transfer::{cookie, upload};
use crate::view;
use relupd_core::format::Format;
use relupd_core::risk::RiskKind;
use relupd_core::state::rejection::Rejection;
use relupd_core::{Message, ensure};
use relupd_proto::api::v1;
use std::collections::BTreeSet;
use std::path::Path;

enum ReleaseSource {
    Deployed(Box<v1::Release>),
    Offered(Box<upload::Candidate>),
}

impl ReleaseSource {
    fn commit(&self) -> Option<&v1::Commit> {
        match self {
            Self::Deployed(release) => release.commit.as_ref(),
            Self::Offered(candidate) => candidate.offer.commit.as_ref(),
        }
    }
}

/// Gathers a deploy's facts, building and uploading as needed. `None` if `--only-newer` finds a later commit deployed.
pub(super) async fn facts(
    args: &DeployArgs,
    scope: &Scope,
    selected: &Selected,
    session: &Session,
) -> anyhow::Result<Option<Facts>> {
    let spec = &selected.spec;
    let project = scope.project()?;
    let target = &scope.global.target;
    let (caller, at_start) = tokio::join!(deployer(session), Deployed::read(session, &spec.name, args.wait));
    let caller = caller?;
    let at_start = at_start?;
    let git = Git(project.directory());
    let builds = args.release.is_none() && args.from.is_none();
    if args.only_newer
        && builds
        && only_newer::is_superseded(session, git, &at_start, &only_newer::commit(git, None)?)?
    {
        return Ok(None);
    }
    // Each request takes a round trip, so they run together. Their errors keep their order.
    let (allowed, has_secrets) = tokio::join!(
        refuse_early(args, selected, at_start.app.as_ref(), session),
        secrets::require(session, spec, target),
    );
    let variables = build::variables::at_run_time(spec, &selected.build, &allowed.and(has_secrets)?);
    let mut of_checkout =
        Vec::from_iter(build::variables::risk(project.directory(), &variables).filter(|_| builds));
    let source = source(args, scope, selected, at_start.app.as_ref(), &variables, session).await?;
    if let ReleaseSource::Offered(candidate) = &source {
        of_checkout.extend(build::ignored::risk(&candidate.offer.ignored_files));
    }

    let deployed = Deployed::read(session, &spec.name, args.wait).await?;
    let mut change = deployed.change_since(&at_start);
    if args.only_newer {
        let next = only_newer::commit(git, source.commit().filter(|_| !builds))?;
        if only_newer::is_superseded(session, git, &deployed, &next)? {
            return Ok(None);
        }
        change = change.filter(|_| !deployed.has_advanced_toward(&at_start, git, &next));
    }
    let app = deployed.app.as_ref();
    let commit = deployed.commit();
    let next = source.commit().filter(|_| !builds || matches!(source, ReleaseSource::Offered(_))).cloned();
    let release = match source {
        ReleaseSource::Deployed(release) => *release,
        ReleaseSource::Offered(candidate) => {
            let offer = &candidate.offer;
            let has_own_recipe = builds && selected.build.command.is_none();
            let origin = cookie::Origin::of(offer, project.directory(), commit, has_own_recipe);
            upload::push(session, spec, app, *candidate, origin, args.lifts(), &caller).await?
        }
    };

    let has_new_cookie = cookie::changes(session, spec, app, &release).await?;
    let method = decision::method(args, spec, has_new_cookie)?;
    if let Some(app) = app
        && decision::may_be_hot(spec, method)
    {
        upload::derive_relups(session, app, &release, project.directory()).await?;
    }
    let request = args.skip.added_to(v1::CreatePlanRequest {
        app: spec.name.to_string(),
        version: release.version.clone(),
        spec: selected.text.clone(),
        method: method.into(),
        run_tasks: args.run_tasks,
        // Nothing is lifted unless the plan starts, and that takes the operator's consent.
        retry: !release.quarantined.is_empty(),
        ..Default::default()
    });
    let (planned, incomplete_checks) = plan::create(request, session).await?;

    let deploy = PlannedDeploy {
        selected,
        deployed: &deployed,
        release: &release,
        planned: &planned,
        caller: &caller,
    };
    let mut risks = deploy.risks(args, scope, session).await?;
    risks.add(of_checkout.into_iter().chain(change));
    let is_older = view::risks::includes(&risks.found, RiskKind::OlderCommit);
    let missing_work = next
        .filter(|_| !is_older && !spec.upgrade.branches)
        .and_then(|next| deployed.missing_work(git, &next));
    let missing_proxy = if target.local { address::missing_proxy(project, spec) } else { None };
    let unchecked_origins = address::unchecked_origins(project.directory(), spec);
    Ok(Some(Facts {
        deployed,
        release,
        planned,
        risks,
        has_new_cookie,
        missing_work,
        incomplete_checks,
        missing_proxy,
        unchecked_origins,
    }))
}

async fn source(
    args: &DeployArgs,
    scope: &Scope,
    selected: &Selected,
    app: Option<&v1::App>,
    variables: &BTreeSet<String>,
    session: &Session,
) -> anyhow::Result<ReleaseSource> {
    let project = scope.project()?;
    let mut base = None;
    let offer = if let Some(file) = &args.release {
        if let Some(release) = uploaded(session, selected, file).await? {
            return Ok(ReleaseSource::Deployed(Box::new(release)));
        }
        Offer::of_file(file.clone()).await?
    } else if let Some(environment) = &args.from {
        running_in(environment, scope, args.wait).await?
    } else if let Some(app) = app
        && let Some(release) =
            reuse::deployed_release(session, project, scope.global.environment(), selected, app).await
    {
        session.format.progress(&format!(
            "{} {}: only settings have changed, so it is not built again",
            app.name, release.version
        ));
        return Ok(ReleaseSource::Deployed(Box::new(release)));
    } else {
        let download = async {
            base = upload::deployed_manifest(session, app).await;
            Ok(())
        };
        tokio::try_join!(download, build::run(project, selected, variables, session))?.1
    };
    offer.skipped_directories().into_iter().for_each(|note| session.format.note(note));
    Ok(ReleaseSource::Offered(Box::new(upload::Candidate { offer, base })))
}

/// The release that has this word as its version, unless the word is a path.
async fn uploaded(
    session: &Session,
    selected: &Selected,
    word: &Path,
) -> anyhow::Result<Option<v1::Release>> {
    let Some(version) = word.to_str().filter(|version| !word.exists() && !version.contains('/')) else {
        return Ok(None);
    };
    let request = v1::ListReleasesRequest { name: selected.spec.release.to_string() };
    let listed = answer(session.releases().list_releases(request).await)?;
    Ok(listed.releases.into_iter().find(|release| release.version == version))
}

/// Returns the caller. Fails if this cluster takes no deploy from them.
async fn deployer(session: &Session) -> anyhow::Result<v1::GetCallerResponse> {
    let caller = answer(session.operators().get_caller(v1::GetCallerRequest {}).await)?;
    if caller.role() == v1::Role::Viewer {
        // The cluster's own refusal has the code that scripts expect, and a request without a release reads nothing.
        answer(session.releases().get_manifest(v1::GetManifestRequest::default()).await)?;
    }
    Ok(caller)
}

/// Stops for what the cluster would refuse too, but only after the build.
async fn refuse_early(
    args: &DeployArgs,
    Selected { spec, .. }: &Selected,
    app: Option<&v1::App>,
    session: &Session,
) -> anyhow::Result<()> {
    if args.exception.reason.is_none()
        && let Some(app) = app
    {
        if !args.dry_run
            && let Some(freeze) = app.freeze.clone()
        {
            return Err(
                Message::of(&Rejection::Frozen { app: spec.name.clone(), reason: freeze.reason }).into()
            );
        }
        // A window may open during the build.
        if !app.restriction.is_empty() {
            session.format.note(Message::from_line(&app.restriction).context("warning"));
        }
    }
    let stored = app.map(|app| stored_spec::parse(&app.name, &app.spec)).transpose();
    // The daemon has the last word on a stored spec that is too new for this relupctl, and on its own format.
    if let Ok(stored) = stored {
        spec.check_added_values(stored.as_ref(), Format::OF_0_7)?;
    }
    match args.skip.foreseen_risk(session, spec).await? {
        Some(risk) if args.yes && !args.dry_run => Err(refusal(Risks::of([risk]).found, NOTHING)),
        Some(_) | None => Ok(()),
    }
}

/// The release that another environment is committed to.
async fn running_in(environment: &str, scope: &Scope, waits: bool) -> anyhow::Result<Offer> {
    let (project, global) = (scope.project()?, &scope.global);
    ensure!(global.target.env.as_deref() != Some(environment), "--from and --env name the same environment");
    let found = async {
        let session = scope.connect_to_source(environment).await?;
        deployer(&session).await?;
        let app = Deployed::read(&session, &project.select(Some(environment))?.spec.name, waits).await?.app;
        let app = app.filter(|app| !app.current.is_empty()).context("nothing has been deployed there")?;
        Offer::of_cluster(session, app).await
    };
    found.await.with_context(|| format!("cannot take the release from {environment}"))
}
