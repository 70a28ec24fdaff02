//! The options of `relupctl deploy`.

use crate::connection::shell_word;
use crate::prompt::risk::Consent;
use crate::rollout::skip::SkipArgs;
use crate::rollout::start::Override;
use crate::transfer::quarantine::Lifts;
use clap::Args;
use relupd_core::risk::{ALLOW_PUBLIC, FORCE, RETRY};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    /// Archive, directory or uploaded version of a release to deploy instead of building one
    #[arg(conflicts_with = "from")]
    pub(super) release: Option<PathBuf>,
    /// Deploy the release that runs in this environment, without building
    #[arg(long, value_name = "ENV", conflicts_with = "local")]
    pub(super) from: Option<String>,
    /// Accept the plan without asking; a risk still needs its own flag
    #[arg(long, short)]
    pub(super) yes: bool,
    /// Build, upload and show the plan and its risks, but change nothing that runs
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Restart the app, even if a hot upgrade is possible
    #[arg(long, conflicts_with = "hot")]
    pub(super) restart: bool,
    /// Refuse to deploy unless the upgrade is hot
    #[arg(long)]
    pub(super) hot: bool,
    /// Deploy the release even if it has failed or was rolled back, and lift its quarantine
    #[arg(long)]
    pub(super) retry: bool,
    /// Run the spec's tasks even if the rollout changes only settings, as after a move to a restored database
    #[arg(long)]
    pub(super) run_tasks: bool,
    /// Do nothing if a later commit is already deployed, as in a CI job that runs late
    #[arg(long)]
    pub(super) only_newer: bool,
    /// Wait for a rollout that is in progress, instead of failing
    #[arg(long)]
    pub(super) wait: bool,
    /// Accept the risks that have no flag of their own, such as undoing somebody else's work
    #[arg(long)]
    pub(super) force: bool,
    /// Deploy even if a private site becomes public
    #[arg(long)]
    allow_public: bool,
    #[command(flatten)]
    pub(super) skip: SkipArgs,
    #[command(flatten)]
    pub(super) exception: Override,
}

impl DeployArgs {
    /// Declares the flags that accept risks.
    pub(super) fn offered_in(&self, consent: Consent) -> Consent {
        let consent = self.skip.offered_in(consent);
        consent
            .with_flag(RETRY, self.retry)
            .with_flag(FORCE, self.force)
            .with_flag(ALLOW_PUBLIC, self.allow_public)
    }

    pub(super) const fn lifts(&self) -> Lifts {
        match (self.retry, self.restart) {
            (true, _) => Lifts::Any,
            (false, true) => Lifts::AfterHotUpgrade,
            (false, false) => Lifts::Nothing,
        }
    }

    /// What a suggested deploy needs to bring the same release to the same nodes. Consent to a risk is left
    /// out, because it was given for one attempt.
    pub(super) fn repeated(&self) -> Vec<String> {
        let path = |path: &PathBuf| shell_word(path.display().to_string());
        let own = [
            self.release.as_ref().map(path),
            self.from.clone().map(|environment| format!("--from {}", shell_word(environment))),
            self.run_tasks.then(|| "--run-tasks".to_owned()),
            (self.yes && !self.dry_run).then(|| "--yes".to_owned()),
        ];
        let skips = self.skip.nodes.iter().map(|node| format!("--skip-node {}", shell_word(node.clone())));
        own.into_iter().flatten().chain(skips).collect()
    }
}
