//! Runs a plan's checks in the background. A request that cannot wait for all of them gets those that have finished, and
//! the next one continues from there, so that a slow host gets to the end.

use super::ask::{NoAnswer, PreflightAnswer, PreflightQuestion, Responder};
use relupd_core::driver::{CheckStatus, PlannedCheck};
use relupd_host::driver::backend::FinishedChecks;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{sleep, timeout};

/// The number of runs at a time. Each may start helper VMs.
const AT_ONCE: usize = 2;

/// How long a run is kept while no request waits for it. It then ends, and its results are dropped. relupctl asks again
/// every second, once the slowest node has replied.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// Stands for the checks that have not finished.
const REMAINING: &str = "remaining checks";

#[derive(Clone)]
struct Run {
    question: PreflightQuestion,
    finished: FinishedChecks,
    /// Each waiting request holds a receiver.
    answer: watch::Sender<Option<PreflightAnswer>>,
}

/// The runs of preflight checks on this node. Cheap to clone; all clones share their runs.
#[derive(Clone)]
pub(super) struct Runs {
    responder: Arc<dyn Responder>,
    permits: Arc<Semaphore>,
    open: Arc<Mutex<Vec<Run>>>,
    abandoned_after: Duration,
}

impl Runs {
    pub(super) fn new(responder: Arc<dyn Responder>) -> Self {
        let permits = Arc::new(Semaphore::new(AT_ONCE));
        Self { responder, permits, open: Arc::default(), abandoned_after: ABANDONED_AFTER }
    }

    pub(super) async fn answer(&self, question: &PreflightQuestion, time_limit: Duration) -> PreflightAnswer {
        let run = self.join(question).await;
        let mut answers = run.answer.subscribe();
        let _or_unfinished = timeout(time_limit, answers.wait_for(Option::is_some)).await.map(drop);
        let answer = answers.borrow().clone();
        if let Some(answer) = answer {
            // The next request is about a later moment, and gets new results.
            self.close(&run).await;
            return answer;
        }
        let remaining = PlannedCheck::new(REMAINING.into(), CheckStatus::Fetching);
        Ok(run.finished.get().into_iter().chain([remaining]).collect())
    }

    async fn join(&self, question: &PreflightQuestion) -> Run {
        let mut open = self.open.lock().await;
        if let Some(run) = open.iter().find(|run| run.question == *question) {
            return run.clone();
        }
        let (question, finished) = (question.clone(), FinishedChecks::default());
        let run = Run { question, finished, answer: watch::Sender::new(None) };
        open.push(run.clone());
        tokio::spawn(self.clone().supervise(run.clone()));
        run
    }

    async fn supervise(self, run: Run) {
        let (runs, checked) = (self.clone(), run.clone());
        let mut work = tokio::spawn(async move {
            let _permit = runs.permits.acquire().await;
            runs.responder.answer(&checked.question, &checked.finished).await
        });
        tokio::select! {
            answer = &mut work => {
                let panicked = |_| Err(NoAnswer("the daemon panicked during the checks; see its log".into()));
                run.answer.send_replace(Some(answer.unwrap_or_else(panicked)));
                sleep(self.abandoned_after).await;
            }
            () = abandoned(&run, self.abandoned_after) => work.abort(),
        }
        self.close(&run).await;
    }

    async fn close(&self, run: &Run) {
        self.open.lock().await.retain(|other| !other.answer.same_channel(&run.answer));
    }
}

/// Waits until no request has been waiting for the run for this long.
async fn abandoned(run: &Run, after: Duration) {
    let (mut idle, step) = (Duration::ZERO, after / 30);
    while idle < after {
        sleep(step).await;
        idle = if run.answer.is_closed() { idle + step } else { Duration::ZERO };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use relupd_core::driver::{CheckResult, Method};
    use relupd_core::ids::{PlanId, SettingsId};
    use relupd_core::samples;
    use std::sync::atomic::{AtomicU32, Ordering};
    use tokio::sync::Notify;

    const BRIEFLY: Duration = Duration::from_millis(5);
    const UNTIL_DONE: Duration = Duration::from_secs(3600);

    /// Finishes one check at once, and the other when it is released.
    #[derive(Default)]
    struct Slow {
        starts: AtomicU32,
        started: Notify,
        release: Notify,
    }

    fn passed(name: &str) -> PlannedCheck {
        PlannedCheck::new(name.into(), CheckStatus::Known(CheckResult::Passed))
    }

    #[async_trait]
    impl Responder for Slow {
        async fn answer(&self, _question: &PreflightQuestion, finished: &FinishedChecks) -> PreflightAnswer {
            self.starts.fetch_add(1, Ordering::Relaxed);
            finished.set(vec![passed("quick")]);
            self.started.notify_one();
            self.release.notified().await;
            Ok(vec![passed("quick"), passed("slow")])
        }
    }

    fn question() -> PreflightQuestion {
        PreflightQuestion {
            app: samples::app(),
            to: samples::release("0.2.0"),
            from: None,
            method: Method::First,
            settings: [SettingsId(1), SettingsId(2)],
            proposed_in: None,
            plan: PlanId(1),
        }
    }

    #[tokio::test]
    async fn finished_checks_survive_a_timeout_and_the_next_request_continues() {
        let slow = Arc::new(Slow::default());
        let runs = Runs::new(slow.clone());
        runs.answer(&question(), BRIEFLY).await.unwrap();
        slow.started.notified().await;
        let remaining = PlannedCheck::new(REMAINING.into(), CheckStatus::Fetching);
        assert_eq!(runs.answer(&question(), BRIEFLY).await, Ok(vec![passed("quick"), remaining]));
        slow.release.notify_one();
        assert_eq!(runs.answer(&question(), UNTIL_DONE).await, Ok(vec![passed("quick"), passed("slow")]));
        assert_eq!(slow.starts.load(Ordering::Relaxed), 1);

        slow.release.notify_one();
        runs.answer(&question(), UNTIL_DONE).await.unwrap();
        assert_eq!(slow.starts.load(Ordering::Relaxed), 2, "results that were delivered are not used again");
    }

    #[tokio::test]
    async fn runs_that_nobody_waits_for_make_room_for_others() {
        let slow = Arc::new(Slow::default());
        let runs = Runs { abandoned_after: BRIEFLY, ..Runs::new(slow.clone()) };
        for plan in (1..).take(AT_ONCE + 1) {
            let question = PreflightQuestion { proposed_in: Some(PlanId(plan)), ..question() };
            tokio::select! {
                answer = runs.answer(&question, UNTIL_DONE) => panic!("it was never released: {answer:?}"),
                () = slow.started.notified() => {}
            }
        }
        assert_eq!(usize::try_from(slow.starts.load(Ordering::Relaxed)), Ok(AT_ONCE + 1));
    }
}
