//! Gathers everything that the plan needs, and changes nothing.

use super::args::SetupArgs;
use crate::error::describe;
use crate::hosts::failure::Failure;
use crate::hosts::package::Package;
use crate::hosts::ports::PortsFlag;
use crate::hosts::setup::access::{self, Access};
use crate::hosts::setup::apply::Work;
use crate::hosts::setup::builder::{self, Choice, Laptop};
use crate::hosts::setup::plan::{self, Plan};
use crate::hosts::setup::request::Request;
use crate::hosts::setup::step::Step;
use crate::hosts::setup::toolchain::Toolchain;
use crate::hosts::setup::{addresses, probe};
use crate::hosts::survey::Survey;
use crate::hosts::tunnel;
use crate::output::human;
use crate::project::Selected;
use crate::prompt::confirm::agrees;
use crate::scope::Scope;
use crate::ssh::Host;
use relupd_core::ensure;
use relupd_core::ids::AppName;
use relupd_core::spec::AppSpec;
use std::collections::BTreeMap;

pub(super) async fn prepare(
    args: &SetupArgs,
    scope: &Scope,
    access: &Access,
    selected: Option<&Selected>,
    failures: &mut Vec<Failure>,
) -> anyhow::Result<Work> {
    let format = scope.global.output;
    let spec = selected.map(|selected| &selected.spec);
    let ports = ports_flag(args, spec)?;
    let given = args.package.as_deref().map(Package::read).transpose()?;
    let ci_keys = args.ci_key.as_deref().map(tunnel::read_keys).transpose()?;
    let hosts = access::distinct(args.hosts.iter().chain(access.ssh()).cloned());
    format.progress(&format!("Inspecting {}...", human::count(hosts.len(), "host")));
    let survey =
        Survey::of(&hosts, access.cluster(), spec.map_or("", |spec| spec.name.as_str()), format).await;
    failures.extend(survey.failures);
    let mut shells = BTreeMap::new();
    let mut usable = Vec::new();
    for (shell, facts) in survey.hosts {
        usable.push((shell.host.clone(), facts));
        shells.insert(shell.host.clone(), shell);
    }
    let request = Request {
        named: &args.hosts,
        context: &access.context,
        cluster: access.cluster(),
        network: args.network,
        spec,
        ports,
        proxy: (args.proxy || args.no_proxy).then_some(args.proxy),
        // A restore has already removed those nodes.
        lost: if args.restore.is_some() { &[] } else { &args.lost },
        removed_app: args.remove_app.as_ref().map(AppName::as_str),
    };
    let mut plan = plan::make(&request, usable, failures)?;
    for node in &mut plan.nodes {
        addresses::find_public(node).await;
    }
    let network = probe::run(&plan, &shells).await;
    failures.extend(network.failures);
    plan.leave_out(failures);
    ensure!(!plan.nodes.is_empty(), "no host can be set up");
    plan::add_tunnel_steps(&mut plan, ci_keys.as_deref());
    let installs = plan.nodes.iter().any(|node| node.steps.contains(&Step::Install));
    let package = installs.then(|| Package::choose(given, &plan.architecture)).transpose()?;
    let operator = access.new_operator(plan.nodes.iter().find_map(|node| node.facts.operators.as_deref()));
    let built = selected.filter(|selected| selected.build.host.is_none());
    let current = access.builder().filter(|builder| !plan.replaces(builder));
    let builder = choose_builder(args, scope, built, &mut plan, current, failures).await?;
    let mut work = Work {
        plan,
        shells,
        package,
        operator,
        role: args.role,
        replaces_ci_key: ci_keys.is_some(),
        named: args.hosts.clone(),
        is_restored: args.restore.is_some(),
        problems: Vec::from_iter(network.between_members),
        firewall: network.remedies,
        toolchain: None,
        trusts_upgrade_key: args.trust_upgrade_key,
        changes_builder: builder.as_ref() != access.builder(),
        builder,
        format,
        timeout: scope.global.timeout,
    };
    if let Err(error) = equip_builder(&mut work, scope, built).await {
        work.problems.push(describe(&error));
    }
    Ok(work)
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

/// Returns the host that is to build for this machine. `built` is the project, unless it has its own build host.
async fn choose_builder(
    args: &SetupArgs,
    scope: &Scope,
    built: Option<&Selected>,
    plan: &mut Plan,
    current: Option<&Host>,
    failures: &[Failure],
) -> anyhow::Result<Option<Host>> {
    if args.no_builder {
        return Ok(None);
    }
    // That host's own failure says what to do.
    if failures
        .iter()
        .any(|failure| args.builder.as_ref() == Some(&failure.host) && args.hosts.contains(&failure.host))
    {
        return Ok(current.cloned());
    }
    let program =
        built.zip(scope.project.as_ref()).map(|(built, project)| built.build.program(project.directory()));
    let obstacle = program.and_then(|program| Laptop::inspect(program).obstacle(&plan.nodes));
    match builder::choose(&plan.nodes, args.builder.as_ref(), current, obstacle)? {
        Choice::Nobody => Ok(None),
        Choice::Use(host) => Ok(Some(host)),
        Choice::Offer { host, obstacle } => {
            // --yes is consent to the plan, and not to running other people's code on a server.
            if args.yes || args.dry_run || !agrees(builder::question(&host, &obstacle)).await? {
                plan.notes.push(builder::without_builder(&host, &obstacle));
                return Ok(None);
            }
            Ok(Some(host))
        }
    }
}

/// Adds what the builder lacks for the project. Fails if no toolchain fits.
async fn equip_builder(work: &mut Work, scope: &Scope, built: Option<&Selected>) -> anyhow::Result<()> {
    let nodes = &mut work.plan.nodes;
    let Some(index) = nodes.iter().position(|node| work.builder.as_ref() == Some(&node.host)) else {
        return Ok(());
    };
    plan::add_builder(&mut nodes[index]);
    let Some(Selected { spec, build, .. }) = built else { return Ok(()) };
    let project = scope.project()?;
    let hosts = Vec::from_iter(nodes.iter().filter(|node| node.runs(spec)));
    let toolchain =
        Toolchain::choose((project, scope.global.environment()), build, &nodes[index], &hosts).await?;
    plan::add_builder_packages(&mut nodes[index], &toolchain.build, build.tool_in(project.directory()));
    work.toolchain = Some(toolchain);
    Ok(())
}
