//! One app's worker. It executes the tasks that [`Work`] requests, one at a time, and passes every input change to it.
//! If `Work` drops a task, the worker cancels it, so handling a VM crash never waits for a health check, a proposal or
//! a fetch.

use super::context::{AgentContext, OpenedApp};
use super::executor::{ActionExecutor, DamageChecks, count};
use super::ledger_file::LedgerFile;
use crate::health::{Health, Verdict};
use crate::telemetry::Metrics;
use futures::future::BoxFuture;
use relupd_core::agent::Trouble;
use relupd_core::agent::action::{Action, Attempt, Effect};
use relupd_core::agent::core::{Core, Snapshot};
use relupd_core::agent::outcome::Ended;
use relupd_core::agent::work::{NextTask, Task, TaskResult, Work};
use relupd_core::driver::{Liveness, Revision};
use relupd_core::gates::{Activity, Judgement, Rejoin};
use relupd_core::ids::{AppName, Generation, NodeId};
use relupd_core::instance::Contact;
use relupd_core::lease::Permit;
use relupd_core::state::ClusterState;
use relupd_core::state::app::{Assignment, Order};
use relupd_core::state::command::{Command, Report};
use relupd_core::{AnyError, chain};
use relupd_host::driver::checks::cannot_manage;
use relupd_sys::clock::{Monotonic, monotonic, sleep_until, uptime};
use relupd_sys::fail_point;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tracing::{Instrument, Span};

/// The delay before retrying to open an app or read its ledger.
const REOPEN_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Worker {
    context: Arc<dyn AgentContext>,
    app: AppName,
    work: Work,
    file: LedgerFile,
    /// Whether the last ledger write failed. Only the first of consecutive failures is logged.
    write_failed: Arc<AtomicBool>,
    executor: ActionExecutor,
    state: watch::Receiver<Arc<ClusterState>>,
    liveness: watch::Receiver<Liveness>,
    vm_contact: watch::Receiver<Contact>,
    health: watch::Receiver<Health>,
    differs: watch::Receiver<BTreeSet<String>>,
    activity: watch::Sender<Activity>,
    judgement: watch::Receiver<Option<Arc<Judgement>>>,
    rejoin: watch::Receiver<Option<Rejoin>>,
    permit: watch::Receiver<Permit>,
    metrics: Metrics,
    span: Span,
    /// The generation of the order in `span`.
    generation: Option<Generation>,
}

impl Worker {
    /// Opens the app and carries out its orders, until it is no longer placed on this node.
    pub(super) async fn run(context: Arc<dyn AgentContext>, app: AppName) {
        let (mut declined, mut logged) = (None, None);
        loop {
            match Self::open(&context, &app) {
                Ok(Some(mut worker)) => {
                    if logged.take().is_some() {
                        context.report_problem(&app, Trouble::Step(None));
                    }
                    worker.run_open().await;
                }
                Ok(None) => return context.report_problem(&app, Trouble::Step(None)),
                Err(error) => {
                    let why = chain(&*error);
                    // This may last for days, so log only when the reason changes.
                    if logged.as_ref() != Some(&why) {
                        tracing::error!(%app, error = why, "cannot manage the app; retrying");
                        context.report_problem(&app, Trouble::Step(Some(why.clone())));
                        logged = Some(why.clone());
                    }
                    decline(&*context, &app, why, &mut declined).await;
                    report_gone_if_unopened(&*context, &app).await;
                    tokio::time::sleep(REOPEN_AFTER).await;
                }
            }
        }
    }

    fn open(context: &Arc<dyn AgentContext>, app: &AppName) -> Result<Option<Self>, AnyError> {
        let state = context.state();
        let seen = state.borrow().as_seen_by(context.node());
        let found = seen.apps.get(app).and_then(|app| {
            let newest = app.instances.get(&context.node())?.assignment.as_ref();
            Some((app.spec.clone(), newest.map(|assignment| assignment.generation)))
        });
        let Some((spec, newest)) = found else { return Ok(None) };
        let OpenedApp { driver, health, differs, activity, judgement, rejoin, permit } =
            context.open(&spec)?;
        let file = LedgerFile::new(&context.state_directory(), app);
        let (entry, problem) = file.load(newest)?;
        if let Some(problem) = problem {
            tracing::error!(%app, error = %problem, "the ledger is unreadable; observing the app before taking any action");
        }
        let mut liveness = driver.liveness();
        let initial = liveness.borrow_and_update().clone();
        let core = Core::new(context.node(), spec, context.host_boot(), entry, initial, monotonic());
        Ok(Some(Self {
            vm_contact: driver.contact(),
            executor: ActionExecutor {
                context: Arc::clone(context),
                driver,
                node: context.node(),
                app: app.clone(),
                damage_checks: DamageChecks::default(),
            },
            context: Arc::clone(context),
            app: app.clone(),
            work: Work::new(core),
            file,
            write_failed: Arc::default(),
            state,
            liveness,
            health,
            differs,
            activity,
            judgement,
            rejoin,
            permit,
            metrics: context.metrics(),
            span: node_step(app, context.node(), None),
            generation: None,
        }))
    }

