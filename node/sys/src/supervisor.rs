//! Owns the daemon's long-lived tasks, so that none of them dies unnoticed or outlives its owner.
//!
//! A task that fails is either started again or ends the daemon. Both outcomes concern the whole process, so they are
//! recorded once for it: the daemon follows [`restarted_tasks`] and waits for [`fatal_failure`].

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;
use std::task::Poll;
use std::time::Duration;
use std::{fmt, io, thread};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinError;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

#[derive(Clone, Copy)]
struct Timing {
    /// The pause before the first restart. It doubles with each further failure.
    first_pause: Duration,
    longest_pause: Duration,
    /// A task that has run for this long has recovered from its earlier failures.
    recovered_after: Duration,
    /// A loop returns when its inputs close, which happens just before its owner stops it. So a return is a failure
    /// only if the owner has not done that within this time.
    stopped_within: Duration,
}

const TIMING: Timing = Timing {
    first_pause: Duration::from_secs(1),
    longest_pause: Duration::from_secs(60),
    recovered_after: Duration::from_mins(10),
    stopped_within: Duration::from_secs(5),
};

impl Timing {
    fn pause_after(self, pause: Duration) -> Duration {
        self.longest_pause.min(pause * 2)
    }
}

/// How a task has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskFailure {
    Panicked,
    Returned,
}

impl fmt::Display for TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Panicked => "panicked",
            Self::Returned => "ended unexpectedly",
        })
    }
}

/// The last failure of each task that is being restarted and has not recovered yet, by the task's name.
pub type RestartedTasks = BTreeMap<String, TaskFailure>;

#[derive(Clone, Default)]
struct Failures {
    restarted: watch::Sender<RestartedTasks>,
    /// The first failure that ends the daemon. Later ones are usually its consequences.
    fatal: watch::Sender<Option<(String, TaskFailure)>>,
}

static FAILURES: LazyLock<Failures> = LazyLock::new(Failures::default);

impl Failures {
    fn end_daemon(&self, task: &str, failure: TaskFailure) {
        tracing::error!(task, "a task {failure}; stopping the daemon, but apps keep running");
        self.fatal.send_modify(|first| {
            first.get_or_insert_with(|| (task.to_owned(), failure));
        });
    }
}

#[must_use]
pub fn restarted_tasks() -> watch::Receiver<RestartedTasks> {
    FAILURES.restarted.subscribe()
}

/// Waits until a task has failed that the daemon cannot do without, and returns its name.
pub async fn fatal_failure() -> (String, TaskFailure) {
    let mut fatal = FAILURES.fatal.subscribe();
    loop {
        let first = fatal.borrow_and_update().clone();
        if let Some(first) = first {
            return first;
        }
        fatal.changed().await.expect("the sender is static");
    }
}

/// Ends the daemon because of a task that no [`Supervisor`] runs, such as a library's.
pub fn end_daemon(task: &str, failure: TaskFailure) {
    FAILURES.end_daemon(task, failure);
}

/// A group of named tasks. Dropping it stops them.
pub struct Supervisor {
    stop: CancellationToken,
    guard: DropGuard,
    tasks: TaskTracker,
    failures: Failures,
    timing: Timing,
    /// Tasks take their first step only after this.
    start: Option<CancellationToken>,
}

impl Default for Supervisor {
    fn default() -> Self {
        Self::new(FAILURES.clone(), TIMING)
    }
}

impl Supervisor {
    fn new(failures: Failures, timing: Timing) -> Self {
        let stop = CancellationToken::new();
        Self {
            guard: stop.clone().drop_guard(),
            stop,
            tasks: TaskTracker::new(),
            failures,
            timing,
            start: None,
        }
    }

    /// Returns a handle whose tasks start only once `ready` has returned. They belong to this supervisor, and stop with it.
    #[must_use]
    pub fn after(&self, ready: impl Future<Output = ()> + Send + 'static) -> Self {
        let start = CancellationToken::new();
        let starter = start.clone();
        self.spawn(async move {
            ready.await;
            starter.cancel();
        });
        Self {
            stop: self.stop.clone(),
            guard: CancellationToken::new().drop_guard(),
            tasks: self.tasks.clone(),
            failures: self.failures.clone(),
            timing: self.timing,
            start: Some(start),
        }
    }

    /// Runs a loop that the quorum or an agent needs, or that cannot be built again. If it panics or returns, the
    /// daemon ends.
    pub fn spawn_essential(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        let name = name.to_owned();
        let failures = self.failures.clone();
        let timing = self.timing;
        let running = catch_panic(task);
        self.spawn(async move {
            let ended = running.await;
            let failure = failure_of(ended, timing).await;
            failures.end_daemon(&name, failure);
        });
    }

