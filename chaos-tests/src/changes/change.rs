//! The changes in `chaos-tests/changes`, each with the verdict that it should get.

use anyhow::{Context as _, ensure};
use relupd_release::Digest;
use serde::Deserialize;
use std::fs;
use std::path::Path;

pub(crate) const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/changes");

/// Each has a project, and a file of changes to it. `evidence` has what only a running VM can show, `traffic` has
/// requests, jobs and connections that are open during the load, `holders` has what outlives a request, `pages` has
/// the templates of open LiveViews, and `busy` has a queue of jobs and code that has never run.
pub const LANGUAGES: [&str; 7] = ["erlang", "elixir", "evidence", "traffic", "holders", "pages", "busy"];

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    pub name: String,
    pub about: String,
    pub kind: Kind,
    #[serde(skip)]
    pub language: &'static str,
    /// Lines for the spec's `[upgrade]`.
    #[serde(default)]
    pub upgrade: String,
    /// For a planted bug, other lines for `[upgrade]` that force it to be hot. The app must then differ from a fresh boot.
    pub forced_by: Option<String>,
    /// Build from scratch in another directory.
    #[serde(default)]
    pub elsewhere: bool,
    /// Push the release without its build directory.
    #[serde(default)]
    pub without_build: bool,
    /// Successive upgrades of the same app.
    #[serde(rename = "step")]
    pub steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Only code changes, so it must be hot.
    Code,
    Other,
    /// No analysis can see that it needs a restart.
    KnownBlind,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    pub verdict: Outcome,
    /// The verdict from OTP 27 on, if it differs because the VM knows which functions have run.
    pub with_flags: Option<Outcome>,
    /// Words that the verdict, or the reason for a fallback or a failure, must contain.
    #[serde(default)]
    pub names: Vec<String>,
    /// How the app returns to the previous release. Only the last step has it.
    pub back: Option<Outcome>,
    /// The probes whose state the upgrade resets by design.
    #[serde(default)]
    pub resets: Vec<String>,
    pub edits: Vec<Edit>,
    /// A shell command that alters the built release.
    pub after: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Hot,
    Restart,
    /// The plan is hot, but the node finds no safe point and restarts.
    FallsBack,
    Fails,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    file: String,
    /// Without it, `to` is the whole file.
    from: Option<String>,
    #[serde(default)]
    to: String,
    #[serde(default)]
    delete: bool,
}

impl Change {
    /// The changes with these names, or all of them.
    pub fn all(names: &[String]) -> anyhow::Result<Vec<Self>> {
        #[derive(Deserialize)]
        struct File {
            change: Vec<Change>,
        }
        let mut all = Vec::new();
        for language in LANGUAGES {
            let path = Path::new(SOURCES).join(language).with_extension("toml");
            let file: File =
                toml::from_str(&fs::read_to_string(&path)?).with_context(|| path.display().to_string())?;
            all.extend(file.change.into_iter().map(|change| Self { language, ..change }));
        }
        for name in names {
            ensure!(
                all.iter().any(|change| change.name == *name),
                "there is no change named {name} in {SOURCES}"
            );
        }
        all.retain(|change| names.is_empty() || names.contains(&change.name));
        Ok(all)
    }

    /// A change that replaces one file, and expects no particular verdict.
    pub(super) fn of_file(language: &'static str, name: String, file: &str, text: String) -> Self {
        let edits = vec![Edit { file: file.to_owned(), from: None, to: text, delete: false }];
        let step = Step {
            verdict: Outcome::Hot,
            with_flags: None,
            names: Vec::new(),
            back: None,
            resets: Vec::new(),
            edits,
            after: None,
        };
        Self {
            name,
            about: String::new(),
            kind: Kind::Other,
            language,
            upgrade: String::new(),
            forced_by: None,
            elsewhere: false,
            without_build: false,
            steps: vec![step],
        }
    }

    #[must_use]
    pub fn step_name(&self, index: usize) -> String {
        if self.steps.len() == 1 { self.name.clone() } else { format!("{}, step {}", self.name, index + 1) }
    }

    /// Changes with anything that a step's releases are built from, apart from the project.
    #[must_use]
    pub fn definition(&self, index: usize) -> Digest {
        let edits = Vec::from_iter(self.steps[..=index].iter().map(|step| (&step.edits, &step.after)));
        Digest::of(format!("{:?}", (edits, &self.upgrade, self.elsewhere, self.without_build)).as_bytes())
    }
}

impl Edit {
    pub(crate) fn apply(&self, project: &Path) -> anyhow::Result<()> {
        let path = project.join(&self.file);
        if self.delete {
            return Ok(fs::remove_file(path)?);
        }
        let Some(from) = &self.from else {
            fs::create_dir_all(path.parent().unwrap_or(project))?;
            return Ok(fs::write(path, &self.to)?);
        };
        let text = fs::read_to_string(&path)?;
        ensure!(text.matches(from).count() == 1, "{} does not contain {from:?} exactly once", self.file);
        Ok(fs::write(path, text.replace(from, &self.to))?)
    }
}
