//! `relupctl deploy`: builds, pushes, plans, asks and rolls out. Until the rollout starts, only the catalog of releases
//! changes.

mod build;
mod remote;
mod secrets;
mod text;
mod upload;
mod version;

use super::confirm::agrees;
use super::release::push::Offer;
use super::scope::Scope;
use super::skip::{self, Risk, SkipArgs};
use super::{plan, rollout};
use crate::connection::{Session, answer, present};
use crate::exit::Exit;
use crate::project::Selected;
use crate::project::git::Git;
use anyhow::{Context as _, bail, ensure};
use clap::Args;
use relupd_core::format::Change;
use relupd_core::spec::{AppSpec, DriverKind, ExplicitRefusals, MethodPolicy};
use relupd_core::state::rejection::Rejection;
use relupd_proto::api::v1;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use text::Preview;

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    /// Archive or directory of a release to deploy instead of building one
    #[arg(conflicts_with = "from")]
    release: Option<PathBuf>,
    /// Spec to deploy [default: the project's relupd.app.toml]
    #[arg(long, value_name = "FILE")]
    pub(super) spec: Option<PathBuf>,
    /// Deploy the release that runs in this environment, without building
    #[arg(long, value_name = "ENV", conflicts_with = "local")]
    from: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Build, upload and show the plan, but change nothing that runs
    #[arg(long)]
    dry_run: bool,
    /// Restart the app, even if a hot upgrade is possible
    #[arg(long, conflicts_with = "hot")]
    restart: bool,
    /// Refuse to deploy unless the upgrade is hot
    #[arg(long)]
    hot: bool,
    /// Deploy the release even if it is quarantined, and lift the quarantine
    #[arg(long)]
    retry: bool,
    #[command(flatten)]
    skip: SkipArgs,
    #[command(flatten)]
    exception: rollout::Override,
}

enum Next {
    Start { plan: String, changes_spec: bool },
    ApplySpec,
    End(Exit),
}

pub(super) async fn run(args: DeployArgs, scope: &Scope) -> anyhow::Result<Exit> {
    let selected = scope.select()?;
    ensure!(
        args.yes || args.dry_run || io::stdin().is_terminal(),
        "cannot ask for confirmation: stdin is not a terminal; hint: pass --yes to deploy, or --dry-run to see the plan"
    );
    let prepared = async {
        let session = scope.connect().await?;
        anyhow::Ok((prepare(&args, scope, &selected, &session).await?, session))
    };
    let (next, session) = tokio::select! {
        // The build tool gets the signal too, and must not be reported as failed.
        biased;
        _ = tokio::signal::ctrl_c() => {
            scope.global.output.hint("");
            bail!("interrupted; nothing was deployed")
        }
        prepared = Box::pin(prepared) => prepared?,
    };
    let format = session.format;
    let exit = match next {
        Next::Start { plan, changes_spec } => {
            let exit = rollout::start(session, plan, true, args.exception.clone()).await?;
            if changes_spec && matches!(exit, Exit::Refused | Exit::Halted) {
                format.hint("note: the cluster keeps the new spec for the next rollout; fix it or undo it, and deploy again");
            }
            exit
        }
        Next::ApplySpec => {
            answer(session.apps().apply_app(v1::ApplyAppRequest { spec: selected.text }).await)?;
            format.hint("spec applied");
            Exit::Done
        }
        Next::End(exit) => exit,
    };
    if scope.global.target.local {
        format.hint(&text::local(&selected.spec, exit == Exit::Done && !args.dry_run));
    }
    Ok(exit)
}

async fn prepare(
    args: &DeployArgs,
    scope: &Scope,
    selected: &Selected,
    session: &Session,
) -> anyhow::Result<Next> {
    let (spec, project) = (&selected.spec, scope.project()?);
    let app = idle_app(session, spec).await?;
    // The cluster would refuse it too, but only after the build.
    let is_exempt = args.dry_run || args.exception.reason.is_some();
    if let Some(freeze) = app.as_ref().and_then(|app| app.freeze.clone()).filter(|_| !is_exempt) {
        bail!("{}", Rejection::Frozen { app: spec.name.clone(), reason: freeze.reason });
    }
    // A window may open during the build.
    if let Some(app) =
        app.as_ref().filter(|app| !app.restriction.is_empty() && args.exception.reason.is_none())
    {
        session.format.hint(&format!("warning: {}", app.restriction));
    }
    let mut as_written = spec.clone();
    as_written.upgrade.explicit = ExplicitRefusals::in_text(&selected.text);
    if let Some(risk) =
        args.skip.foreseen_risk(session, &as_written).await?.filter(|_| args.yes && !args.dry_run)
    {
        return Err(skip::refusal(&[risk], "nothing was deployed"));
    }
    secrets::require(session, spec, &scope.global.target).await?;
    let offer = match (&args.release, &args.from) {
        (Some(file), _) => Offer::of_file(file.clone()).await?,
        (_, Some(environment)) => running_in(environment, scope).await?,
        (None, None) => build::run(project, selected, session).await?,
    };
    let deployed = app.as_ref().and_then(|app| app.commit.as_ref());
    let ancestry = deployed.zip(offer.commit.as_ref()).and_then(|(deployed, next)| {
        text::ancestry(deployed, Git(project.directory()).ancestry(&deployed.id, &next.id))
    });
    let release = upload::push(session, spec, app.as_ref(), offer, args.retry).await?;
    let quarantine = Risk::of_quarantine(&release).filter(|_| !args.retry);
    if let Some(risk) = quarantine.clone().filter(|_| args.yes || args.dry_run) {
        return Err(skip::refusal(&[risk], "nothing was deployed"));
    }
    let may_be_hot = spec.driver == DriverKind::Erlang
        && !args.restart
        && (args.hot || spec.upgrade.method != MethodPolicy::Restart);
    if let Some(app) = app.as_ref().filter(|_| may_be_hot) {
        upload::derive_relups(session, app, &release, project.directory()).await?;
    }
    let (created, incomplete) = plan::create(request(args, selected, &release), session).await?;
    let risks = created.plan.as_ref().map(|plan| args.skip.risks(plan, &created.unconfirmed_skips));
    let warnings = created.unheeded.into_iter().chain(ancestry).chain(incomplete).collect();
    let preview = Preview { release, plan: created.plan, changed_keys: created.changed_keys, warnings };
    session.format.print_next(&preview, |preview| text::preview(preview, app.as_ref(), session.verbose))?;
    decide(args, preview, &Vec::from_iter(quarantine.into_iter().chain(risks.into_iter().flatten()))).await
}