    /// Executes the tasks that `Work` chooses, until the app is removed or must be reopened.
    async fn run_open(&mut self) {
        let mut task: Option<BoxFuture<'static, TaskResult>> = None;
        let mut next = self.advance(None);
        loop {
            match next {
                NextTask::Continue => {}
                NextTask::Rest => task = None,
                NextTask::Begin(another) => task = Some(self.execute(another)),
                NextTask::Leave => return,
            }
            let due = self.work.due();
            let answer = tokio::select! {
                biased;
                answer = ended(&mut task) => Some(answer),
                () = self.changed(due) => None,
            };
            if answer.is_some() {
                task = None;
            }
            next = self.advance(answer);
        }
    }

    /// Passes the current inputs to `Work`, with the result of a task if one has finished.
    fn advance(&mut self, answer: Option<TaskResult>) -> NextTask {
        fail_point::panic_in("agent");
        let snapshot = self.snapshot();
        let next = self.span.in_scope(|| match answer {
            Some(answer) => self.work.answer(answer, &snapshot),
            None => self.work.look(&snapshot),
        });
        let activity = self.work.core().activity(&snapshot);
        if *self.activity.borrow() != activity {
            self.activity.send_replace(activity);
        }
        if self.work.prompts_health() {
            self.context.prompt_health(&self.app);
        }
        if next == NextTask::Rest {
            self.report_retry(&snapshot);
        }
        next
    }

    /// Reports when an idle agent will retry a step. If no retry is pending, it has recovered, so this clears its failure.
    fn report_retry(&self, snapshot: &Snapshot) {
        let retry = self.work.core().delayed_until(snapshot).map(|at| at.since(snapshot.now));
        self.context.report_problem(&self.app, Trouble::Retry(retry));
        if retry.is_none() {
            self.context.report_problem(&self.app, Trouble::Step(None));
        }
    }

    /// The latest value of each input.
    fn snapshot(&mut self) -> Snapshot {
        let now = monotonic();
        let snapshot = Snapshot {
            state: self.state.borrow_and_update().as_seen_by(self.context.node()),
            health: self.health.borrow_and_update().clone(),
            judgement: self.judgement.borrow_and_update().clone(),
            rejoin: self.rejoin.borrow_and_update().clone(),
            liveness: self.liveness.borrow_and_update().clone(),
            vm_contact: *self.vm_contact.borrow_and_update(),
            contact_age: self.context.contact_age(now),
            differs: self.differs.borrow_and_update().clone(),
            has_permit: self.permit.borrow_and_update().allows(uptime()),
            now,
        };
        let state = snapshot.instance_state();
        self.context.report_problem(&self.app, Trouble::State(state));
        // An instance fails its checks while relupd stops it.
        let failure = match &snapshot.health.verdict {
            Verdict::Unhealthy { check, reason } if state.is_failing() && !self.work.is_changing() => {
                Some(format!("health check {check} failed: {reason}"))
            }
            _ => None,
        };
        self.context.report_problem(&self.app, Trouble::Health(failure));
        let order = self.work.core().order(&snapshot.state);
        let generation = order.map(|order| order.generation);
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.span = node_step(&self.app, self.context.node(), order);
            if let Some(order) = order {
                self.metrics.assigned(&self.app, order.order);
            }
        }
        snapshot
    }

    /// Waits until an input changes or the deadline `until` passes.
    async fn changed(&mut self, until: Option<Monotonic>) {
        tokio::select! {
            () = pushed(&mut self.state) => {}
            () = pushed(&mut self.liveness) => {}
            () = pushed(&mut self.vm_contact) => {}
            () = pushed(&mut self.health) => {}
            () = pushed(&mut self.differs) => {}
            () = pushed(&mut self.judgement) => {}
            () = pushed(&mut self.rejoin) => {}
            () = pushed(&mut self.permit) => {}
            () = sleep_until(until) => {}
        }
    }

    fn execute(&self, task: Task) -> BoxFuture<'static, TaskResult> {
        let (context, executor, file) = (Arc::clone(&self.context), self.executor.clone(), self.file.clone());
        let (app, metrics) = (self.app.clone(), self.metrics.clone());
        let write_failed = Arc::clone(&self.write_failed);
        let carried_out = async move {
            let began = monotonic();
            let (action, ended) = match task {
                Task::Confirm => {
                    let answer = context.read_barrier().await;
                    if let Err(error) = &answer {
                        tracing::debug!(%app, error = chain(error), "cannot act without a quorum");
                    }
                    return TaskResult::Confirmed(answer.is_ok());
                }
                Task::Write(entry) => {
                    let written = file.store_async(entry).await;
                    let failed_before = write_failed.swap(written.is_err(), Ordering::Relaxed);
                    if let Err(error) = written.as_ref()
                        && !failed_before
                    {
                        tracing::error!(%app, error = chain(error), "cannot write the ledger; retrying");
                    }
                    return TaskResult::Written(written.is_ok());
                }
                Task::Attempt(attempt) => {
                    // The benchmarks of chaos-tests recognize attempts by these details.
                    tracing::debug!(%app, action = ?attempt, "attempt");
                    if let Attempt::Report { generation, report: Report::Failed { failure } } = &attempt {
                        tracing::warn!(%app, %generation, %failure, "the rollout failed on this node");
                    }
                    let ended = executor.attempt(&attempt).await;
                    (Action::from(attempt), ended)
                }
                Task::Effect(effect) => {
                    let version = target(&effect).map(ToString::to_string);
                    let how = match &effect {
                        Effect::Install { transition, .. } => Some(transition.method.to_string()),
                        Effect::RollBack { strategy, .. } => Some(strategy.to_string()),
                        _ => None,
                    };
                    tracing::info!(%app, action = effect.name(), version, how, "acting");
                    let ended = executor.act(&effect).await;
                    match effect {
                        _ if ended.failure().is_some() => {}
                        Effect::RollBack { .. } => context.report_problem(&app, Trouble::RolledBack),
                        Effect::Install { .. } | Effect::Stop | Effect::Retire { .. } => {
                            context.report_problem(&app, Trouble::Replaced);
                        }
                        _ => {}
                    }
                    (Action::from(effect), ended)
                }
            };
            count(&metrics, &app, &action, &ended, monotonic().since(began));
            let failure = ended.failure().map(|failure| with_action(&action, failure));
            if failure.is_some() || matches!(ended, Ended::Done(_) | Ended::Placed(_)) {
                context.report_problem(&app, Trouble::Step(failure));
            }
            TaskResult::Ended(ended)
        };
        Box::pin(carried_out.instrument(self.span.clone()))
    }
}

