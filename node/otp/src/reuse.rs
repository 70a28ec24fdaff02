//! Remembers the helper VMs that have succeeded for a plan, so that its rollout does not start them again.
//!
//! A release's configuration may read any file or service, so relupd cannot tell whether its inputs have changed. A
//! result therefore lasts for one plan and a few minutes, and an operator who plans again always gets a new one. The
//! app's own VM is never inspected through here: it changes from one moment to the next.

use relupd_core::ids::PlanId;
use relupd_host::service::Service;
use relupd_host::service::job::{Job, JobError};
use relupd_sys::clock::{Monotonic, monotonic};
use std::time::Duration;
use tokio::sync::Mutex;

/// Covers a confirmation and the bakes of earlier nodes, but not a plan that waits for the night.
pub(crate) const LIFETIME: Duration = Duration::from_secs(10 * 60);

#[derive(Default)]
pub(crate) struct ReusedJobs {
    outputs: Mutex<Outputs>,
}

impl ReusedJobs {
    /// Without a plan, nothing is reused.
    pub(crate) async fn work_on(&self, plan: Option<PlanId>) {
        self.outputs.lock().await.work_on(plan);
    }

    /// Runs the job, unless it has already printed an output that `has_passed`. A failure is never reused, because the
    /// operator may have fixed its cause.
    pub(crate) async fn run(
        &self,
        service: &dyn Service,
        job: Job,
        timeout: Duration,
        has_passed: impl FnOnce(&str) -> bool + Send,
    ) -> Result<String, JobError> {
        let (plan, began) = (self.outputs.lock().await.plan, monotonic());
        if let Some(output) = self.output_of(&job).await {
            return Ok(output);
        }
        self.outputs.lock().await.forget(&job);
        let output = service.job(job.clone(), timeout).await?;
        if has_passed(&output) {
            self.outputs.lock().await.keep(plan, KeptOutput { job, began, output: output.clone() });
        }
        Ok(output)
    }

    pub(crate) async fn output_of(&self, job: &Job) -> Option<String> {
        self.outputs.lock().await.find(job, monotonic()).map(str::to_owned)
    }
}

#[derive(Default)]
struct Outputs {
    plan: Option<PlanId>,
    kept: Vec<KeptOutput>,
}

struct KeptOutput {
    /// Names the release, the user and the whole environment.
    job: Job,
    began: Monotonic,
    output: String,
}

impl Outputs {
    fn work_on(&mut self, plan: Option<PlanId>) {
        if self.plan != plan {
            *self = Self { plan, kept: Vec::new() };
        }
    }

    /// A run overwrites the files of an earlier one, whatever its environment.
    fn forget(&mut self, job: &Job) {
        self.kept.retain(|kept| (&kept.job.program, &kept.job.arguments) != (&job.program, &job.arguments));
    }

    /// `plan` was the current one when the job began.
    fn keep(&mut self, plan: Option<PlanId>, kept: KeptOutput) {
        if plan.is_some() && plan == self.plan {
            self.kept.push(kept);
        }
    }

    fn find(&self, job: &Job, now: Monotonic) -> Option<&str> {
        let kept = self.kept.iter().find(|kept| kept.job == *job && now.since(kept.began) < LIFETIME)?;
        Some(&kept.output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: Option<PlanId> = Some(PlanId(1));

    fn job(port: &str) -> Job {
        Job { environment: vec![("PORT".into(), port.into())], ..Job::default() }
    }

    fn after_a_job(current: Option<PlanId>, at_its_start: Option<PlanId>, began: Monotonic) -> Outputs {
        let mut outputs = Outputs::default();
        outputs.work_on(current);
        outputs.keep(at_its_start, KeptOutput { job: job("80"), began, output: "starts".to_owned() });
        outputs
    }

    #[test]
    fn an_output_is_reused_for_the_same_job_and_plan_until_it_expires() {
        let now = monotonic();
        let mut outputs = after_a_job(PLAN, PLAN, now);
        outputs.work_on(PLAN);
        assert_eq!(outputs.find(&job("80"), now + LIFETIME / 2), Some("starts"));
        assert_eq!(outputs.find(&job("81"), now), None);
        assert_eq!(outputs.find(&job("80"), now + LIFETIME), None);
        outputs.work_on(Some(PlanId(2)));
        assert_eq!(outputs.find(&job("80"), now), None);
    }

    #[test]
    fn a_run_in_another_environment_outdates_the_output() {
        let now = monotonic();
        let mut outputs = after_a_job(PLAN, PLAN, now);
        outputs.forget(&Job { arguments: vec!["another release".into()], ..job("80") });
        assert!(outputs.find(&job("80"), now).is_some());
        outputs.forget(&job("81"));
        assert_eq!(outputs.find(&job("80"), now), None);
    }

    #[test]
    fn an_output_is_not_kept_without_a_plan_or_for_an_earlier_one() {
        let now = monotonic();
        assert_eq!(after_a_job(None, None, now).find(&job("80"), now), None);
        assert_eq!(after_a_job(Some(PlanId(2)), PLAN, now).find(&job("80"), now), None);
    }
}