fn restarts(step: &v1::PlanStep) -> bool {
    matches!(step.method(), v1::Method::Restart | v1::Method::Overlap)
}

async fn decide(args: &DeployArgs, preview: Preview, risks: &[Risk]) -> anyhow::Result<Next> {
    let next = match preview.plan {
        Some(plan) if plan::would_be_refused(&plan) => {
            bail!("the checks refuse this deploy; nothing was deployed")
        }
        // The cluster lets new settings restart an app even with `method = "hot"`, or they could never change.
        Some(plan) if args.hot && plan.steps.iter().any(restarts) => {
            bail!("this deploy needs a restart, so nothing was deployed; hint: remove --hot")
        }
        None if preview.changed_keys.is_empty() => return Ok(Next::End(Exit::Done)),
        _ if args.dry_run => return Ok(Next::End(Exit::Done)),
        Some(plan) => Next::Start { plan: plan.id, changes_spec: !preview.changed_keys.is_empty() },
        None => Next::ApplySpec,
    };
    if args.yes && !risks.is_empty() {
        return Err(skip::refusal(risks, "nothing was deployed"));
    }
    ensure!(
        args.yes || agrees(format!("{}Continue? [y/N] ", skip::warnings(risks))).await?,
        "cancelled; nothing was deployed"
    );
    Ok(next)
}

fn request(args: &DeployArgs, selected: &Selected, release: &v1::Release) -> v1::CreatePlanRequest {
    let method = match args {
        DeployArgs { hot: true, .. } => v1::Method::Hot,
        DeployArgs { restart: true, .. } => v1::Method::Restart,
        DeployArgs { .. } => v1::Method::Unspecified,
    };
    let (app, version, spec) =
        (selected.spec.name.to_string(), release.version.clone(), selected.text.clone());
    args.skip.added_to(v1::CreatePlanRequest {
        app,
        version,
        spec,
        method: method.into(),
        // Nothing is lifted unless the plan starts, and that takes the operator's consent.
        retry: !release.quarantined.is_empty(),
        ..Default::default()
    })
}

/// Fails before the build if the cluster cannot take a deploy now. `None` before the first one.
async fn idle_app(session: &Session, spec: &AppSpec) -> anyhow::Result<Option<v1::App>> {
    let apps = answer(session.apps().list_apps(v1::ListAppsRequest {}).await)?.apps;
    let status = answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?;
    let needs = Change::Deploys.since();
    ensure!(
        present(status.cluster)?.format >= needs.0.into(),
        "deploy needs format {needs}; hint: upgrade relupd on every host, then run `relupctl cluster raise-format`"
    );
    let app = apps.into_iter().find(|app| app.name == spec.name.as_str());
    if let Some(v1::App { name, rollout, .. }) = app.as_ref().filter(|app| !app.rollout.is_empty()) {
        bail!(
            "rollout {rollout} of {name} is in progress; hint: wait for it with `relupctl rollout watch {rollout}`, \
             or stop it with `relupctl rollout abort {rollout}`"
        );
    }
    Ok(app)
}

/// The release that another environment is committed to.
async fn running_in(environment: &str, scope: &Scope) -> anyhow::Result<Offer> {
    let (project, global) = (scope.project()?, &scope.global);
    ensure!(global.target.env.as_deref() != Some(environment), "--from and --env name the same environment");
    let found = async {
        let session = scope.connect_to_source(environment).await?;
        let app = idle_app(&session, &project.select(Some(environment))?.spec).await?;
        let app = app.filter(|app| !app.current.is_empty()).context("nothing has been deployed there")?;
        Offer::of_cluster(session, app).await
    };
    found.await.with_context(|| format!("cannot take the release from {environment}"))
}
