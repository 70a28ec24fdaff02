//! The differential suite for derived relups. Each change is deployed to a loaded VM and rolled back, and both times the
//! app must answer like a fresh boot of the same release.

pub mod busy;
pub mod change;
pub mod costs;
mod edits;
pub mod generated;
mod play;
mod probes;
mod project;
mod requests;
pub mod safe_points;
pub mod stage;
pub mod vm_costs;

pub use play::Played;
pub use project::Toolchain;
pub use requests::Requests;

use crate::artifacts::Binaries;
use crate::cluster::clean_up;
use crate::report::{Figure, RunReport, Show};
use change::{Change, Kind};
use stage::Stage;
use std::path::PathBuf;

const MOST_BLIND: f64 = 8.0;

pub struct Suite {
    pub directory: PathBuf,
    pub binaries: Binaries,
    pub toolchain: Toolchain,
    pub show: Show,
}

impl Suite {
    /// A stage in a subdirectory, in place of what an earlier run left there.
    pub async fn stage(&self, name: &str, language: &str) -> anyhow::Result<Stage> {
        let directory = self.directory.join(name);
        clean_up(&directory);
        if directory.exists() {
            tokio::fs::remove_dir_all(&directory).await?;
        }
        Stage::set_up(&directory, self.binaries.clone(), &self.toolchain, language).await
    }

    /// Plays the changes of one language in turn. After an error it continues on a new stage, and keeps the old one's logs.
    pub async fn play<'c>(
        &self,
        language: &str,
        changes: &'c [Change],
    ) -> anyhow::Result<Vec<(&'c Change, Played)>> {
        let (mut all, mut current) = (Vec::new(), None);
        for change in changes.iter().filter(|change| change.language == language) {
            let mut stage = match current.take() {
                Some(stage) => stage,
                None => self.stage(&change.name, language).await?,
            };
            let played = Box::pin(stage.play_with_control(change)).await;
            current = played.is_ok().then_some(stage);
            let played = played.unwrap_or_else(|error| Played {
                surprises: vec![format!("{error:#}")],
                ..Played::default()
            });
            let line = format!("{}: {}", change.name, played.verdicts.join(" | "));
            match played.problems(change).as_slice() {
                [] => self.show.confirmed(&line),
                problems => self.show.say(&format!("  ✗ {line}\n      {}", problems.join("\n      "))),
            }
            all.push((change, played));
        }
        Ok(all)
    }
}

impl Played {
    /// Everything that went wrong. A known blind spot is expected to differ.
    #[must_use]
    pub fn problems(&self, change: &Change) -> Vec<String> {
        let differences = self
            .differences
            .iter()
            .filter(|_| change.kind != Kind::KnownBlind || self.is_stateless_and_wrong);
        let failed = self
            .requests
            .failed
            .first()
            .map(|first| format!("{} requests failed: {first}", self.requests.failed.len()));
        self.surprises.iter().chain(differences).cloned().chain(failed).collect()
    }
}

/// `suffix` distinguishes the figures of another OTP version. A whole run has at least `least` changes.
#[must_use]
pub fn report(all: &[(&Change, Played)], suffix: &str, least: u64) -> RunReport {
    let mut report = RunReport::default();
    let name = |name: &str| format!("{name}{suffix}");
    let names = |is_one: &dyn Fn(&Change, &Played) -> bool| -> Vec<String> {
        all.iter()
            .filter(|(change, played)| is_one(change, played))
            .map(|(change, _)| change.name.clone())
            .collect()
    };
    let code_only = names(&|change, _| change.kind == Kind::Code).len();
    let not_hot = names(&|change, played| change.kind == Kind::Code && !played.was_hot).len();
    let is_blind = |change: &Change| change.kind == Kind::KnownBlind;
    let wrong = names(&|change, played| !is_blind(change) && !played.differences.is_empty());
    let blind = names(&|change, played| is_blind(change) && !played.differences.is_empty());
    let surprising = names(&|_, played| !played.surprises.is_empty());
    let requests = |of: fn(&Requests) -> u64| all.iter().map(|(_, played)| of(&played.requests)).sum();
    let hot_percent = (100 * (code_only - not_hot)).checked_div(code_only).unwrap_or(100);
    report.extend([
        Figure::at_least(&name("changes"), all.len() as u64, least),
        Figure::counted(&name("code_only_changes"), code_only as u64),
        Figure::exactly(&name("code_only_changes_hot_percent"), hot_percent as u64, 100),
        Figure::counted(&name("planted_bugs"), names(&|change, _| change.forced_by.is_some()).len() as u64),
        Figure::exactly(&name("silently_wrong"), wrong.len() as u64, 0),
        Figure::exactly(&name("unexpected_verdicts"), surprising.len() as u64, 0),
        Figure::at_most(&name("known_blind"), blind.len() as f64, "count", MOST_BLIND),
        Figure::counted(&name("requests_in_hot_upgrades"), requests(|one| one.sent)),
        Figure::exactly(&name("requests_failed_in_hot_upgrades"), requests(|one| one.failed.len() as u64), 0),
    ]);
    for (figure, changes) in
        [("silently_wrong", wrong), ("unexpected_verdicts", surprising), ("known_blind", blind)]
    {
        report.failures(&name(figure), &changes);
    }
    report
}
