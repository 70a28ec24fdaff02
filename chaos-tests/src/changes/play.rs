//! Upgrades a loaded VM by one change, rolls it back, and compares it with a fresh boot each time.

use super::change::{Change, Outcome, Step};
use super::probes::{Probes, Reference};
use super::requests::Requests;
use super::stage::{BASE, Stage, completed};
use crate::cluster::APP;
use crate::ctl::RolloutJson;
use crate::verdicts::{Source, inspections_in, is_recording};
use relupd_analysis::Inspection;

/// What happened to one change. Whether a VM was restarted is known from the app, not from relupd.
#[derive(Debug, Default)]
pub struct Played {
    /// relupd's verdict on each step.
    pub verdicts: Vec<String>,
    /// Whether every upgrade kept the VM.
    pub was_hot: bool,
    /// How the app differed from a fresh boot, or a result from those of both releases, although relupd reported success.
    pub differences: Vec<String>,
    /// Whether it differed after a verdict that promised to leave nothing of the old code. No blind spot excuses that.
    pub is_stateless_and_wrong: bool,
    /// How the outcome differed from the expected one.
    pub surprises: Vec<String>,
    /// During the upgrades and rollbacks that kept the VM.
    pub requests: Requests,
}

impl Stage {
    /// Also forces a planted bug to be hot. If that did not show, the change could not tell a right verdict from a wrong one.
    pub(super) async fn play_with_control(&mut self, change: &Change) -> anyhow::Result<Played> {
        let Some(upgrade) = change.forced_by.clone() else { return self.play(change).await };
        let forced = self.play(&Change { upgrade, ..change.clone() }).await?;
        // This comes last, so that its recording replaces that of the control.
        let mut played = self.play(change).await?;
        if !forced.was_hot || forced.differences.is_empty() {
            played
                .surprises
                .push(format!("the planted bug does not show if it is forced: {:?}", forced.verdicts));
        }
        Ok(played)
    }

    pub async fn play(&mut self, change: &Change) -> anyhow::Result<Played> {
        self.prepare(change).await?;
        let mut played = Played { was_hot: true, ..Played::default() };
        let (mut version, mut reference) = (BASE.to_owned(), self.base.clone());
        for (index, step) in change.steps.iter().enumerate() {
            let next = self.push(change, step, &version).await?;
            let plan = self.ctl.plan(APP, &next).await?;
            let before_upgrade = self.inspections()?.pop();
            self.record(change, index, [&version, &next], [before_upgrade.clone(), None]).await?;
            let (rollout, outcome) = self.under_load(self.ctl.carry_out(&plan), &mut played).await?;
            let planned = &plan.steps[0];
            let verdict = if planned.verdict.is_empty() { &planned.because } else { &planned.verdict };
            played.verdicts.push(verdict.clone());
            played.was_hot &= outcome == Outcome::Hot;
            if completed(&rollout).is_err() {
                played.verdicts.push(rollout.summary.reason.clone());
                played.expect("the upgrade", Some(step.verdict), Outcome::Fails);
                played.expect_names(step, &rollout.summary.reason);
                played.expect("the return", step.back, outcome);
                self.compare("after the failure", &reference, outcome == Outcome::Hot, step, &mut played)
                    .await?;
                break;
            }
            if planned.method == "hot" && outcome == Outcome::Restart {
                let shown = self.ctl.run(&["rollout", "show", &rollout.summary.id]).await?.stdout;
                played
                    .verdicts
                    .extend(shown.lines().filter(|line| line.contains("safe point")).map(str::to_owned));
                played.expect("the upgrade", Some(step.verdict), Outcome::FallsBack);
                played.expect_names(step, &shown);
            } else if step.with_flags.is_some() && self.toolchain.has_flags().await? {
                played.expect("the upgrade", step.with_flags, outcome);
            } else {
                played.expect("the upgrade", Some(step.verdict), outcome);
                played.expect_names(step, verdict);
            }
            if planned.method != "hot" && outcome == Outcome::Hot {
                played.surprises.push(format!("the plan said {}", planned.method));
            }
            let fresh = self.project.reference().await?;
            let known = played.differences.len();
            self.compare("after the upgrade", &fresh, outcome == Outcome::Hot, step, &mut played).await?;
            played.is_stateless_and_wrong |= is_stateless(verdict) && played.differences.len() > known;
            if outcome == Outcome::Restart {
                self.load().await?;
            }
            if step.back.is_some() {
                let earlier = self.inspections()?.len();
                let (rollback, back) =
                    self.under_load(self.ctl.roll_by(&["rollback", APP]), &mut played).await?;
                completed(&rollback)?;
                let before_rollback = self.inspections()?.into_iter().nth(earlier);
                self.record(change, index, [&version, &next], [before_upgrade, before_rollback]).await?;
                played.expect("the rollback", step.back, back);
                self.compare("after the rollback", &reference, back == Outcome::Hot, step, &mut played)
                    .await?;
            }
            for (line, count) in played.requests.take_mixed([&reference, &fresh]) {
                played
                    .differences
                    .push(format!("{count} requests or jobs gave {line:?}, which neither release does"));
            }
            (version, reference) = (next, fresh);
        }
        Ok(played)
    }