async fn ended(task: &mut Option<BoxFuture<'static, TaskResult>>) -> TaskResult {
    match task {
        Some(task) => task.await,
        None => std::future::pending().await,
    }
}

/// Names the action, unless its error already does.
fn with_action(action: &Action, failure: String) -> String {
    if failure.starts_with(action.name()) { failure } else { format!("{}: {failure}", action.name()) }
}

/// The revision that an effect switches to, if any.
fn target(effect: &Effect) -> Option<&Revision> {
    match effect {
        Effect::Install { transition, .. } | Effect::Commit { transition } => Some(&transition.to),
        Effect::RollBack { transition, .. } => transition.from.as_ref(),
        Effect::Repair { decided, .. } => decided.as_ref(),
        Effect::Replace { running, .. } => Some(running),
        Effect::HandOver { .. } | Effect::SwapSlots | Effect::EndOld => None,
        Effect::Start | Effect::Stop | Effect::Retire { .. } => None,
    }
}

/// Waits for a change, or forever if the sender is gone.
async fn pushed<T>(receiver: &mut watch::Receiver<T>) {
    if receiver.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Refuses an order to prepare, so that the operator sees the reason immediately instead of at the rollout's deadline.
/// Any other order may be partly done, so it waits until the app can be opened.
async fn decline(context: &dyn AgentContext, app: &AppName, why: String, declined: &mut Option<Generation>) {
    let generation = to_prepare(&context.state().borrow(), app, context);
    let Some(generation) = generation.filter(|generation| Some(*generation) != *declined) else { return };
    let report = Report::PrepareFailed { checks: vec![cannot_manage(why)] };
    let (node, app) = (context.node(), app.clone());
    match context.propose(Command::Report { node, app, generation, report }).await {
        Ok(_) => *declined = Some(generation),
        Err(error) => tracing::debug!(%error, "cannot report the refusal yet"),
    }
}

/// Reports an app as gone if it is being removed from this node and was never opened, so there is nothing to stop.
async fn report_gone_if_unopened(context: &dyn AgentContext, app: &AppName) {
    let (node, state) = (context.node(), context.state().borrow().clone());
    let was_never_here = state.apps.get(app).is_some_and(|found| {
        let own = found.instances.get(&node);
        found.ends_on(node) && own.is_some_and(|own| own.observed.is_none() && own.is_empty())
    });
    if was_never_here
        && let Err(error) = context.propose(Command::ReportGone { node, app: app.clone() }).await
    {
        tracing::debug!(%error, "cannot report the app's removal yet");
    }
}

fn to_prepare(state: &ClusterState, app: &AppName, context: &dyn AgentContext) -> Option<Generation> {
    let assignment = state.apps.get(app)?.instances.get(&context.node())?.assignment.as_ref()?;
    (assignment.order == Order::Prepare).then_some(assignment.generation)
}

/// The span for all work on the current order, if any. It adds the rollout and the node to every log line.
fn node_step(app: &AppName, node: NodeId, order: Option<&Assignment>) -> Span {
    match order {
        Some(Assignment { rollout, generation, .. }) => {
            tracing::info_span!("node_step", %rollout, %app, %node, %generation)
        }
        None => tracing::info_span!("node_step", %app, %node),
    }
}
