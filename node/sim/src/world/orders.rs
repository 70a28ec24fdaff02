//! Turns operators' orders into commands.

use crate::chores::Chore;
use crate::deploys::Deploy;
use crate::genesis;
use crate::host::VARIABLE;
use crate::intervention::OperatorOrder;
use crate::random::Random;
use relupd_core::format::Format;
use relupd_core::ids::{AppName, CommandId, NodeId, RolloutId};
use relupd_core::rollout::arrange::Skips;
use relupd_core::rollout::plan::{self, Draft, Goal};
use relupd_core::scheduler::hosts::for_plan;
use relupd_core::spec::{AppSpec, UpgradePolicy};
use relupd_core::state::ClusterState;
use relupd_core::state::command::{Admission, Command};
use relupd_core::state::node::Drain;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::task::TaskEnd;
use relupd_core::state::rollout::{Proposal, Rollout};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The orders needed to keep a rollout or a rotation from waiting forever, or a node from staying drained.
pub(super) fn awaited_orders(state: &ClusterState) -> Vec<OperatorOrder> {
    let is_drained =
        |host: &usize| state.present(genesis::node_id(*host)).is_ok_and(|record| record.drain.is_some());
    let drained = (0..state.nodes.len()).filter(is_drained);
    let mut orders: Vec<_> = drained.map(|host| OperatorOrder::Undrain { host }).collect();
    if state.authority.rotation.as_ref().is_some_and(|rotation| rotation.pending_operators().next().is_some())
    {
        orders
            .push(OperatorOrder::Chore { app: "any".parse().expect("a name"), chore: Chore::SkipOperators });
    }
    for rollout in state.rollouts.values().filter(|rollout| !rollout.phase.is_terminal()) {
        let app = rollout.plan.app.clone();
        if open_task(rollout).is_some() {
            let again = rollout.sequence % 2 == 0;
            orders.push(OperatorOrder::SettleTask { app: app.clone(), again });
        }
        if rollout.paused.is_some() {
            orders.push(OperatorOrder::Resume { app });
        } else if !rollout.promoted {
            orders.push(OperatorOrder::Promote { app });
        }
    }
    orders
}

/// Drafts a plan. Every `deploy` and half of the other plans are made as `deploy`, `app restart` and `rollback` make
/// them: they leave out the `dead` hosts, and sometimes one more. Such a deploy retries a quarantined release.
pub(super) fn draft_for(
    state: &ClusterState,
    app: &AppName,
    goal: &Goal,
    deploy: Option<&Deploy>,
    dead: Vec<usize>,
    random: &mut Random,
) -> Result<Draft, Rejection> {
    if deploy.is_none() && random.chance(500) {
        return plan::draft(state, app, goal);
    }
    let proposal = match goal {
        Goal::Version(version) => {
            let mut spec = state.app(app)?.spec.clone();
            if let Some(edit) = deploy.and_then(|deploy| deploy.edit) {
                edit.apply_to(&mut spec);
            }
            let manifest = state.release(&spec.release, version)?.id.manifest;
            let retries = state.quarantine.contains_key(&manifest);
            let method = deploy.and_then(|deploy| deploy.method);
            let is_alive = |node: &NodeId| dead.iter().all(|host| genesis::node_id(*host) != *node);
            let free =
                state.present_nodes().map(|node| node.id).filter(is_alive).map(|node| (node, 0)).collect();
            let hosts = for_plan(state, &spec, &free)?;
            Some(Arc::new(Proposal { spec, method, lifts: retries.then_some(manifest), hosts }))
        }
        _ => None,
    };
    let supposed = proposal.as_ref().map(|proposal| state.supposing(proposal)).transpose()?;
    let state = supposed.as_ref().unwrap_or(state);
    let mut draft = plan::draft(state, app, goal)?;
    if genesis::is_clustered(&state.app(app)?.spec) {
        draft.exemptions.migrates = draft.runs_tasks && random.chance(300);
        draft.exemptions.allows_downtime = random.chance(100);
    } else if draft.purpose == Purpose::Rollback {
        draft.exemptions.allows_downtime = random.chance(300);
    }
    let requested = random.pick(&draft.steps).map(|step| step.node).filter(|_| random.chance(200));
    let dead = dead.into_iter().map(|host| (genesis::node_id(host), Duration::ZERO)).collect();
    Draft { proposal, ..draft }.arranged(state, &Skips { requested: requested.into_iter().collect(), dead })
}

fn open_task(rollout: &Rollout) -> Option<CommandId> {
    let mut tasks = rollout.tasks.iter();
    tasks.find(|run| run.end.as_ref().is_some_and(TaskEnd::is_open)).map(|run| run.id)
}

