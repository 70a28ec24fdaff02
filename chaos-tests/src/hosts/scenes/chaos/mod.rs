//! Plays the cells of the matrix: starts a rollout under load, injects a fault, heals it, and checks what
//! relupd promises. Each cell begins where the last one ended.

pub mod cells;

use super::parts::{elixir, figures, settings};
use super::smoke;
use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::ctl::{PlanJson, RolloutJson};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::checks::{self, AcknowledgedCommands, RevokedOperator};
use crate::hosts::rig::install::WINDOW;
use crate::load::LoadClient;
use crate::report::{Figure, RunReport, Show};
use crate::{history, wait};
use anyhow::{Context as _, ensure};
use cells::{Cell, CellResults, RolloutMoment};
use relupd_sys::clock::monotonic;
use std::path::PathBuf;
use std::time::Duration;

/// Longer than an election, and than gossip needs to notice a missing node.
const FAULT_TIME: Duration = Duration::from_secs(3);

const MOMENT_PATIENCE: Duration = Duration::from_secs(60);

const VERSIONS: [&str; 2] = ["0.1.0", "0.2.0"];

/// Requests during hot rollouts without a fault, in a full run.
const REQUESTS: u64 = 100_000;

#[derive(Clone, Debug)]
pub struct ChaosOptions {
    pub cells: Vec<Cell>,
    /// These are all cells there are. Measurements without a fault then take longer, too.
    pub is_consistent: bool,
    /// Results are saved next to it.
    pub report: Option<PathBuf>,
    /// Continue where an earlier run stopped.
    pub goes_on: bool,
    /// Start no more cells after this time.
    pub limit: Option<Duration>,
}

/// Plays cells on fresh hosts, after what is measured without a fault.
pub async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    options: ChaosOptions,
    show: Show,
) -> anyhow::Result<RunReport> {
    let mut report = RunReport::default();
    let results = CellResults::new(options.report.clone(), options.is_consistent, &hosts.binaries().relupd)?;
    let mut acknowledged = AcknowledgedCommands::new(hosts);
    report.push(smoke::join_time(hosts.form().await?));
    hosts.set_up_app().await?;
    hosts.install_app(samples, &VERSIONS).await?;
    let requests = if options.is_consistent { REQUESTS } else { 0 };
    let (totals, current) = figures::roll_hot(hosts, VERSIONS, requests, show).await?;
    report.extend(totals.figures(requests.max(1)));
    report.push(smoke::exposure(hosts).await?);

    let cuts = if options.is_consistent { figures::ALL_CUTS } else { figures::SOME_CUTS };
    report.extend(figures::cut_leaders(hosts, &mut acknowledged, cuts).await?);
    report.extend(elixir::play(hosts, show).await?);
    report.extend(settings::play(hosts, current, show).await?);
    if options.is_consistent {
        report.extend(figures::false_deaths(hosts).await?);
    }
    if let Some(path) = &options.report {
        report.clone().write_into(path)?;
    }
    let revoked = RevokedOperator::add(hosts).await?;
    play_remaining(hosts, CellsToPlay { options, results, current, acknowledged, revoked, report }, show)
        .await
}

/// Plays only cells on fresh hosts, and may continue an earlier run.
pub async fn play_cells(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    options: ChaosOptions,
    show: Show,
) -> anyhow::Result<RunReport> {
    let relupd = &hosts.binaries().relupd;
    let results = match options.goes_on {
        true => CellResults::resume(options.report.clone(), relupd)?,
        false => CellResults::new(options.report.clone(), options.is_consistent, relupd)?,
    };
    hosts.form().await?;
    hosts.set_up_app().await?;
    hosts.install_app(samples, &VERSIONS).await?;
    let (acknowledged, revoked) = (AcknowledgedCommands::new(hosts), RevokedOperator::add(hosts).await?);
    let (current, report) = (VERSIONS[0], RunReport::default());
    play_remaining(hosts, CellsToPlay { options, results, current, acknowledged, revoked, report }, show)
        .await
}

/// The cells, and the state of the hosts after earlier measurements.
struct CellsToPlay {
    options: ChaosOptions,
    results: CellResults,
    current: &'static str,
    acknowledged: AcknowledgedCommands,
    revoked: RevokedOperator,
    report: RunReport,
}

async fn play_remaining(
    hosts: &mut ContainerHosts,
    cells: CellsToPlay,
    show: Show,
) -> anyhow::Result<RunReport> {
    let CellsToPlay { options, mut results, mut current, mut acknowledged, revoked, mut report } = cells;
    let ChaosOptions { cells, report: path, limit, .. } = options;
    let histories = path.as_ref().and_then(|path| path.parent()).map(|parent| parent.join("history.jsonl"));
    let began = monotonic();
    let cells = Vec::from_iter(cells.into_iter().filter(|cell| !results.has_played(*cell)));
    let mut left = cells.len();
    for cell in cells {
        if limit.is_some_and(|limit| monotonic().since(began) >= limit) {
            show.say("  the time is over; --go-on continues from here");
            break;
        }
        left -= 1;
        if let Some(why) = cell.fault.missing() {
            results.skip();
            show.say(&format!("  SKIPPED {cell}: {why}"));
            continue;
        }
        let begin = monotonic();
        let went = match play_cell(hosts, cell, current, &mut acknowledged).await {
            Ok(ended) => check_promises(hosts, &acknowledged, &revoked).await.map(|()| ended),
            Err(error) => Err(error),
        };
        match went {
            Ok(CellEnd { version, phase, was_late }) => {
                let (seconds, late) = (monotonic().since(begin).as_secs_f64(), [", late", ""]);
                let late = late[usize::from(!was_late)];
                show.confirmed(&format!("{cell}: {phase}, in {seconds:.0} s{late}"));
                current = version;
                results.record_success(cell, phase, was_late)?;
            }
            Err(error) => {
                show.say(&format!("  ✗ {cell}: {error:#}"));
                show.block(&hosts.journals().await);
                results.record_failure(format!("{cell}: {error:#}"))?;
                checks::heal_hosts(hosts).await.context("cannot heal the hosts after a failed cell")?;
                current = checks::wait_until_serving_one_of(hosts, &VERSIONS)
                    .await
                    .context("the hosts do not recover after a failed cell")?;
            }
        }
    }
    let lost = acknowledged.lost(hosts).await?;
    let calls = hosts.take_history();
    let mut part = RunReport::default();
    part.extend(history::figures(&calls, "", show));
    if let Some(path) = histories {
        history::write(&calls, &path)?;
    }
    part.note(format!("last command without acknowledgement: {:?}", acknowledged.last_refusal()));
    part.push(Figure::some("acknowledged_commands", acknowledged.count()));
    part.push(Figure::exactly("acknowledged_commands_lost", lost.len() as u64, 0));
    report.append(results.finish(part, left)?);
    Ok(report)
}

