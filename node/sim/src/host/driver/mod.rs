//! The steps of the Erlang driver (`relupd_otp`) on a simulated host, in the same order. Each operation is a future. It
//! waits for virtual time or for a condition on the host wherever the real driver waits or could be interrupted, and
//! can be dropped at any of these points.

mod backend;
mod commit;
mod install;
mod slots;
mod traffic;

use super::disk::{FileContent, RegisteredVersions};
use super::operation::{HostEvent, Operation, OperationId, OperationResult};
use super::state::{HostState, ProcessState};
use relupd_core::Message;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{DriverError, Liveness, Observation, Transition};
use relupd_core::ids::{BootNonce, ReleaseVersion};
use relupd_host::driver::backend::StagedRelease;
use relupd_otp::simulated;
use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The defaults of `relupd_otp::settings::Timeouts`, except for `ANSWER`, which limits a whole observation.
const START: Duration = Duration::from_secs(60);
const INSTALL: Duration = Duration::from_secs(300);
const DRAIN: Duration = Duration::from_secs(1);
const ANSWER: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Driver {
    state: Rc<RefCell<HostState>>,
    id: OperationId,
}

/// Allows one step at a time. Released when dropped.
struct StepLock(Driver);

impl Drop for StepLock {
    fn drop(&mut self) {
        self.0.with(|state| state.step_lock.take_if(|holder| *holder == self.0.id));
    }
}

/// File work on a blocking thread, which continues when the operation is cancelled.
struct BlockingWork(Driver);

impl Drop for BlockingWork {
    fn drop(&mut self) {
        self.0.state.borrow_mut().blocking.remove(&self.0.id);
    }
}

impl Driver {
    pub(super) fn new(state: Rc<RefCell<HostState>>, id: OperationId) -> Self {
        Self { state, id }
    }

    pub(super) async fn carry_out(self, operation: Operation) -> OperationResult {
        let is_heavy =
            matches!(operation, Operation::Place { .. } | Operation::Preflight(_) | Operation::Verify(_));
        if is_heavy && self.with(|state| state.now < state.overloaded_until) {
            // Longer than an observation is valid.
            self.pause(31_000, 40_000).await;
        }
        match operation {
            Operation::Observe => OperationResult::Observed(self.observe_revision().await),
            Operation::Preflight(transition) => OperationResult::Checked(self.preflight(&transition).await),
            Operation::Verify(transition) => {
                OperationResult::Done(self.steps().verify(&transition).await.map(drop))
            }
            Operation::Drain(transition, purge) => {
                let _lock = self.lock_step().await;
                OperationResult::Drained(self.drain(&transition, purge).await)
            }
            Operation::DrainOld => OperationResult::Done(self.drain_old().await),
            effect => {
                let _lock = self.lock_step().await;
                OperationResult::Done(self.effect(effect).await)
            }
        }
    }

    async fn effect(&self, effect: Operation) -> Result<(), DriverError> {
        match effect {
            Operation::Place { version, manifest } => {
                // The simulator moves no files.
                let staged = StagedRelease { version, manifest, tree: PathBuf::new(), whole: true };
                self.place(&staged).await
            }
            Operation::Install(transition) => self.steps().install(&transition).await,
            Operation::InstallTrial(transition, trial) => {
                self.steps().install_trial(&transition, &trial).await
            }
            Operation::Commit(transition) => self.steps().commit(&transition).await,
            Operation::RollBack(transition, strategy) => self.steps().roll_back(&transition, strategy).await,
            Operation::Repair(decided) => self.steps().repair(decided.as_ref()).await,
            Operation::RepairByOverlap(decided) => self.steps().repair_by_overlap(&decided).await,
            Operation::HandOver => self.hand_over().await,
            Operation::SwapSlots => self.steps().swap_slots().await,
            Operation::EndOld => {
                self.end_old().await;
                Ok(())
            }
            Operation::Start => self.steps().start().await,
            Operation::Stop => self.end(RootPolicy::Kept).await,
            Operation::Restart => {
                self.steps().stop().await?;
                self.steps().start().await
            }
            Operation::Retire(root) => {
                self.end(root).await?;
                // A retired app does not count as down.
                self.with(|state| state.down_by_us = false);
                Ok(())
            }
            Operation::Observe
            | Operation::Preflight(_)
            | Operation::Verify(_)
            | Operation::Drain(..)
            | Operation::DrainOld => {
                unreachable!("not an effect")
            }
        }
    }

    async fn start_version(&self) -> Result<(), DriverError> {
        if self.with(|state| matches!(state.process, ProcessState::None)) {
            self.forget_trial()?;
        }
        self.boot("start").await.map(drop)
    }

