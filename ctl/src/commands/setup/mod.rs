//! `relupctl setup`: takes bare hosts to a cluster that is ready for a deploy. Nothing changes until the user agrees.

mod access;
mod app;
mod apply;
mod builder;
mod ci;
mod facts;
mod network;
mod package;
mod plan;
pub(super) mod ports;
pub(super) mod posix;
mod probe;
pub(super) mod proxy;
pub(super) mod shell;
mod survey;
mod text;

use super::confirm::agrees;
use super::operator::RoleArg;
use super::scope::Scope;
use crate::error::describe;
use crate::exit::Exit;
use crate::human;
use crate::output::OutputFormat;
use crate::project::{Build, Project};
use crate::ssh::Host;
use access::Access;
use relupd_core::{ensure, message};

use apply::Work;
use builder::{Choice, Laptop};
use clap::Args;
use ipnet::IpNet;
use package::Package;
use plan::{Failure, Plan, Request};
use ports::PortsFlag;
use relupd_core::spec::AppSpec;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// Hosts to add, as you pass them to ssh; those of the context are always included
    #[arg(value_name = "[USER@]HOST")]
    hosts: Vec<Host>,
    /// Network on which the nodes talk to each other, e.g. 10.0.0.0/24 [default: the private one that they share]
    #[arg(long, value_name = "CIDR", value_parser = network::parse)]
    network: Option<IpNet>,
    /// Debian package to install [default: the one next to relupctl, or in target/]
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// Let this ssh public key log in as relupd-tunnel, only to forward to the API
    #[arg(long, value_name = "FILE")]
    ci_key: Option<PathBuf>,
    /// Let your identity sign packages for `relupctl cluster upgrade`, which the hosts install as root
    #[arg(long)]
    trust_upgrade_key: bool,
    /// Build on this host from now on, instead of on this machine
    #[arg(long, value_name = "[USER@]HOST")]
    builder: Option<Host>,
    /// Build on this machine, even if it seems unable to build for the hosts
    #[arg(long, conflicts_with = "builder")]
    no_builder: bool,
    /// Close the app's own ports to other hosts, so that clients must use the proxy [default: only for a new app]
    #[arg(long)]
    close_ports: bool,
    /// Open the ports that setup has closed for the app, and leave them open from now on
    #[arg(long, conflicts_with = "close_ports")]
    open_ports: bool,
    /// Role of your identity, if setup creates one [default: admin]
    #[arg(long, value_enum)]
    role: Option<RoleArg>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Inspect the hosts and show the plan, but change nothing
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(args: SetupArgs, scope: &Scope) -> anyhow::Result<Exit> {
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
    let (spec, build) = selected.map(|selected| (selected.spec, selected.build)).unzip();
    let mut work = prepare(args, scope, &access, spec.as_ref(), unshown).await?;
    let project = scope.project.as_ref().map(Project::directory).zip(build.as_ref());
    work.builder = add_builder(args, &mut work.plan, access.builder(), project).await?;
    work.changes_builder = work.builder.as_ref() != access.builder();
    let preview = work.preview(&access.context, unshown);
    format.print_next(&preview, |_| text::plan(&work, &access.context, spec.as_ref()))?;
    show(args, scope, unshown);
    let left_out = std::mem::take(unshown);
    let is_named = |failure: &&Failure| args.hosts.contains(&failure.host);
    if args.dry_run {
        let is_complete = work.plan.unplaced.is_none()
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
    let result = json!({
        "cluster": outcome.cluster_id,
        "context": access.context,
        "ready": ready,
        "changed": changes,
        "failures": failures,
        "unplaced": work.plan.unplaced,
        "without_ci_key": outcome.without_ci_key,
        "not_serving": outcome.not_serving,
    });
    format.print_next(&result, |_| {
        let unchanged = if changes || work.plan.has_proxy_conflict() { "" } else { "nothing to do; " };
        let but = if work.plan.unplaced.is_some() { ", but none for this app" } else { "" };
        let state = if outcome.not_serving.is_empty() { "ready" } else { "set up" };
        format!("{unchanged}{} {state} in context {}{but}", human::count(ready, "host"), access.context)
    })?;
    for app in &outcome.not_serving {
        format.note(app.message().context("warning"));
    }
    let old_key = ci::not_replaced(&outcome.without_ci_key);
    let problems = Vec::from_iter(work.plan.unplaced.iter().cloned().chain(old_key));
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
    let Some(environment) = &target.env else { return Access::load(target.context.clone(), false) };
    let context = scope.project()?.context(environment)?;
    target.expect_context(&context)?;
    Access::load(Some(context), true)
}

fn ports_flag(args: &SetupArgs, spec: Option<&AppSpec>) -> anyhow::Result<Option<PortsFlag>> {
    if args.close_ports {
        ensure!(
            spec.is_some_and(AppSpec::is_behind_proxy),
            "--close-ports needs a spec with [proxy]";
            hint: "run it in the project of an app that is behind the proxy"
        );
        return Ok(Some(PortsFlag::Close));
    }
    if args.open_ports {
        ensure!(spec.is_some(), "--open-ports needs a spec"; hint: "run it in the app's project");
        return Ok(Some(PortsFlag::Open));
    }
    Ok(None)
}

async fn prepare(
    args: &SetupArgs,
    scope: &Scope,
    access: &Access,
    spec: Option<&AppSpec>,
    failures: &mut Vec<Failure>,
) -> anyhow::Result<Work> {
    let format = scope.global.output;
    let ports = ports_flag(args, spec)?;
    let given = args.package.as_deref().map(Package::read).transpose()?;
    let ci_keys = args.ci_key.as_deref().map(ci::read_keys).transpose()?;
    let hosts = access::distinct(args.hosts.iter().chain(access.ssh()).cloned());
    format.progress(&format!("Inspecting {}...", human::count(hosts.len(), "host")));
    let inspected = survey::inspect(&hosts, spec.map_or("", |spec| spec.name.as_str())).await?;
    let (mut shells, mut usable) = (BTreeMap::new(), Vec::new());
    for (host, result) in hosts.into_iter().zip(inspected) {
        match result {
            Ok((shell, facts)) => {
                shells.insert(host.clone(), shell);
                usable.push((host, facts));
            }
            Err(error) => failures.push(Failure { host, error: describe(&error) }),
        }
    }
    let request = Request {
        named: &args.hosts,
        context: &access.context,
        cluster: access.cluster(),
        network: args.network,
        spec,
        ports,
    };
    let mut plan = plan::make(&request, usable, failures)?;
    failures.extend(probe::run(&plan.nodes, &shells).await);
    plan.nodes.retain(|node| failures.iter().all(|failure| failure.host != node.host));
    ensure!(!plan.nodes.is_empty(), "no host can be set up");
    let installs = plan.nodes.iter().any(|node| node.installs);
    let package = installs.then(|| Package::choose(given, &plan.architecture)).transpose()?;
    let operator = access.new_operator(plan.nodes.iter().find_map(|node| node.facts.operators.as_deref()));
    Ok(Work {
        plan,
        shells,
        package,
        operator,
        role: args.role,
        ci_keys,
        trusts_upgrade_key: args.trust_upgrade_key,
        builder: None,
        changes_builder: false,
        format,
        timeout: scope.global.timeout,
    })
}

/// Returns the host that is to build for this machine, and adds what it lacks for the project to the plan.
async fn add_builder(
    args: &SetupArgs,
    plan: &mut Plan,
    current: Option<&Host>,
    project: Option<(&Path, &Build)>,
) -> anyhow::Result<Option<Host>> {
    if args.no_builder {
        return Ok(None);
    }
    let project = project.filter(|(_, build)| build.host.is_none());
    let obstacle = project
        .and_then(|(directory, build)| Laptop::inspect(build.program(directory)).obstacle(&plan.nodes));
    let host = match builder::choose(&plan.nodes, args.builder.as_ref(), current, obstacle)? {
        Choice::Nobody => return Ok(None),
        Choice::Use(host) => host,
        Choice::Offer { host, obstacle } => {
            // --yes is consent to the plan, and not to running other people's code on a server.
            if args.yes || args.dry_run || !agrees(builder::question(&host, &obstacle)).await? {
                plan.notes.push(builder::without_builder(&host, &obstacle));
                return Ok(None);
            }
            host
        }
    };
    if let Some(node) = plan.nodes.iter_mut().find(|node| node.host == host) {
        node.prepares_builds = !(node.facts.build.is_builder && node.facts.build.is_allowed);
        if let Some((directory, build)) = project {
            node.require_packages(builder::packages(build, build.tool_in(directory)));
        }
    }
    Ok(Some(host))
}

/// A host that only the context names may be a jump host, or gone for good, so it does not fail the command.
fn show(args: &SetupArgs, scope: &Scope, failures: &[Failure]) {
    for failure in failures {
        let label = if args.hosts.contains(&failure.host) { "error" } else { "skipped" };
        scope.global.output.note(text::failure(label, failure));
    }
}