/// `asked` is the node whose daemon has this state.
pub(super) fn command_for(
    order: &OperatorOrder,
    state: &ClusterState,
    asked: NodeId,
    needs_token: bool,
    hosts: &[(Format, SocketAddr)],
) -> Option<Command> {
    let rollout = |app: &AppName| -> Option<RolloutId> { state.apps.get(app)?.rollout };
    Some(match order {
        OperatorOrder::Roll { .. } | OperatorOrder::Deploy { .. } => return None,
        OperatorOrder::Freeze { app, on } => {
            Command::SetFreeze { app: app.clone(), reason: on.then(|| "a sale".to_owned()) }
        }
        OperatorOrder::Pause { app } => Command::Pause { rollout: rollout(app)? },
        OperatorOrder::Resume { app } => Command::Resume { rollout: rollout(app)? },
        OperatorOrder::Promote { app } => Command::Promote { rollout: rollout(app)? },
        OperatorOrder::SettleTask { app, again } => {
            let rollout = state.rollout(rollout(app)?).ok()?;
            Command::SettleTask { rollout: rollout.id, task: open_task(rollout)?, again: *again }
        }
        OperatorOrder::Abort { app, mode } => Command::Abort { rollout: rollout(app)?, mode: *mode },
        OperatorOrder::LiftQuarantines => {
            Command::LiftQuarantine { digest: *state.quarantine.keys().next()? }
        }
        OperatorOrder::Repair { host, app } => {
            Command::RepairNode { node: genesis::node_id(*host), app: Some(app.clone()) }
        }
        OperatorOrder::SetRunning { app, running } => {
            Command::SetRunning { app: app.clone(), running: *running }
        }
        OperatorOrder::Apply { app } => {
            // `basis` increases with each change, so every spec is different.
            let known = state.apps.get(app)?;
            let basis = known.basis;
            let spec = genesis::spec(app.as_str(), &mut Random::new(basis, "another policy"));
            // An app stays behind the proxy, and keeps its way of restarting.
            let spec = if known.spec.is_behind_proxy() {
                let upgrade = UpgradePolicy { overlap: known.spec.upgrade.overlap.clone(), ..spec.upgrade };
                genesis::behind_proxy(AppSpec { upgrade, ..spec })
            } else {
                genesis::with_overlap(spec, &mut Random::new(basis, "lives"))
            };
            let instances = known.spec.instances.map(|instances| if instances == 1 { 2 } else { 1 });
            let spec = AppSpec { instances, schedules: known.spec.schedules.clone(), ..spec };
            Command::ApplyApp { spec: genesis::with_tasks(spec, &mut Random::new(basis, "tasks")) }
        }
        OperatorOrder::Configure { app, value } => {
            let mut spec = state.apps.get(app)?.spec.clone();
            spec.environment.insert(VARIABLE.to_owned(), value.to_string());
            Command::ApplyApp { spec }
        }
        OperatorOrder::End { app, removal } => Command::RemoveApp { app: app.clone(), removal: *removal },
        OperatorOrder::Create { spec } if state.apps.contains_key(&spec.name) => return None,
        OperatorOrder::Create { spec } => Command::ApplyApp { spec: (**spec).clone() },
        OperatorOrder::Push { app } => {
            let spec = &state.apps.get(app)?.spec;
            Command::RegisterRelease {
                release: genesis::record(spec, &genesis::version(genesis::VERSIONS[0])),
                replaces: false,
            }
        }
        OperatorOrder::Describe { host } => {
            let (reads, address) = hosts[*host];
            let node = genesis::admission(*host, reads);
            Command::DescribeNode {
                node: node.id,
                address,
                labels: node.labels,
                daemon_version: "0.2.0".to_owned(),
                reads: node.reads,
            }
        }
        OperatorOrder::Join { host } if needs_token => Command::IssueToken { token: genesis::token(*host) },
        OperatorOrder::Join { host } => {
            let (reads, address) = hosts[*host];
            let node = Admission { address, ..genesis::admission(*host, reads) };
            Command::AdmitNode { token: genesis::token(*host).id, node }
        }
        OperatorOrder::RaiseFormat => Command::RaiseFormat { to: Format::NEWEST },
        OperatorOrder::Remove { host } => {
            let unavailable = Some(state.unavailable());
            Command::RemoveNode { node: genesis::node_id(*host), unavailable }
        }
        OperatorOrder::Drain { host, keeps_apps } => Command::DrainNode {
            node: genesis::node_id(*host),
            drain: Drain { until: None, keeps_apps: *keeps_apps },
            unavailable: None,
        },
        OperatorOrder::Chore { app, chore } => chore.command(state, app, asked)?,
        OperatorOrder::Undrain { host } => Command::UndrainNode { node: genesis::node_id(*host), due: None },
    })
}