    fn with<T>(&self, inspect: impl FnOnce(&mut HostState) -> T) -> T {
        inspect(&mut self.state.borrow_mut())
    }

    async fn pause(&self, low_ms: u64, high_ms: u64) {
        let pause = self.with(|state| state.delay(low_ms, high_ms));
        until(&self.state, pause, |_| None::<()>).await;
        self.with(|state| state.unsynced.take_if(|(id, _)| *id == self.id));
    }

    async fn lock_step(&self) -> StepLock {
        let take = |state: &mut HostState| match state.step_lock {
            Some(_) => None,
            None => state.step_lock.replace(self.id).is_none().then_some(()),
        };
        while until(&self.state, INSTALL, take).await.is_none() {}
        StepLock(self.clone())
    }

    fn blocking(&self) -> BlockingWork {
        self.with(|state| state.blocking.insert(self.id));
        BlockingWork(self.clone())
    }

    /// Writes under the release root, unless the disk is failing. The file is synced when the next pause ends.
    fn write(
        &self,
        what: &'static str,
        path: &str,
        work: impl FnOnce(&mut HostState),
    ) -> Result<(), DriverError> {
        self.with(|state| match state.disk.refuses {
            Some(kind) => {
                Err(DriverError::Io { what, path: PathBuf::from(path), source: io::Error::from(kind) })
            }
            None => {
                state.unsynced = Some((self.id, state.disk.version_files()));
                work(state);
                Ok(())
            }
        })
    }

    /// Reads the disk, then queries the process, then the VM. The three may reflect different moments.
    async fn observation(&self) -> Result<Observation, DriverError> {
        let files = self.with(HostState::parsed_files);
        self.pause(1, 8).await;
        let process = self.process().await;
        Ok(simulated::classify(files, process))
    }

    async fn process(&self) -> simulated::Process {
        if self.with(|state| state.link.connected.is_some()) {
            // The release handler does not answer while it installs.
            let answer = until(&self.state, ANSWER, |state| match state.linked_vm() {
                None => Some(None),
                Some(vm) if vm.job.is_none() => Some(Some(vm.clone())),
                Some(_) => None,
            });
            let silent = |reason: &str| simulated::Process::Silent { reason: reason.to_owned() };
            return match answer.await {
                Some(Some(vm)) => simulated::Process::Answers(simulated::Vm {
                    boot_nonce: vm.nonce,
                    booted: vm.booted,
                    handler_permanent: vm.handler.permanent,
                    handler_current: vm.handler.current,
                    code: vm.code,
                    applications: [(
                        self.with(|state| state.setup.release.to_string()),
                        vm.environment.to_string(),
                    )]
                    .into(),
                }),
                Some(None) => silent("the VM disconnected"),
                None => silent("the VM did not answer in time"),
            };
        }
        self.with(|state| match &state.process {
            ProcessState::None => {
                state.found_no_process();
                simulated::Process::None
            }
            ProcessState::Booting(_) | ProcessState::Up(_) => simulated::Process::Silent {
                reason: "process 1 is running, but its VM has not connected".to_owned(),
            },
        })
    }

    fn registered_versions(&self, what: &'static str) -> Result<RegisteredVersions, DriverError> {
        let refused =
            |reason: &str| DriverError::refused(what, reason.to_owned(), "run `relupctl node repair`");
        self.with(|state| match &state.disk.releases {
            FileContent::Whole(versions) => Ok(versions.clone()),
            FileContent::Absent => Err(refused("there is no RELEASES")),
            FileContent::Torn => Err(refused("RELEASES cannot be read")),
        })
    }

    /// Starts the app and waits until its VM has connected.
    async fn boot(&self, what: &'static str) -> Result<BootNonce, DriverError> {
        self.with(|state| state.order_start(self.id));
        let connected = until(&self.state, START, |state| match (&state.link.connected, &state.process) {
            (Some(nonce), _) => Some(Ok(nonce.clone())),
            (None, ProcessState::None) => Some(Err(())),
            (None, ProcessState::Booting(_) | ProcessState::Up(_)) => None,
        });
        match connected.await {
            Some(Ok(nonce)) => Ok(nonce),
            Some(Err(())) => Err(failed(what, "the VM exited during boot".to_owned())),
            None => Err(DriverError::TimedOut { what, after: START }),
        }
    }

