//! Tests the promise of a stateless verdict on generated changes: the app must then answer like a fresh boot.

use super::change::Change;
use super::play::is_stateless;
use super::probes::{Probes, Reference};
use super::stage::{BASE, Stage, completed};
use super::{Suite, edits};
use crate::cluster::APP;
use crate::report::{Figure, RunReport};
use anyhow::{Context as _, ensure};
use futures::future::try_join_all;

/// A run of at least this many changes must have `LEAST_STATELESS` that are stateless and change the app's behaviour.
const WHOLE_RUN: usize = 300;
const LEAST_STATELESS: u64 = 100;
/// Most of the first two is start-up code.
const PROJECTS: [Project; 4] = [
    Project { language: "erlang", stages: 1, upgrade: "" },
    Project { language: "elixir", stages: 1, upgrade: "" },
    Project { language: "holders", stages: 3, upgrade: "" },
    // Otherwise a view with a changed template would keep its state, and no such change would be deployed.
    Project { language: "pages", stages: 1, upgrade: r#"stateful = "restart""# },
];

struct Project {
    language: &'static str,
    /// All stages play the same number of changes.
    stages: usize,
    /// Lines for the spec's `[upgrade]`.
    upgrade: &'static str,
}

pub struct Generated {
    name: String,
    verdict: String,
    /// Only known for a stateless verdict, because no other is deployed.
    changes_behaviour: bool,
    differences: Vec<String>,
}

impl Suite {
    /// Plays at least `count` changes that compile.
    pub async fn play_generated(&self, seed: u64, count: usize) -> anyhow::Result<Vec<Generated>> {
        let each = count.div_ceil(PROJECTS.iter().map(|project| project.stages).sum());
        let mut shares = Vec::new();
        for Project { language, stages, upgrade } in PROJECTS {
            let mut all = edits::generate(language, seed)?;
            for change in &mut all {
                upgrade.clone_into(&mut change.upgrade);
            }
            for number in 0..stages {
                let changes = Vec::from_iter(all.iter().skip(number).step_by(stages).cloned());
                shares.push(self.play_share(format!("generated-{language}-{number}"), changes, each));
            }
        }
        Ok(try_join_all(shares).await?.into_iter().flatten().collect())
    }

    async fn play_share(
        &self,
        name: String,
        changes: Vec<Change>,
        count: usize,
    ) -> anyhow::Result<Vec<Generated>> {
        let first = changes.first().context("there is nothing to edit")?;
        let mut stage = self.stage(&name, first.language).await?;
        stage.apply_spec("", &first.upgrade).await?;
        stage.load().await?;
        let mut all = Vec::new();
        for change in &changes {
            if all.len() == count {
                break;
            }
            let played = Box::pin(stage.play_generated(change)).await.with_context(|| change.name.clone())?;
            let Some(played) = played else { continue };
            let line = format!("{}: {}", played.name, played.verdict);
            if played.differences.is_empty() {
                self.show.confirmed(&line);
            } else {
                self.show.say(&format!("  ✗ {line}\n      {}", played.differences.join("\n      ")));
            }
            all.push(played);
        }
        Ok(all)
    }
}

impl Stage {
    /// `None` if the change does not compile. It leaves a loaded VM of the unchanged project.
    async fn play_generated(&mut self, change: &Change) -> anyhow::Result<Option<Generated>> {
        self.undo_edits(change).await?;
        let Ok(version) = self.build(&change.steps[0]).await else { return Ok(None) };
        let verdict = self.derive(change, BASE, &version).await?;
        let mut played = Generated {
            name: change.name.clone(),
            verdict,
            changes_behaviour: false,
            differences: Vec::new(),
        };
        if !is_stateless(&played.verdict) {
            return Ok(Some(played));
        }
        let fresh = match self.project.reference().await {
            Ok(fresh) => fresh,
            Err(error) => {
                return Ok(Some(Generated {
                    differences: vec![format!("a fresh boot fails: {error:#}")],
                    ..played
                }));
            }
        };
        played.changes_behaviour = fresh.loaded != self.base.loaded;
        let remounts = played.verdict.contains("remount");
        let vm = self.vm().await?;
        completed(&self.ctl.roll(APP, &version).await?)?;
        ensure!(self.vm().await? == vm, "the verdict was hot, but the app has restarted");
        played.differences = self.differences(&fresh, remounts).await?;
        completed(&self.ctl.roll(APP, BASE).await?)?;
        // The probes of a broken release may have crashed a server.
        if self.vm().await? != vm || Probes::of(self.app).await? != self.base.loaded {
            self.prepare(change).await?;
        }
        Ok(Some(played))
    }

    /// A view that has remounted answers as in a VM that was never loaded.
    async fn differences(&self, fresh: &Reference, remounts: bool) -> anyhow::Result<Vec<String>> {
        let found = Probes::of(self.app).await?;
        let is_renewed =
            |name: &str| remounts && name.starts_with("view.") && found.get(name) == fresh.empty.get(name);
        Ok(fresh.differences(&found, |name| !is_renewed(name)))
    }
}

/// `written` names the written changes that were stateless and wrong.
#[must_use]
pub fn report(
    mut report: RunReport,
    all: &[Generated],
    wanted: usize,
    written: Vec<String>,
    suffix: &str,
) -> RunReport {
    let count = |is_one: fn(&Generated) -> bool| all.iter().filter(|one| is_one(one)).count() as u64;
    let mut wrong = written;
    wrong.extend(all.iter().filter(|one| !one.differences.is_empty()).map(|one| one.name.clone()));
    let mut figures = vec![Figure::exactly("stateless_wrong", wrong.len() as u64, 0)];
    if wanted > 0 {
        let least = if wanted >= WHOLE_RUN { LEAST_STATELESS } else { 0 };
        figures.extend([
            Figure::at_least("generated_changes", all.len() as u64, wanted as u64),
            Figure::counted("generated_stateless", count(|one| is_stateless(&one.verdict))),
            Figure::at_least(
                "generated_stateless_with_new_behaviour",
                count(|one| one.changes_behaviour),
                least,
            ),
            Figure::counted("generated_restarts", count(|one| one.verdict.starts_with("restart"))),
        ]);
    }
    report.extend(figures.into_iter().map(|figure| figure.with_suffix(suffix)));
    report.failures(&format!("stateless_wrong{suffix}"), &wrong);
    report
}
