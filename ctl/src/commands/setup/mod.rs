//! `relupctl setup`: takes bare hosts to a cluster that is ready for a deploy. Nothing changes until the user agrees.

mod args;
mod prepare;
mod text;

pub(crate) use args::SetupArgs;

use crate::error::exit::Exit;
use crate::hosts::failure::Failure;
use crate::hosts::setup::access::Access;
use crate::hosts::setup::restore::Restore;
use crate::hosts::tunnel;
use crate::output::{OutputFormat, human};
use crate::prompt::confirm::agrees;
use crate::scope::Scope;
use relupd_core::{ensure, message};
use serde_json::json;
use std::io::{self, IsTerminal as _};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) async fn run(args: SetupArgs, scope: &Scope) -> anyhow::Result<Exit> {
    let (mut failures, mut interrupts) = (Vec::new(), signal(SignalKind::interrupt())?);
    let result = tokio::select! {
        // ssh may get the signal too, and its host must not be reported as failed.
        biased;
        _ = interrupts.recv() => {
            scope.global.output.note("");
            Err(message!("interrupted"; hint: "run the same command again to continue").into())
        }
        result = Box::pin(set_up(&args, scope, &mut failures)) => result,
    };
    // These are often the reason for the error.
    result.map_err(|error| match scope.global.output {
        OutputFormat::Json => {
            failures.iter().fold(error, |error, failure| error.context(text::failure("host", failure)))
        }
        OutputFormat::Table => {
            show(&args, scope, &failures);
            error
        }
    })
}

/// `unshown` holds the failures that the user has not seen yet.
async fn set_up(args: &SetupArgs, scope: &Scope, unshown: &mut Vec<Failure>) -> anyhow::Result<Exit> {
    let format = scope.global.output;
    let mut access = load_access(scope)?;
    ensure!(
        !args.hosts.is_empty() || !access.ssh().is_empty(),
        "no hosts are given, and context {} names none", access.context;
        hint: "run `relupctl setup USER@HOST...`"
    );
    ensure!(
        args.yes || args.dry_run || io::stdin().is_terminal(),
        "cannot ask for confirmation: stdin is not a terminal";
        hint: "pass --yes to proceed, or --dry-run to see the plan"
    );
    let selected = scope.project.as_ref().map(|_| scope.select()).transpose()?;
    // The project of a removed app must not prepare it again.
    let selected = selected.filter(|selected| args.remove_app.as_ref() != Some(&selected.spec.name));
    if let Some(file) = &args.restore {
        let restore = Restore {
            file,
            decrypt_with: args.decrypt_with.as_deref(),
            hosts: &args.hosts,
            package: args.package.as_deref(),
            lost: &args.lost,
            keep_operators: &args.keep_operators,
            is_confirmed: args.yes,
        };
        restore.run(&mut access, format).await?;
    }
    let work = prepare::prepare(args, scope, &access, selected.as_ref(), unshown).await?;
    let spec = selected.map(|selected| selected.spec);
    let preview = work.preview(&access.context, unshown);
    format.print_next(&preview, |_| {
        text::plan(&work, &access.context, spec.as_ref(), args.remove_app.is_some())
    })?;
    show(args, scope, unshown);
    let firewall = text::firewall(&work.firewall);
    firewall.iter().for_each(|commands| format.progress(commands));
    let left_out = std::mem::take(unshown);
    let is_named = |failure: &&Failure| args.hosts.contains(&failure.host);
    if args.dry_run {
        let is_complete = work.plan.unplaced.is_none()
            && work.problems.is_empty()
            && !work.plan.has_proxy_conflict()
            && work.ci_key_problem().is_none()
            && !left_out.iter().any(|failure| is_named(&failure));
        return Ok(if is_complete { Exit::Done } else { Exit::Incomplete });
    }
    let changes = work.changes_anything();
    ensure!(
        args.yes || !changes || agrees("Continue? [y/N] ".into()).await?,
        "cancelled; nothing was changed"
    );
    let outcome = work.run(&mut access, unshown).await?;
    let ready = work.plan.nodes.len() - unshown.len();
    let failures: Vec<&Failure> = left_out.iter().filter(is_named).chain(unshown.iter()).collect();
    let unready = Vec::from_iter(work.problems.iter().cloned().chain(outcome.toolchain_problem));
    let result = json!({
        "cluster": outcome.cluster_id,
        "context": access.context,
        "ready": ready,
        "changed": changes,
        "failures": failures,
        "unplaced": work.plan.unplaced,
        "without_ci_key": outcome.without_ci_key,
        "not_serving": outcome.not_serving,
        "problems": unready,
        "dns_records": outcome.dns_records,
    });
    let is_ready = unready.is_empty() && firewall.is_none();
    format.print_next(&result, |_| {
        let unchanged =
            if changes || work.plan.has_proxy_conflict() || !is_ready { "" } else { "nothing to do; " };
        let but = if work.plan.unplaced.is_some() { ", but none for this app" } else { "" };
        let state = if is_ready && outcome.not_serving.is_empty() { "ready" } else { "set up" };
        format!("{unchanged}{} {state} in context {}{but}", human::count(ready, "host"), access.context)
    })?;
    for app in &outcome.not_serving {
        format.note(app.message().context("warning"));
    }
    let mut advice = String::from_iter(text::dns(&outcome.dns_records));
    if changes {
        advice.extend(firewall);
    }
    if !advice.is_empty() {
        format.progress(&advice);
    }
    let old_key = tunnel::not_replaced(&outcome.without_ci_key);
    let problems = Vec::from_iter(work.plan.unplaced.iter().cloned().chain(old_key).chain(unready));
    for problem in &problems {
        format.note(problem.clone().context("error"));
    }
    if problems.is_empty() && failures.is_empty() {
        spec.inspect(|spec| format.note(text::next_step(spec)));
        return Ok(Exit::Done);
    }
    // The earlier ones are repeated if progress has scrolled them away.
    let repeated = if changes { failures } else { unshown.iter().collect() };
    repeated.iter().for_each(|failure| format.note(text::failure("error", failure)));
    format.note("after you fix this, run the same command again");
    Ok(Exit::Incomplete)
}

fn load_access(scope: &Scope) -> anyhow::Result<Access> {
    let target = &scope.global.target;
    ensure!(!target.local, "--local needs no setup"; hint: "run `relupctl deploy --local`");
    ensure!(
        !target.overrides_contexts(),
        "setup saves a context, but an identity or a socket is given, which later commands would use instead";
        hint: "drop that flag, or unset RELUPCTL_IDENTITY, RELUPCTL_IDENTITY_DATA and RELUPCTL_SOCKET"
    );
    ensure!(
        target.ssh.is_empty(),
        "setup takes its hosts as arguments";
        hint: "drop --ssh, or unset RELUPCTL_SSH"
    );
    let Some(context) = scope.spec_context()? else { return Access::load(target.context.clone(), false) };
    target.expect_context(&context)?;
    Access::load(Some(context), target.env.is_some())
}

/// A host that only the context names may be a jump host, or deleted, so it does not fail the command.
fn show(args: &SetupArgs, scope: &Scope, failures: &[Failure]) {
    for failure in failures {
        let label = if args.hosts.contains(&failure.host) { "error" } else { "skipped" };
        scope.global.output.note(text::failure(label, failure));
    }
}