    /// Stops the app and waits until it has exited. `ours`: the stop is part of a version change, not an operator's
    /// order.
    async fn halt(&self, ours: bool) -> Result<(), DriverError> {
        let _closed = self.close(self.with(|state| state.slots.current)).await;
        self.with(|state| state.order_stop(ours));
        let gone = |state: &mut HostState| matches!(state.process, ProcessState::None).then_some(());
        let _in_time = until(&self.state, START, gone).await;
        self.with(HostState::found_no_process);
        Ok(())
    }

    fn forget_trial(&self) -> Result<(), DriverError> {
        self.with(|state| state.disk.trial = FileContent::Absent);
        Ok(())
    }

    /// Waits until the VM disconnects. Returns false on timeout.
    async fn disconnected(&self, timeout: Duration) -> bool {
        let gone = |state: &mut HostState| (!matches!(state.link.known, Liveness::Up { .. })).then_some(());
        until(&self.state, timeout, gone).await.is_some()
    }

    async fn connected(&self) {
        let _in_time = until(&self.state, START, |state| state.link.connected.clone()).await;
    }

    fn connected_vm(&self) -> Option<BootNonce> {
        self.with(|state| state.link.connected.clone())
    }
}

fn failed(what: &'static str, reason: impl Into<Message>) -> DriverError {
    DriverError::Failed { what, reason: reason.into() }
}

fn refused(what: &'static str, reason: String, remedy: &str) -> DriverError {
    DriverError::refused(what, reason, remedy)
}

/// The id of the relup down within the VM.
fn down_operation(transition: &Transition) -> String {
    format!("{}/down", transition.operation)
}

/// Describes the observation for an error message.
fn found(observation: &Observation) -> String {
    format!("found {:?}, {:?}", observation.running, observation.condition)
}

/// Whether only this version runs.
fn runs(observation: &Observation, version: &ReleaseVersion) -> bool {
    observation.is_consistent() && observation.version() == Some(version)
}

type Pending = Pin<Box<dyn Future<Output = OperationResult>>>;

/// The running operations of one app.
#[derive(Default)]
pub(super) struct Executor {
    tasks: Vec<Task>,
}

struct Task {
    id: OperationId,
    future: Pending,
    /// The caller no longer waits for it. Only its file work continues.
    cancelled: bool,
}

impl Executor {
    pub(super) fn spawn(&mut self, id: OperationId, future: impl Future<Output = OperationResult> + 'static) {
        self.tasks.push(Task { id, future: Box::pin(future), cancelled: false });
    }

    /// Cancels an operation. Work on a blocking thread runs to completion, but no longer holds the step lock.
    pub(super) fn cancel(&mut self, state: &Rc<RefCell<HostState>>, id: OperationId) {
        for task in self.tasks.iter_mut().filter(|task| task.id == id) {
            task.cancelled = true;
        }
        state.borrow_mut().step_lock.take_if(|holder| *holder == id);
        self.sweep(state);
    }

    /// The daemon exited, which also ends its blocking threads.
    pub(super) fn kill(&mut self) {
        self.tasks.clear();
    }

    /// Polls every operation once. Returns whether any of them completed.
    pub(super) fn poll(&mut self, state: &Rc<RefCell<HostState>>) -> bool {
        self.sweep(state);
        let mut context = Context::from_waker(Waker::noop());
        let mut ended = Vec::new();
        for (index, task) in self.tasks.iter_mut().enumerate() {
            if let Poll::Ready(result) = task.future.as_mut().poll(&mut context) {
                ended.push(index);
                if !task.cancelled {
                    state.borrow_mut().events.push(HostEvent::Ended { id: task.id, result });
                }
            }
        }
        for index in ended.iter().rev() {
            self.tasks.remove(*index);
        }
        !ended.is_empty()
    }

    fn sweep(&mut self, state: &Rc<RefCell<HostState>>) {
        let blocking = state.borrow().blocking.clone();
        self.tasks.retain(|task| !task.cancelled || blocking.contains(&task.id));
    }
}

/// Waits until `inspect` returns something, at most for `timeout`.
async fn until<T>(
    state: &Rc<RefCell<HostState>>,
    timeout: Duration,
    mut inspect: impl FnMut(&mut HostState) -> Option<T>,
) -> Option<T> {
    let deadline = {
        let mut state = state.borrow_mut();
        let deadline = state.now + timeout;
        state.alarms.insert(deadline);
        deadline
    };
    poll_fn(move |_| {
        let mut state = state.borrow_mut();
        match inspect(&mut state) {
            Some(found) => Poll::Ready(Some(found)),
            None if state.now >= deadline => Poll::Ready(None),
            None => Poll::Pending,
        }
    })
    .await
}
