//! `relupctl deploy`: builds, pushes, plans, asks and rolls out. Until the rollout starts, only the catalog of releases
//! changes.

mod address;
mod https;
mod peers;
mod reverts;
mod secrets;
mod text;

use crate::build::{self, reuse};
use crate::connection::{Session, answer, present, shell_word};
use crate::error::exit::Exit;
use crate::error::{Context as _, suggestions};
use crate::project::Selected;
use crate::project::git::Git;
use crate::prompt::confirm::agrees;
use crate::prompt::risk::{self, Risk};
use crate::rollout::deployed::Deployed;
use crate::rollout::plan;
use crate::rollout::skip::SkipArgs;
use crate::rollout::start::{Override, start};
use crate::scope::Scope;
use crate::transfer::push::Offer;
use crate::transfer::quarantine::{self, Lifts};
use crate::transfer::{cookie, upload};
use crate::view::certificate::note_problems;
use crate::view::plan::would_be_refused;
use relupd_core::{Message, bail, ensure, message};
use text::Preview;

use clap::Args;
use relupd_core::format::Change;
use relupd_core::spec::{AppSpec, DriverKind, ExplicitRefusals, MethodPolicy};
use relupd_core::state::rejection::Rejection;
use relupd_proto::api::v1;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    /// Archive or directory of a release to deploy instead of building one
    #[arg(conflicts_with = "from")]
    release: Option<PathBuf>,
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
    /// Run the spec's tasks even if the rollout changes only settings, as after a move to a restored database
    #[arg(long)]
    run_tasks: bool,
    /// Continue even if somebody else deploys or rolls back while this command runs
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    skip: SkipArgs,
    #[command(flatten)]
    exception: Override,
}

impl DeployArgs {
    const fn lifts(&self) -> Lifts {
        match (self.retry, self.restart) {
            (true, _) => Lifts::Any,
            (false, true) => Lifts::AfterHotUpgrade,
            (false, false) => Lifts::Nothing,
        }
    }

    /// What a suggested deploy needs to bring the same release to the same nodes. Consent to a risk is left
    /// out, because it was given for one attempt.
    fn repeated(&self) -> Vec<String> {
        let path = |path: &PathBuf| shell_word(path.display().to_string());
        let own = [
            self.release.as_ref().map(path),
            self.from.clone().map(|environment| format!("--from {}", shell_word(environment))),
            self.run_tasks.then(|| "--run-tasks".to_owned()),
            (self.yes && !self.dry_run).then(|| "--yes".to_owned()),
        ];
        let skips = self.skip.nodes.iter().map(|node| format!("--skip-node {}", shell_word(node.clone())));
        own.into_iter().flatten().chain(skips).collect()
    }
}

const NOTHING: &str = "nothing was deployed";

enum ReleaseSource {
    Deployed(Box<v1::Release>),
    Offered(Box<upload::Candidate>),
}

enum Next {
    Start { plan: String, changes_spec: bool },
    ApplySpec,
    End,
}

