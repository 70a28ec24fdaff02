//! The description of a release of the zoo: what is special about it, and how relupd must handle it.

use anyhow::{Context as _, bail, ensure};
use relupd_release::Digest;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/zoo/animals");

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ZooRelease {
    /// Name of its file, its release and its app.
    #[serde(skip)]
    pub name: String,
    /// Its trait, in one sentence.
    pub about: String,
    #[serde(default)]
    pub language: Language,
    /// Old and new.
    #[serde(default = "versions")]
    pub versions: [String; 2],
    /// Debian packages with applications of the release.
    #[serde(default)]
    pub debian: Vec<String>,
    /// Changes to the base files, for both versions.
    #[serde(default)]
    both: BTreeMap<String, FileChange>,
    /// Changes for the new version only.
    #[serde(default)]
    newer: BTreeMap<String, FileChange>,
    #[serde(default)]
    pub relup: RelupSource,
    /// Shell script for the unpacked release, before it is pushed.
    #[serde(default)]
    pub repack: Option<String>,
    /// More lines for the app's spec.
    #[serde(default)]
    pub spec: String,
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// Expected method of the upgrade.
    #[serde(default)]
    pub way: ExpectedMethod,
    /// Texts that `relupctl plan` must print.
    #[serde(default)]
    pub says: Vec<String>,
    /// Shell command on the host, before anything is installed.
    #[serde(default)]
    pub host: Option<String>,
    /// Commands for the release's own script, if not the usual ones.
    #[serde(default)]
    pub commands: Option<Vec<String>>,
    /// More shell commands on the host that must succeed.
    #[serde(default)]
    pub tools: Vec<String>,
    /// Command of the release's own script that starts it in the foreground. Empty if there is none.
    #[serde(default)]
    script: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Language {
    /// Built with rebar3.
    #[default]
    Erlang,
    /// Built with mix.
    Elixir,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelupSource {
    /// `rebar3 relup` for Erlang. Elixir has no such command, so the cluster generates it.
    #[default]
    Usual,
    /// `relupctl release relup`.
    Cluster,
    None,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExpectedMethod {
    #[default]
    Hot,
    Restart,
    /// `relupctl release push` refuses it, with the texts in `says`.
    Refused,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
enum FileChange {
    /// The whole content.
    Whole(String),
    Append {
        append: String,
    },
    Replace {
        replace: String,
        by: String,
    },
    Gone {
        gone: bool,
    },
    Several(Vec<FileChange>),
}

fn versions() -> [String; 2] {
    ["0.1.0".to_owned(), "0.2.0".to_owned()]
}

impl ZooRelease {
    /// All releases, or only those with these names.
    pub fn all(only: &[String]) -> anyhow::Result<Vec<Self>> {
        let mut releases = Vec::new();
        for entry in fs::read_dir(RELEASES).with_context(|| format!("cannot read {RELEASES}"))? {
            let path = entry?.path();
            let text = fs::read_to_string(&path)?;
            let mut release: Self = toml::from_str(&text)
                .with_context(|| format!("{} is not a valid description", path.display()))?;
            release.name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            releases.push(release);
        }
        releases.sort_by(|one, other| one.name.cmp(&other.name));
        for name in only {
            ensure!(releases.iter().any(|release| release.name == *name), "there is no {name} in {RELEASES}");
        }
        releases.retain(|release| only.is_empty() || only.contains(&release.name));
        Ok(releases)
    }

    #[must_use]
    pub fn older(&self) -> &str {
        &self.versions[0]
    }

    #[must_use]
    pub fn newer(&self) -> &str {
        &self.versions[1]
    }

    /// Changes with anything that its releases are built from, apart from the base sources.
    #[must_use]
    pub fn definition(&self) -> Digest {
        Digest::of(
            format!("{:?}", (&self.versions, &self.both, &self.newer, self.relup, &self.repack)).as_bytes(),
        )
    }

    /// Command of its own script that starts it in the foreground, if there is one.
    #[must_use]
    pub fn start_command(&self) -> Option<&str> {
        let usual = match self.language {
            Language::Erlang => "foreground",
            Language::Elixir => "start",
        };
        Some(self.script.as_deref().unwrap_or(usual)).filter(|command| !command.is_empty())
    }

    /// Commands that its own script must know.
    #[must_use]
    pub fn script_commands(&self) -> Vec<String> {
        let usual: &[&str] = match self.language {
            Language::Erlang => &["ping", "pid", "eval 'zoo_counter:add(0).'"],
            Language::Elixir => &["pid", "version", "rpc 'Zoo.Counter.add(0)'"],
        };
        self.commands.clone().unwrap_or_else(|| usual.iter().map(|&command| command.to_owned()).collect())
    }

    /// Applies the changes to the sources of one version.
    pub(super) fn apply_changes(&self, directory: &Path, is_newer: bool) -> anyhow::Result<()> {
        let newer = is_newer.then_some(&self.newer);
        for (file, change) in self.both.iter().chain(newer.into_iter().flatten()) {
            let path = directory.join(file);
            if matches!(change, FileChange::Gone { gone: true }) {
                fs::remove_file(&path).with_context(|| format!("{file} does not exist"))?;
                continue;
            }
            let text = fs::read_to_string(&path).unwrap_or_default();
            let text = change.apply(text).with_context(|| format!("cannot change {file}"))?;
            fs::create_dir_all(path.parent().context("the file has no directory")?)?;
            fs::write(&path, text)?;
        }
        Ok(())
    }
}

impl FileChange {
    fn apply(&self, text: String) -> anyhow::Result<String> {
        Ok(match self {
            Self::Whole(whole) => whole.clone(),
            Self::Gone { .. } => bail!("`gone` cannot be combined with other changes"),
            Self::Append { append } => format!("{text}{append}\n"),
            Self::Replace { replace, by } => {
                if !text.contains(replace) {
                    bail!("{replace:?} is not in the file");
                }
                text.replace(replace, by)
            }
            Self::Several(changes) => changes.iter().try_fold(text, |text, change| change.apply(text))?,
        })
    }
}
