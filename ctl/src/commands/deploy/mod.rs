//! `relupctl deploy`: builds, pushes, plans, asks and rolls out. Until the rollout starts, only the catalog of releases
//! changes.

mod address;
mod args;
mod decision;
mod gather;
mod https;
mod only_newer;
mod peers;
mod proxies;
mod remote_hosts;
mod reverts;
mod risks;
mod secrets;

pub(crate) use args::DeployArgs;

use crate::connection::Session;
use crate::error::exit::Exit;
use crate::error::suggestions;
use crate::hosts::site_access;
use crate::project::Selected;
use crate::prompt::confirm::agrees;
use crate::prompt::risk::{Consent, Risks, refusal};
use crate::rollout::deployed::Deployed;
use crate::rollout::watch::Background;
use crate::rollout::{start, watch};
use crate::scope::Scope;
use crate::view;
use crate::view::certificate::note_problems;
use decision::{Decision, NOTHING, Next};
use relupd_core::{bail, ensure};
use std::io::{self, IsTerminal as _};

pub(crate) async fn run(args: DeployArgs, scope: &Scope) -> anyhow::Result<Exit> {
    suggestions::deploy_with(args.repeated());
    let selected = scope.select()?;
    ensure!(
        args.yes || args.dry_run || io::stdin().is_terminal(),
        "cannot ask for confirmation: stdin is not a terminal";
        hint: "pass --yes to deploy, or --dry-run to see the plan"
    );
    let mut consent = args.offered_in(Consent::new(scope.global.output, args.yes));
    let prepared = async {
        let session = scope.connect().await?;
        anyhow::Ok((prepare(&args, scope, &selected, &session, &mut consent).await?, session))
    };
    let (prepared, session) = tokio::select! {
        // The build tool gets the signal too, and must not be reported as failed.
        biased;
        _ = tokio::signal::ctrl_c() => {
            scope.global.output.note("");
            bail!("interrupted; nothing was deployed")
        }
        prepared = Box::pin(prepared) => prepared?,
    };
    let Some((next, shown_reasons)) = prepared else { return Ok(Exit::Done) };
    let (format, is_local) = (session.format, scope.global.target.local);
    let is_idle = matches!(next, Next::End);
    // The checks of a rollout refuse an open port themselves.
    if !args.dry_run && !matches!(next, Next::Start { .. }) {
        site_access::refuse_open_ports(&session, &selected.spec).await?;
    }
    let rules_before = site_access::stored_rules(&session, &selected.spec).await;
    let exit = match next {
        Next::Start { plan, changes_spec } => {
            let started = start::request(&session, plan, args.exception.clone(), &mut consent).await?;
            let background = Background { shown_reasons, changes_spec };
            watch::run_after(session.clone(), view::rollout::summary(&started)?.id.clone(), background)
                .await?
        }
        Next::ApplySpec => {
            start::apply_spec(&session, &selected.text, &mut consent).await?;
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
    if exit == Exit::Done && !args.dry_run {
        site_access::confirm_spec(&session, &selected.spec, rules_before.as_ref(), is_idle).await?;
    }
    let mut proxied = None;
    if selected.spec.proxy.is_some() && exit == Exit::Done && !args.dry_run {
        let app = https::wait(&session, &selected.spec).await;
        proxied = Some(proxies::confirm(&session, app).await?);
    }
    if is_local && exit == Exit::Done {
        format.note(address::local(scope.project()?, &selected.spec, !args.dry_run)?);
    } else if let Some(app) = proxied {
        note_problems(format, &app);
        let warnings = https::wait_for_hosts(&session, &app).await;
        warnings.iter().for_each(|warning| format.note(warning.clone().context("warning")));
        if !is_idle && warnings.is_empty() {
            format.note(address::proxied(&session, &selected.spec, &app.certificates).await);
        }
    }
    Ok(exit)
}

/// Gathers the facts, shows the plan, and asks whether to continue. Also returns the reasons for a restart that it has
/// shown. `None` if a later commit is deployed.
async fn prepare(
    args: &DeployArgs,
    scope: &Scope,
    selected: &Selected,
    session: &Session,
    consent: &mut Consent,
) -> anyhow::Result<Option<(Next, Vec<String>)>> {
    let spec = &selected.spec;
    let Some(facts) = gather::facts(args, scope, selected, session).await? else { return Ok(None) };
    let app = facts.deployed.app.as_ref();
    let preview = decision::preview(spec, &facts);
    session.format.print_next(&preview, |preview| view::deploy::preview(preview, app, session.verbose))?;
    let Decision { next, question } = decision::decide(args, &facts)?;
    if let Some(question) = question {
        ensure!(agrees(question).await?, "cancelled; nothing was deployed");
    }
    consent.accept_all(&facts.risks);

    // The cluster refuses a plan if the app has changed since the plan was made. This covers the time before that, and a
    // spec that is applied without a plan.
    if next != Next::End
        && !args.force
        && let Some(risk) =
            Deployed::read(session, &spec.name, args.wait).await?.change_since(&facts.deployed)
    {
        return Err(refusal(Risks::of([risk]).found, NOTHING));
    }
    Ok(Some((next, facts.planned.plan.as_ref().map(view::plan::restart_reasons).unwrap_or_default())))
}