    /// Runs a task that may return. If it panics, the daemon ends.
    pub fn spawn_finite(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        let name = name.to_owned();
        let failures = self.failures.clone();
        let running = catch_panic(task);
        self.spawn(async move {
            if running.await.is_err() {
                failures.end_daemon(&name, TaskFailure::Panicked);
            }
        });
    }

    /// Runs the loop that `build` makes from a clone of `inputs`. If it panics or returns, it is built again after a
    /// pause, and is listed in [`restarted_tasks`] until it has recovered.
    pub fn spawn_restarting<I, B, F>(&self, name: &str, inputs: I, build: B)
    where
        I: Clone + Send + 'static,
        B: Fn(I) -> F + Copy + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let listing = Listing::new(name, &self.failures);
        self.spawn(keep_running(listing, self.timing, OnReturn::Restart, inputs, build));
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (stop, start) = (self.stop.clone(), self.start.clone());
        let task = Box::pin(task);
        let task = async move {
            if let Some(start) = start {
                start.cancelled().await;
            }
            task.await;
        };
        self.tasks.spawn(async move {
            tokio::select! {
                // A stopped task must not take another step.
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
    }

    /// Stops the tasks, and waits until they have been dropped. A task that is spawned afterwards never runs.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// A token that is cancelled when the tasks are stopped.
    #[must_use]
    pub fn stopped(&self) -> CancellationToken {
        self.stop.child_token()
    }

    /// Hands the tasks to another owner, including those that are spawned later. From now on, dropping the guard stops
    /// them, and dropping the supervisor does not.
    pub fn take_guard(&mut self) -> DropGuard {
        std::mem::replace(&mut self.guard, CancellationToken::new().drop_guard())
    }
}

/// A task's entry in [`restarted_tasks`]. It is removed when the task is stopped.
struct Listing {
    task: String,
    restarted: watch::Sender<RestartedTasks>,
    is_listed: bool,
}

impl Listing {
    fn new(task: &str, failures: &Failures) -> Self {
        Self { task: task.to_owned(), restarted: failures.restarted.clone(), is_listed: false }
    }

    fn add(&mut self, failure: TaskFailure) {
        self.is_listed = true;
        self.restarted.send_if_modified(|all| all.insert(self.task.clone(), failure) != Some(failure));
    }

    fn remove(&mut self) {
        if self.is_listed {
            self.is_listed = false;
            self.restarted.send_if_modified(|all| all.remove(&self.task).is_some());
        }
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.remove();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OnReturn {
    Restart,
    End,
}

async fn keep_running<I, B, F>(mut listing: Listing, timing: Timing, on_return: OnReturn, inputs: I, build: B)
where
    I: Clone,
    B: Fn(I) -> F + Copy,
    F: Future<Output = ()>,
{
    let mut pause = timing.first_pause;
    loop {
        let cloned = inputs.clone();
        let mut running = catch_panic(async move { Box::pin(build(cloned)).await });
        let early = timeout(timing.recovered_after, &mut running).await;
        let ended = match early {
            Ok(ended) => ended,
            Err(_) => {
                listing.remove();
                pause = timing.first_pause;
                running.await
            }
        };
        if ended.is_ok() && on_return == OnReturn::End {
            return;
        }
        let failure = failure_of(ended, timing).await;
        tracing::error!(task = listing.task.as_str(), ?pause, "a task {failure}; restarting it");
        listing.add(failure);
        sleep(pause).await;
        pause = timing.pause_after(pause);
    }
}

async fn failure_of(ended: thread::Result<()>, timing: Timing) -> TaskFailure {
    if ended.is_err() {
        return TaskFailure::Panicked;
    }
    sleep(timing.stopped_within).await;
    TaskFailure::Returned
}

fn catch_panic<F: Future>(task: F) -> impl Future<Output = thread::Result<F::Output>> + Unpin {
    let mut task = Box::pin(task);
    poll_fn(move |context| match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
}

/// Wraps a task whose owner stops it in another way, such as a server that first finishes its requests. If it panics,
/// the daemon ends, and the panic continues.
pub fn fatal_on_panic<F: Future>(name: &str, task: F) -> impl Future<Output = F::Output> + use<F> {
    let name = name.to_owned();
    let running = catch_panic(task);
    async move {
        running.await.unwrap_or_else(|panic| {
            end_daemon(&name, TaskFailure::Panicked);
            resume_unwind(panic)
        })
    }
}

/// Like [`Supervisor::spawn_restarting`], for a loop that its readers own: it returns when the last of them is gone.
pub fn restart_on_panic<I, B, F>(name: &str, inputs: I, build: B) -> impl Future<Output = ()> + use<I, B, F>
where
    I: Clone,
    B: Fn(I) -> F + Copy,
    F: Future<Output = ()>,
{
    keep_running(Listing::new(name, &FAILURES), TIMING, OnReturn::End, inputs, build)
}

/// Wraps a loop that may run out of work, so that its return is not a failure.
pub fn may_return<F: Future<Output = ()>>(task: F) -> impl Future<Output = ()> {
    let task = Box::pin(task);
    async move {
        task.await;
        pending::<()>().await;
    }
}

/// The output of a task that a loop has spawned, or `None` if it was aborted. Its panic becomes the loop's, so that
/// the loop's supervisor handles it.
pub fn propagate_panic<T>(joined: Result<T, JoinError>) -> Option<T> {
    match joined {
        Ok(output) => Some(output),
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        Err(_) => None,
    }
}

/// Runs a busy task on a new thread with its own runtime, until it returns or this future is dropped. Its panic becomes
/// the caller's. Fails if the thread or the runtime cannot be created.
pub async fn on_thread<F>(name: &str, task: F) -> io::Result<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let running = catch_panic(task);
    let (mut sender, receiver) = oneshot::channel();
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        let ended = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(async {
                tokio::select! {
                    ended = running => Some(Ok(ended)),
                    () = sender.closed() => None,
                }
            }),
            Err(error) => Some(Err(error)),
        };
        if let Some(ended) = ended {
            let _or_stopped = sender.send(ended);
        }
    })?;
    let ended: io::Result<thread::Result<F::Output>> = receiver.await.map_err(io::Error::other)?;
    Ok(ended?.unwrap_or_else(|panic| resume_unwind(panic)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use tokio::sync::mpsc;

    const SOON: Duration = Duration::from_millis(1);
    const NEVER: Duration = Duration::from_secs(3600);
    const QUICK: Timing =
        Timing { first_pause: SOON, longest_pause: SOON, recovered_after: NEVER, stopped_within: SOON };

    fn supervisor(timing: Timing) -> (Supervisor, Failures) {
        let failures = Failures::default();
        (Supervisor::new(failures.clone(), timing), failures)
    }

    async fn until<T>(sender: &watch::Sender<T>, condition: impl FnMut(&T) -> bool) {
        let mut receiver = sender.subscribe();
        timeout(Duration::from_secs(60), receiver.wait_for(condition)).await.unwrap().unwrap();
    }

    async fn panics() {
        panic!("a deliberate bug");
    }

    async fn panics_twice(starts: watch::Sender<u32>) {
        starts.send_modify(|count| *count += 1);
        let count = *starts.borrow();
        assert!(count > 2, "a deliberate bug");
        pending::<()>().await;
    }

    /// The receiver closes when the task is dropped.
    async fn hold(sender: mpsc::Sender<()>) {
        sender.closed().await;
    }

    #[test]
    fn the_pause_doubles_up_to_a_minute() {
        let pauses = std::iter::successors(Some(TIMING.first_pause), |last| Some(TIMING.pause_after(*last)));
        let seconds = Vec::from_iter(pauses.take(8).map(|pause| pause.as_secs()));
        assert_eq!(seconds, [1, 2, 4, 8, 16, 32, 60, 60]);
    }

    #[tokio::test]
    async fn a_loop_that_panics_is_restarted_and_listed_until_it_is_stopped() {
        let (tasks, failures) = supervisor(QUICK);
        let starts = watch::Sender::new(0);
        tasks.spawn_restarting("notifier", starts.clone(), panics_twice);
        until(&starts, |count| *count == 3).await;
        assert_eq!(failures.restarted.borrow().get("notifier"), Some(&TaskFailure::Panicked));
        assert_eq!(*failures.fatal.borrow(), None);
        tasks.stop().await;
        assert!(failures.restarted.borrow().is_empty());
    }

    #[tokio::test]
    async fn a_loop_that_has_recovered_is_no_longer_listed() {
        let (tasks, failures) = supervisor(Timing { recovered_after: SOON, ..QUICK });
        let starts = watch::Sender::new(0);
        tasks.spawn_restarting("notifier", starts.clone(), panics_twice);
        until(&starts, |count| *count == 3).await;
        until(&failures.restarted, BTreeMap::is_empty).await;
        assert_eq!(*starts.borrow(), 3);
    }

    #[tokio::test]
    async fn a_loop_that_returns_is_restarted_unless_it_may() {
        let (tasks, failures) = supervisor(QUICK);
        let starts = watch::Sender::new(0_u32);
        tasks.spawn_restarting("done", (), |()| may_return(async {}));
        tasks.spawn_restarting("surprise", starts.clone(), |starts| async move {
            starts.send_modify(|count| *count += 1);
        });
        until(&starts, |count| *count > 2).await;
        let listed = RestartedTasks::from([("surprise".to_owned(), TaskFailure::Returned)]);
        assert_eq!(*failures.restarted.borrow(), listed);
    }

    #[tokio::test]
    async fn a_loop_that_its_readers_own_is_restarted_after_a_panic_but_not_after_a_return() {
        let failures = Failures::default();
        let starts = watch::Sender::new(0_u32);
        let panics_once = |starts: watch::Sender<u32>| async move {
            starts.send_modify(|count| *count += 1);
            let count = *starts.borrow();
            assert!(count > 1, "a deliberate bug");
        };
        keep_running(Listing::new("health", &failures), QUICK, OnReturn::End, starts.clone(), panics_once)
            .await;
        assert_eq!(*starts.borrow(), 2);
        assert!(failures.restarted.borrow().is_empty());
    }

    #[tokio::test]
    async fn an_essential_loop_ends_the_daemon_if_it_panics_or_returns() {
        let (tasks, failures) = supervisor(QUICK);
        tasks.spawn_essential("agents", panics());
        until(&failures.fatal, Option::is_some).await;
        assert_eq!(*failures.fatal.borrow(), Some(("agents".to_owned(), TaskFailure::Panicked)));

        let (tasks, failures) = supervisor(QUICK);
        tasks.spawn_finite("done", async {});
        tasks.spawn_essential("voters", async {});
        until(&failures.fatal, Option::is_some).await;
        assert_eq!(*failures.fatal.borrow(), Some(("voters".to_owned(), TaskFailure::Returned)));
    }

    #[tokio::test]
    async fn a_finite_task_ends_the_daemon_if_it_panics() {
        let (tasks, failures) = supervisor(QUICK);
        tasks.spawn_finite("gossip", panics());
        until(&failures.fatal, Option::is_some).await;
        assert_eq!(*failures.fatal.borrow(), Some(("gossip".to_owned(), TaskFailure::Panicked)));
    }

    #[tokio::test]
    async fn a_return_just_before_the_stop_is_no_failure() {
        let (tasks, failures) = supervisor(Timing { stopped_within: NEVER, ..QUICK });
        let (sender, returned) = oneshot::channel();
        tasks.spawn_essential("voters", async move { sender.send(()).unwrap() });
        returned.await.unwrap();
        tasks.stop().await;
        assert_eq!(*failures.fatal.borrow(), None);
    }

    #[tokio::test]
    async fn dropping_the_supervisor_stops_its_tasks_before_they_take_a_step() {
        let (tasks, _) = supervisor(QUICK);
        let (sender, mut receiver) = mpsc::channel(1);
        let steps = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&steps);
        tasks.spawn_restarting("routes", sender.clone(), hold);
        tasks.spawn_essential("link", async move {
            counted.fetch_add(1, Ordering::Relaxed);
            hold(sender).await;
        });
        drop(tasks);
        assert_eq!(receiver.recv().await, None);
        assert_eq!(steps.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn a_thread_has_its_name_passes_on_its_panic_and_ends_with_its_caller() {
        let name = on_thread("reports", async { thread::current().name().map(str::to_owned) }).await;
        assert_eq!(name.unwrap().as_deref(), Some("reports"));
        assert!(catch_panic(on_thread("reports", panics())).await.is_err());

        let (sender, mut receiver) = mpsc::channel(1);
        assert!(timeout(SOON, on_thread("reports", hold(sender))).await.is_err());
        assert_eq!(receiver.recv().await, None);
    }

    #[tokio::test]
    async fn deferred_tasks_wait_for_their_condition_and_stop_with_their_owner() {
        let (owner, ready) = (Supervisor::default(), CancellationToken::new());
        let (started, stopped) = (CancellationToken::new(), CancellationToken::new());
        let (starting, stopping) = (started.clone(), stopped.clone().drop_guard());
        owner.after(ready.clone().cancelled_owned()).spawn_finite("deferred", async move {
            let _stopping = stopping;
            starting.cancel();
            pending::<()>().await;
        });
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        assert!(!started.is_cancelled());
        ready.cancel();
        started.cancelled().await;
        assert!(!stopped.is_cancelled());
        owner.stop().await;
        assert!(stopped.is_cancelled());
    }
}