    fn inspections(&self) -> anyhow::Result<Vec<Inspection>> {
        inspections_in(&self.cluster.members()[0].log())
    }

    async fn record(
        &self,
        change: &Change,
        index: usize,
        versions: [&str; 2],
        seen: [Option<Inspection>; 2],
    ) -> anyhow::Result<()> {
        // One OTP version is recorded: the installed one.
        if !is_recording() || self.toolchain.prefix.is_some() {
            return Ok(());
        }
        let source =
            Source::find(&self.ctl, self.cluster.members()[0].state_dir().join("store"), APP, versions)
                .await?;
        source.record(change.language, &change.step_name(index), change.definition(index), seen)
    }

    async fn under_load(
        &self,
        rollout: impl Future<Output = anyhow::Result<RolloutJson>>,
        played: &mut Played,
    ) -> anyhow::Result<(RolloutJson, Outcome)> {
        let before = self.vm().await?;
        let (rollout, requests) = Requests::during(self.app, rollout).await;
        let rollout = rollout?;
        if self.vm().await? != before {
            return Ok((rollout, Outcome::Restart));
        }
        played.requests.add(requests);
        Ok((rollout, Outcome::Hot))
    }

    async fn compare(
        &self,
        when: &str,
        fresh: &Reference,
        has_state: bool,
        step: &Step,
        played: &mut Played,
    ) -> anyhow::Result<()> {
        let found = Probes::of(self.app).await?;
        let differences =
            fresh.differences(&found, |name| has_state && !step.resets.iter().any(|reset| reset == name));
        played.differences.extend(differences.iter().map(|difference| format!("{when}, {difference}")));
        Ok(())
    }
}

impl Played {
    fn expect_names(&mut self, step: &Step, text: &str) {
        let missing = step.names.iter().filter(|name| !text.to_lowercase().contains(&name.to_lowercase()));
        self.surprises.extend(missing.map(|name| format!("the verdict does not name {name}")));
    }

    fn expect(&mut self, what: &str, expected: Option<Outcome>, found: Outcome) {
        if expected != Some(found) {
            self.surprises.push(format!("{what}: expected {expected:?}, found {found:?}"));
        }
    }
}

/// Whether a verdict promises that nothing is left of what the old code made.
pub(super) fn is_stateless(verdict: &str) -> bool {
    let exceptions = ["; keeps state: ", "; converted: ", "; accepted: ", "; not inspected: "];
    verdict.starts_with("hot: ") && !exceptions.iter().any(|words| verdict.contains(words))
}
