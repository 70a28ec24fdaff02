//! The result of each step, kept on disk so that a run can resume.

use crate::run::Run;
use crate::sources::Digests;
use anyhow::Context as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fs;
use std::path::Path;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    #[default]
    #[serde(rename = "not run")]
    NotRun,
    #[serde(rename = "interrupted")]
    Interrupted,
    #[serde(rename = "failed")]
    Failed,
    /// It passed, but the sources changed meanwhile.
    #[serde(rename = "outdated")]
    Outdated,
    #[serde(rename = "passed")]
    Passed,
}

impl Outcome {
    pub(crate) const fn describe(self) -> &'static str {
        match self {
            Self::NotRun => "not run",
            Self::Interrupted => "interrupted",
            Self::Failed => "failed",
            Self::Outdated => "passed, but the sources changed meanwhile",
            Self::Passed => "passed",
        }
    }
}

/// What a suite has measured, in the format of `node/sim/src/figures`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Measurements {
    pub(crate) figures: Vec<Value>,
    #[serde(default)]
    pub(crate) notes: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StepResult {
    pub(crate) name: String,
    pub(crate) result: Outcome,
    pub(crate) seconds: u64,
    /// With these sources, so far.
    pub(crate) attempts: u32,
    pub(crate) failures: u32,
    pub(crate) seed: u64,
    pub(crate) commit: String,
    pub(crate) inputs: Digests,
    /// The options that narrowed the step, if any. It then does not count for a run without them.
    pub(crate) narrowed_by: Vec<String>,
    pub(crate) skipped: Vec<String>,
    #[serde(flatten)]
    pub(crate) measurements: Measurements,
}

impl StepResult {
    /// A result for other inputs counts as not run, and so does one that this version cannot read.
    pub(crate) fn load(run: &Run, name: &str, file: &Path) -> Self {
        match read_json::<Self>(file) {
            Ok(saved) if saved.applies_to(run) => saved,
            Ok(_) | Err(_) => Self { name: name.to_owned(), ..Self::default() },
        }
    }

    fn applies_to(&self, run: &Run) -> bool {
        // The package contains the changelog.
        let reads_pages = ["docs", "package"].contains(&self.name.as_str());
        self.inputs.sources == run.digests.sources && (!reads_pages || self.inputs.pages == run.digests.pages)
    }
}

pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    let text = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("{} is not a report", path.display()))
}

/// Replaces the file in one step, because a run may be killed at any time.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    let draft = path.with_extension("new");
    let text = serde_json::to_string_pretty(value)? + "\n";
    let written = fs::write(&draft, text).and_then(|()| fs::rename(&draft, path));
    written.with_context(|| format!("cannot write {}", path.display()))
}