pub(crate) async fn run(args: DeployArgs, scope: &Scope) -> anyhow::Result<Exit> {
    suggestions::deploy_with(args.repeated());
    let selected = scope.select()?;
    ensure!(
        args.yes || args.dry_run || io::stdin().is_terminal(),
        "cannot ask for confirmation: stdin is not a terminal";
        hint: "pass --yes to deploy, or --dry-run to see the plan"
    );
    let prepared = async {
        let session = scope.connect().await?;
        anyhow::Ok((prepare(&args, scope, &selected, &session).await?, session))
    };
    let (next, session) = tokio::select! {
        // The build tool gets the signal too, and must not be reported as failed.
        biased;
        _ = tokio::signal::ctrl_c() => {
            scope.global.output.note("");
            bail!("interrupted; nothing was deployed")
        }
        prepared = Box::pin(prepared) => prepared?,
    };
    let (format, is_local) = (session.format, scope.global.target.local);
    let is_idle = matches!(next, Next::End);
    let exit = match next {
        Next::Start { plan, changes_spec } => {
            let exit = start(session.clone(), plan, true, args.exception.clone()).await?;
            if changes_spec && matches!(exit, Exit::Refused | Exit::Halted) {
                format.note("note: the cluster keeps the new spec for the next rollout; fix it or undo it, and deploy again");
            }
            exit
        }
        Next::ApplySpec => {
            answer(session.apps().apply_app(v1::ApplyAppRequest { spec: selected.text.clone() }).await)?;
            format.note("spec applied");
            Exit::Done
        }
        Next::End => Exit::Done,
    };
    if exit == Exit::Done
        && !is_local
        && let Some(warning) = peers::warning(&session, &selected.spec).await
    {
        format.note(warning);
    }
    let mut proxied = None;
    if selected.spec.proxy.is_some() && exit == Exit::Done && !args.dry_run {
        let app = proxied.insert(https::wait(&session, &selected.spec).await);
        https::require_proxy(&session, app).await?;
    }
    if is_local {
        format.note(address::local(scope.project()?, &selected.spec, exit == Exit::Done && !args.dry_run)?);
    } else if let Some(app) = proxied {
        note_problems(format, &app);
        let warnings = https::wait_for_hosts(&session, &app).await;
        warnings.iter().for_each(|warning| format.note(warning.clone().context("warning")));
        if !is_idle && let Some(note) = address::missing_failover(&selected, &app) {
            format.note(note.context("note"));
        }
        if !is_idle && warnings.is_empty() {
            format.note(address::proxied(&session, &selected.spec, &app.certificates).await);
        }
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
    let (caller, at_start) = tokio::join!(deployer(session), Deployed::read(session, &spec.name));
    let caller = caller?;
    let at_start = at_start?;
    // Each request takes a round trip, so they run together. Their errors keep their order.
    let (allowed, has_secrets) = tokio::join!(
        refuse_early(args, selected, at_start.app.as_ref(), session),
        secrets::require(session, spec, &scope.global.target),
    );
    allowed.and(has_secrets)?;
    let source = source(args, scope, selected, at_start.app.as_ref(), session).await?;

    let deployed = Deployed::read(session, &spec.name).await?;
    let overtaken = deployed.change_since(&at_start).filter(|_| !args.force);
    if let Some(risk) = overtaken.clone().filter(|_| args.yes && !args.dry_run) {
        return Err(risk::refusal(&[risk], NOTHING));
    }
    let (app, git) = (deployed.app.as_ref(), Git(project.directory()));
    let commit = app.and_then(|app| app.commit.as_ref());
    let (release, missing_work) = match source {
        ReleaseSource::Deployed(release) => (*release, None),
        ReleaseSource::Offered(candidate) => {
            let offer = &candidate.offer;
            let missing_work =
                offer.commit.as_ref().and_then(|next| deployed.missing_work(git, next, &caller));
            let has_own_recipe =
                args.release.is_none() && args.from.is_none() && selected.build.command.is_none();
            let origin = cookie::Origin::of(offer, project.directory(), commit, has_own_recipe);
            (upload::push(session, spec, app, *candidate, origin, args.lifts()).await?, missing_work)
        }
    };
    let quarantine = quarantine::risk(session, &release, args.lifts()).await?;
    if let Some(risk) = quarantine.clone().filter(|_| args.yes || args.dry_run) {
        return Err(risk::refusal(&[risk], NOTHING));
    }

    let has_new_cookie = cookie::changes(session, spec, app, &release).await?;
    let method = method(args, spec, has_new_cookie)?;
    if let Some(app) = app.filter(|_| may_be_hot(spec, method)) {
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
    let (created, incomplete) = plan::create(request, session).await?;
    let skips = created.plan.as_ref().map(|plan| args.skip.risks(plan, &created.unconfirmed_skips));
    let cookie = cookie::warning(spec, has_new_cookie, &created.changed_keys);
    let target = &scope.global.target;
    let reverts = commit.filter(|_| !target.local).and_then(|commit| {
        reverts::warning(project, target.env.as_deref(), selected, commit, &created.changed_keys)
    });
    let maintenance = app.and_then(|app| Some(Message::from_line(&app.maintenance.as_ref()?.text)));
    let no_proxy = target.local.then(|| address::missing_proxy(project, &selected.spec)).flatten();
    let own = [
        cookie.map(Message::from),
        missing_work,
        reverts.map(Message::from),
        incomplete,
        maintenance,
        no_proxy,
        address::wrong_phoenix_host(spec),
        address::unchecked_origins(project.directory(), spec),
        created.plan.as_ref().and_then(|plan| address::leaves_hosts(spec, &plan.leaving)),
    ];
    let warnings = created.unheeded.into_iter().chain(own.iter().flatten().map(Message::line)).collect();
    let preview = Preview { release, plan: created.plan, changed_keys: created.changed_keys, warnings };
    session.format.print_next(&preview, |preview| text::preview(preview, app, session.verbose))?;
    let risks = Vec::from_iter(overtaken.into_iter().chain(quarantine).chain(skips.into_iter().flatten()));
    let next = decide(args, preview, &risks).await?;

    // The cluster refuses a plan if the app has changed since the plan was made. This covers the time before that, and a
    // spec that is applied without a plan.
    if !matches!(next, Next::End)
        && !args.force
        && let Some(risk) = Deployed::read(session, &spec.name).await?.change_since(&deployed)
    {
        return Err(risk::refusal(&[risk], NOTHING));
    }
    Ok(next)
}

async fn source(
    args: &DeployArgs,
    scope: &Scope,
    selected: &Selected,
    app: Option<&v1::App>,
    session: &Session,
) -> anyhow::Result<ReleaseSource> {
    let project = scope.project()?;
    let mut base = None;
    let offer = if let Some(file) = &args.release {
        Offer::of_file(file.clone()).await?
    } else if let Some(environment) = &args.from {
        running_in(environment, scope).await?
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
        tokio::try_join!(download, build::run(project, selected, session))?.1
    };
    offer.skipped_directories().into_iter().for_each(|note| session.format.note(note));
    Ok(ReleaseSource::Offered(Box::new(upload::Candidate { offer, base })))
}

/// The caller's name. Fails if this cluster takes no deploy from them.
async fn deployer(session: &Session) -> anyhow::Result<String> {
    let (status, caller) =
        tokio::join!(async { session.cluster().get_status(v1::GetStatusRequest::default()).await }, async {
            session.operators().get_caller(v1::GetCallerRequest {}).await
        },);
    let status = answer(status)?;
    let needs = Change::Deploys.since();
    ensure!(
        present(status.cluster)?.format >= needs.0.into(),
        "deploy needs format {needs}";
        hint: "upgrade relupd on every host, then run `relupctl cluster raise-format`"
    );
    let caller = answer(caller)?;
    if caller.role() == v1::Role::Viewer {
        // The cluster's own refusal has the code that scripts expect, and a request without a release reads nothing.
        answer(session.releases().get_manifest(v1::GetManifestRequest::default()).await)?;
    }
    Ok(caller.name)
}

/// Stops for what the cluster would refuse too, but only after the build.
async fn refuse_early(
    args: &DeployArgs,
    Selected { spec, text, .. }: &Selected,
    app: Option<&v1::App>,
    session: &Session,
) -> anyhow::Result<()> {
    if let Some(app) = app.filter(|_| args.exception.reason.is_none()) {
        if let Some(freeze) = app.freeze.clone().filter(|_| !args.dry_run) {
            return Err(
                Message::of(&Rejection::Frozen { app: spec.name.clone(), reason: freeze.reason }).into()
            );
        }
        // A window may open during the build.
        if !app.restriction.is_empty() {
            session.format.note(Message::from_line(&app.restriction).context("warning"));
        }
    }
    let mut as_written = spec.clone();
    as_written.upgrade.explicit = ExplicitRefusals::in_text(text);
    match args.skip.foreseen_risk(session, &as_written).await? {
        Some(risk) if args.yes && !args.dry_run => Err(risk::refusal(&[risk], NOTHING)),
        Some(_) | None => Ok(()),
    }
}

/// The method that replaces the spec's for this rollout.
fn method(args: &DeployArgs, spec: &AppSpec, has_new_cookie: bool) -> anyhow::Result<v1::Method> {
    let refusal = |remedy| message!("a new cookie needs a restart, so {NOTHING}"; hint: "{remedy}").into();
    match (args, has_new_cookie) {
        (DeployArgs { restart: true, .. }, _) => Ok(v1::Method::Restart),
        (DeployArgs { hot: true, .. }, true) => Err(refusal("remove --hot")),
        (DeployArgs { hot: true, .. }, false) => Ok(v1::Method::Hot),
        (_, true) if spec.upgrade.method == MethodPolicy::Hot => Err(refusal("add --restart")),
        (_, true) => Ok(v1::Method::Restart),
        (_, false) => Ok(v1::Method::Unspecified),
    }
}

fn may_be_hot(spec: &AppSpec, method: v1::Method) -> bool {
    let follows_spec = method == v1::Method::Unspecified && spec.upgrade.method != MethodPolicy::Restart;
    spec.driver == DriverKind::Erlang && (method == v1::Method::Hot || follows_spec)
}

fn restarts(step: &v1::PlanStep) -> bool {
    matches!(step.method(), v1::Method::Restart | v1::Method::Overlap)
}

async fn decide(args: &DeployArgs, preview: Preview, risks: &[Risk]) -> anyhow::Result<Next> {
    let next = match preview.plan {
        Some(plan) if would_be_refused(&plan) => {
            let refusal = Message::from("the checks refuse this deploy; nothing was deployed");
            return Err(if args.hot {
                refusal.with_hint("remove --hot to allow a restart")
            } else {
                refusal
            }
            .into());
        }
        // The cluster lets new settings restart an app even with `method = "hot"`, or they could never change.
        Some(plan) if args.hot && plan.steps.iter().any(restarts) => {
            bail!("this deploy needs a restart, so nothing was deployed"; hint: "remove --hot")
        }
        None if preview.changed_keys.is_empty() => return Ok(Next::End),
        _ if args.dry_run => return Ok(Next::End),
        Some(plan) => Next::Start { plan: plan.id, changes_spec: !preview.changed_keys.is_empty() },
        None => Next::ApplySpec,
    };
    if args.yes && !risks.is_empty() {
        return Err(risk::refusal(risks, NOTHING));
    }
    ensure!(args.yes || agrees(risk::question(risks)).await?, "cancelled; nothing was deployed");
    Ok(next)
}

/// The release that another environment is committed to.
async fn running_in(environment: &str, scope: &Scope) -> anyhow::Result<Offer> {
    let (project, global) = (scope.project()?, &scope.global);
    ensure!(global.target.env.as_deref() != Some(environment), "--from and --env name the same environment");
    let found = async {
        let session = scope.connect_to_source(environment).await?;
        deployer(&session).await?;
        let app = Deployed::read(&session, &project.select(Some(environment))?.spec.name).await?.app;
        let app = app.filter(|app| !app.current.is_empty()).context("nothing has been deployed there")?;
        Offer::of_cluster(session, app).await
    };
    found.await.with_context(|| format!("cannot take the release from {environment}"))
}