struct CellEnd {
    /// Version that every host runs afterwards.
    version: &'static str,
    phase: String,
    /// Whether the moment had passed when the fault struck.
    was_late: bool,
}

async fn play_cell(
    hosts: &mut ContainerHosts,
    cell: Cell,
    from: &'static str,
    acknowledged: &mut AcknowledgedCommands,
) -> anyhow::Result<CellEnd> {
    let to = if from == VERSIONS[0] { VERSIONS[1] } else { VERSIONS[0] };
    let status = hosts.wait_until_settled().await?;
    let leader = status.leader()?;
    let ctl = hosts.ctl(0)?;
    let plan = ctl.plan(APP, to).await?;
    let victim = cell.role.of(&plan.order(), leader).context("no host has that role")?;
    let victim = hosts.index_of(victim)?;
    let before = checks::app_vms(hosts).await?;

    let load = LoadClient::start(&hosts.apps(), &hosts.directory().join("load.log"))?;
    let id = ctl.start(&plan).await?;
    let was_late = !wait_for_moment(hosts, cell.moment, &id, &plan).await?;
    cell.fault.inject(hosts, victim, to).await?;
    let begin = monotonic();
    let other = (victim + 1) % hosts.all().len();
    while monotonic().since(begin) < FAULT_TIME {
        acknowledged.add_one(hosts).await?;
        checks::check_rollouts(&hosts.ctl(other)?).await?;
    }
    cell.fault.heal(hosts, victim).await?;
    hosts.wait_until_settled().await?;

    let rollout = hosts.ctl(0)?.watch_to_end(&id).await?;
    let phase = rollout.summary.phase.clone();
    let now = if phase == "completed" { to } else { from };
    checks::wait_until_serving(hosts, now)
        .await
        .with_context(|| format!("the rollout ended {phase}: {}", rollout.summary.reason))?;
    let record = load.stop().await?;
    ensure!(cell.may_end_in(&phase), "the rollout ended {phase}: {}", rollout.summary.reason);
    let at_once = record.nodes_failing_at_once(WINDOW);
    ensure!(at_once <= cell.max_failing_at_once(), "apps on {at_once} hosts failed at the same time");
    let spared = |index: &usize| *index != victim || !cell.fault.ends_the_app();
    let after = checks::app_vms(hosts).await?;
    for index in (0..hosts.all().len()).filter(spared) {
        let name = hosts.all()[index].name();
        let is_touched = rollout.nodes.iter().any(|node| node.node_name == name && node.touched);
        ensure!(
            is_touched || before[index] == after[index],
            "S7: {name} was not touched, but its VM was restarted"
        );
    }
    acknowledged.add_one(hosts).await?;
    checks::lift_quarantines(hosts).await?;
    settings::wait_until_current(hosts).await?;
    Ok(CellEnd { version: now, phase, was_late })
}

/// Must hold after every cell.
async fn check_promises(
    hosts: &ContainerHosts,
    acknowledged: &AcknowledgedCommands,
    revoked: &RevokedOperator,
) -> anyhow::Result<()> {
    let lost = acknowledged.lost(hosts).await?;
    ensure!(lost.is_empty(), "acknowledged, but lost: {}", lost.join(", "));
    revoked.check_refused(hosts).await?;
    checks::check_same_state(hosts).await
}

/// Returns whether the rollout is still at this moment.
async fn wait_for_moment(
    hosts: &ContainerHosts,
    moment: RolloutMoment,
    id: &str,
    plan: &PlanJson,
) -> anyhow::Result<bool> {
    let ctl = hosts.ctl(0)?;
    if moment == RolloutMoment::Reverting {
        let first = plan.order().first().copied().context("the plan has no steps")?;
        let is_done = |rollout: &RolloutJson| {
            rollout.nodes.iter().any(|node| node.node_name == first && node.step == "healthy")
        };
        ctl.wait_for_rollout(id, "the first node is healthy", is_done).await?;
        ctl.run(&["rollout", "abort", id, "--revert"]).await?;
    }
    wait::closely(&format!("the rollout is {moment:?}"), MOMENT_PATIENCE, async || {
        let rollout = ctl.rollout(id).await?;
        Ok(moment.is_reached(&rollout).then(|| moment.is_current(&rollout)))
    })
    .await
}
