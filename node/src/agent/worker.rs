//! One app's worker. It executes the tasks that [`Work`] asks for, one at a time, and tells `Work` about
//! every pushed change. If `Work` drops a task, the worker gives it up. So the death of a VM never waits for
//! a health check, a proposal or a fetch.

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
use relupd_core::chain;
use relupd_core::driver::{Check, CheckResult, Liveness, Revision};
use relupd_core::ids::{AppName, BootNonce, Generation, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::{Assignment, Order};
use relupd_core::state::command::{Command, Report};
use relupd_sys::clock::{Monotonic, monotonic};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tracing::{Instrument, Span};

/// The pause before the next attempt to open an app, or to read its ledger.
const REOPEN_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Worker {
    context: Arc<dyn AgentContext>,
    app: AppName,
    work: Work,
    file: LedgerFile,
    /// Whether the last write of the ledger has failed. Only the first failure in a row is logged.
    write_failed: Arc<AtomicBool>,
    executor: ActionExecutor,
    state: watch::Receiver<Arc<ClusterState>>,
    liveness: watch::Receiver<Liveness>,
    health: watch::Receiver<Health>,
    differs: watch::Receiver<BTreeSet<String>>,
    metrics: Metrics,
    span: Span,
    /// The generation of the order that the span names.
    generation: Option<Generation>,
    /// The VM that was last known to be up.
    slot: Option<BootNonce>,
}

impl Worker {
    /// Works until the app is no longer placed on this node.
    pub(super) async fn run(context: Arc<dyn AgentContext>, app: AppName) {
        let (mut declined, mut logged) = (None, None);
        loop {
            match Self::open(&context, &app) {
                Ok(Some(mut worker)) => {
                    if logged.take().is_some() {
                        context.tell_trouble(&app, Trouble::Step(None));
                    }
                    worker.run_on().await;
                }
                Ok(None) => return context.tell_trouble(&app, Trouble::Step(None)),
                Err(error) => {
                    let why = chain(&*error);
                    // It may stay like this for days, so only a new reason is an error in the log.
                    if logged.as_ref() != Some(&why) {
                        tracing::error!(%app, error = why, "cannot work on the app; trying again until it works");
                        context.tell_trouble(&app, Trouble::Step(Some(why.clone())));
                        logged = Some(why.clone());
                    }
                    decline(&*context, &app, why, &mut declined).await;
                    give_up_ended(&*context, &app).await;
                    tokio::time::sleep(REOPEN_AFTER).await;
                }
            }
        }
    }

    fn open(
        context: &Arc<dyn AgentContext>,
        app: &AppName,
    ) -> Result<Option<Self>, Box<dyn std::error::Error + Send + Sync>> {
        let state = context.state();
        let seen = state.borrow().as_seen_by(context.node());
        let found = seen.apps.get(app).and_then(|app| {
            let newest = app.instances.get(&context.node())?.assignment.as_ref();
            Some((app.spec.clone(), newest.map(|assignment| assignment.generation)))
        });
        let Some((spec, newest)) = found else { return Ok(None) };
        let OpenedApp { driver, health, differs } = context.open(&spec)?;
        let file = LedgerFile::new(&context.state_directory(), app);
        let (entry, problem) = file.load(newest)?;
        if let Some(problem) = problem {
            tracing::error!(%app, error = %problem, "the ledger is unreadable; the app is observed before anything is decided");
        }
        let mut liveness = driver.liveness();
        let slots = liveness.borrow_and_update().clone();
        let core = Core::new(context.node(), spec, context.host_boot(), entry, slots, monotonic());
        Ok(Some(Self {
            executor: ActionExecutor {
                context: Arc::clone(context),
                driver,
                node: context.node(),
                app: app.clone(),
                damage_checks: DamageChecks::default(),
            },
            context: Arc::clone(context),
            app: app.clone(),
            work: Work::new(core, seen.format),
            file,
            write_failed: Arc::default(),
            state,
            liveness,
            health,
            differs,
            metrics: context.metrics(),
            span: node_step(app, context.node(), None),
            generation: None,
            slot: None,
        }))
    }

    /// Works until the app is gone, or has to be opened again.
    async fn run_on(&mut self) {
        let mut task: Option<BoxFuture<'static, TaskResult>> = None;
        let mut next = self.tell(None);
        loop {
            match next {
                NextTask::Continue => {}
                NextTask::Rest => task = None,
                NextTask::Begin(another) => task = Some(self.carry_out(another)),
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
            next = self.tell(answer);
        }
    }

    /// Tells `Work` what has changed, and what has ended.
    fn tell(&mut self, answer: Option<TaskResult>) -> NextTask {
        let snapshot = self.snapshot();
        self.notice_crash(&snapshot.liveness);
        let next = self.span.in_scope(|| match answer {
            Some(answer) => self.work.answer(answer, &snapshot),
            None => self.work.look(&snapshot),
        });
        if self.work.prompts_health() {
            self.context.prompt_health(&self.app);
        }
        if next == NextTask::Rest {
            self.tell_retry(&snapshot);
        }
        next
    }

    fn notice_crash(&mut self, liveness: &Liveness) {
        let slot = match liveness {
            Liveness::Up { boot_nonce } => Some(boot_nonce.clone()),
            Liveness::Down => None,
            Liveness::Unknown => return,
        };
        if self.slot.is_some() && self.slot != slot && !self.work.is_changing() {
            self.context.tell_trouble(&self.app, Trouble::Crashed);
        }
        self.slot = slot;
    }

    /// An agent that rests has a step to try again, or else is over its last failure.
    fn tell_retry(&self, snapshot: &Snapshot) {
        let retry = self.work.core().delayed_until(snapshot).map(|at| at.since(snapshot.now));
        self.context.tell_trouble(&self.app, Trouble::Retry(retry));
        if retry.is_none() {
            self.context.tell_trouble(&self.app, Trouble::Step(None));
        }
    }

    /// The newest pushed values.
    fn snapshot(&mut self) -> Snapshot {
        let now = monotonic();
        let snapshot = Snapshot {
            state: self.state.borrow_and_update().as_seen_by(self.context.node()),
            health: self.health.borrow_and_update().clone(),
            liveness: self.liveness.borrow_and_update().clone(),
            contact_age: self.context.contact_age(now),
            differs: self.differs.borrow_and_update().clone(),
            now,
        };
        self.context.tell_trouble(&self.app, Trouble::Health(illness(&snapshot.health)));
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

    /// Waits for the next pushed change, at most until `until`.
    async fn changed(&mut self, until: Option<Monotonic>) {
        tokio::select! {
            () = pushed(&mut self.state) => {}
            () = pushed(&mut self.liveness) => {}
            () = pushed(&mut self.health) => {}
            () = pushed(&mut self.differs) => {}
            () = reach(until) => {}
        }
    }

    fn carry_out(&self, task: Task) -> BoxFuture<'static, TaskResult> {
        let (context, executor, file) = (Arc::clone(&self.context), self.executor.clone(), self.file.clone());
        let (app, metrics) = (self.app.clone(), self.metrics.clone());
        let write_failed = Arc::clone(&self.write_failed);
        let carried_out = async move {
            let began = monotonic();
            let (action, ended) = match task {
                Task::Confirm => {
                    let answer = context.read_barrier().await;
                    if let Err(error) = &answer {
                        tracing::debug!(%app, error = chain(error), "no effect without a quorum");
                    }
                    return TaskResult::Confirmed(answer.is_ok());
                }
                Task::Write(entry) => {
                    let written = file.store_async(entry).await;
                    let failed_before = write_failed.swap(written.is_err(), Ordering::Relaxed);
                    if let Err(error) = written.as_ref()
                        && !failed_before
                    {
                        tracing::error!(%app, error = chain(error), "cannot write the ledger; trying again until it works");
                    }
                    return TaskResult::Written(written.is_ok());
                }
                Task::Attempt(attempt) => {
                    // The benchmarks of chaos-tests recognize attempts by these details.
                    tracing::debug!(%app, action = ?attempt, "attempt");
                    if let Attempt::Report { generation, report: Report::Failed { failure } } = &attempt {
                        tracing::warn!(%app, %generation, %failure, "the verdict on this node is: failed");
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
                    (Action::from(effect), ended)
                }
            };
            count(&metrics, &app, &action, &ended, monotonic().since(began));
            let failure = ended.failure().map(|failure| format!("{}: {failure}", action.name()));
            if failure.is_some() || matches!(ended, Ended::Done(_) | Ended::Placed(_)) {
                context.tell_trouble(&app, Trouble::Step(failure));
            }
            TaskResult::Ended(ended)
        };
        Box::pin(carried_out.instrument(self.span.clone()))
    }
}

fn illness(health: &Health) -> Option<String> {
    match &health.verdict {
        Verdict::Unhealthy { check, reason } => Some(format!("health check {check} failed: {reason}")),
        Verdict::Unknown | Verdict::Healthy { .. } => None,
    }
}

async fn ended(task: &mut Option<BoxFuture<'static, TaskResult>>) -> TaskResult {
    match task {
        Some(task) => task.await,
        None => std::future::pending().await,
    }
}

/// The pair that an effect leads to, if it leads to another one.
fn target(effect: &Effect) -> Option<&Revision> {
    match effect {
        Effect::Install { transition, .. } | Effect::Commit { transition } => Some(&transition.to),
        Effect::RollBack { transition, .. } => transition.from.as_ref(),
        Effect::Repair { decided, .. } => decided.as_ref(),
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

async fn reach(until: Option<Monotonic>) {
    match until {
        Some(until) => tokio::time::sleep(until.since(monotonic())).await,
        None => std::future::pending().await,
    }
}

/// Refuses an order to prepare, so that whoever started the rollout learns the reason now and not at its
/// deadline. Any other order waits until the app can be opened, because parts of it may have been done.
async fn decline(context: &dyn AgentContext, app: &AppName, why: String, declined: &mut Option<Generation>) {
    let generation = to_prepare(&context.state().borrow(), app, context);
    let Some(generation) = generation.filter(|generation| Some(*generation) != *declined) else { return };
    let check = Check {
        name: "the app can be worked on here".to_owned(),
        result: CheckResult::Failed {
            reason: why,
            remedy: "put this right on the node or in the app's spec, then plan again".to_owned(),
        },
    };
    let report = Report::PrepareFailed { checks: vec![check] };
    let (node, app) = (context.node(), app.clone());
    match context.propose(Command::Report { node, app, generation, report }).await {
        Ok(_) => *declined = Some(generation),
        Err(error) => tracing::debug!(%error, "cannot report the refusal yet"),
    }
}

/// An app that ends here, and could never be opened, has left nothing to end.
async fn give_up_ended(context: &dyn AgentContext, app: &AppName) {
    let (node, state) = (context.node(), context.state().borrow().clone());
    let was_never_here = state.apps.get(app).is_some_and(|found| {
        let own = found.instances.get(&node);
        found.ends_on(node) && own.is_some_and(|own| own.observed.is_none() && own.is_empty())
    });
    if was_never_here
        && let Err(error) = context.propose(Command::ReportGone { node, app: app.clone() }).await
    {
        tracing::debug!(%error, "cannot report the end of the app yet");
    }
}

fn to_prepare(state: &ClusterState, app: &AppName, context: &dyn AgentContext) -> Option<Generation> {
    let assignment = state.apps.get(app)?.instances.get(&context.node())?.assignment.as_ref()?;
    (assignment.order == Order::Prepare).then_some(assignment.generation)
}

/// The span for everything that is done for the newest order, or without one. It puts the rollout and the
/// node on every log line.
fn node_step(app: &AppName, node: NodeId, order: Option<&Assignment>) -> Span {
    match order {
        Some(Assignment { rollout, generation, .. }) => {
            tracing::info_span!("node_step", %rollout, %app, %node, %generation)
        }
        None => tracing::info_span!("node_step", %app, %node),
    }
}
