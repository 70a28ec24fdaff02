//! Which version and settings a node is on, by witnesses other than relupd: the files below the release root,
//! the app's answers about its VM, and the VM's environment.

use super::cell::{CellRevision, CellSettings};
use crate::artifacts::Samples;
use crate::http;
use crate::witness::AppSnapshot;
use anyhow::Context as _;
use relupd_release::archive::{self, Discard, Limits};
use relupd_release::manifest::Manifest;
use relupd_release::pointer::{ReleaseStatus, Releases};
use relupd_release::verify::{DifferenceKind, verify_tree};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;

/// The app's answer at `/code`, about its VM.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct RunningCode {
    /// Digest over all loaded modules of the app.
    pub(super) modules: String,
    /// Digest of the app's environment.
    pub(super) environment: String,
    /// `init:script_id/0`.
    pub(super) booted: String,
    /// The number of suspended processes.
    suspended: u64,
    /// Permanent release, according to the release handler.
    pub(super) permanent: String,
    /// Release on trial, according to the release handler.
    pub(super) current: String,
}

impl RunningCode {
    pub(super) async fn take(app: SocketAddr) -> anyhow::Result<Self> {
        let answer = http::get(app, "/code").await?;
        serde_json::from_str(&answer.body).context("unexpected answer from /code")
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Expected<'a> {
    /// None if nothing may be installed.
    pub(super) revision: Option<CellRevision>,
    /// Recorded right after a boot of this version.
    pub(super) code: Option<&'a RunningCode>,
    /// Another version that the VM may have booted, since a hot upgrade does not change that.
    pub(super) booted: Option<&'a str>,
}

#[derive(Debug, PartialEq, Eq)]
struct Files {
    /// Version that the permanent pointer names.
    pointer: Option<String>,
    permanent: Vec<String>,
    /// Version in the release's own script. None for relupd's script, which serves every version.
    script: Option<String>,
    /// Whether a version or a revision is on trial.
    on_trial: bool,
}

/// Returns everything that does not match.
pub(super) async fn mismatches(
    root: &Path,
    trial: &Path,
    app: SocketAddr,
    expected: Expected<'_>,
) -> Vec<String> {
    let mut found = match Files::read(root, trial) {
        Ok(files) => files.against(expected.revision.map(|revision| revision.version)),
        Err(error) => vec![format!("{error:#}")],
    };
    match (expected.revision, AppSnapshot::take(app).await) {
        (None, Err(_)) => {}
        (None, Ok(snapshot)) => found.push(format!("{} answers", snapshot.info.version)),
        (Some(_), Err(error)) => found.push(format!("{error:#}")),
        (Some(CellRevision { version, settings }), Ok(snapshot)) => {
            if snapshot.info.version != version {
                found.push(format!("{} answers instead of {version}", snapshot.info.version));
            }
            let started = snapshot.process.environment().remove(CellSettings::VARIABLE);
            if started.as_deref() != Some(settings.value()) {
                found.push(format!("the VM was started with {started:?} settings, not {settings:?}"));
            }
            match RunningCode::take(app).await {
                Ok(code) => found.extend(code.against(version, expected)),
                Err(error) => found.push(format!("{error:#}")),
            }
        }
    }
    found
}

/// Checks the files that tasks and hooks have left in the app's working directory.
pub(super) fn mistakes_of_programs(root: &Path, version: &str) -> Vec<String> {
    let lines = |name| fs::read_to_string(root.join(name)).unwrap_or_default();
    let mut found = Vec::new();
    if root.join("migrated-twice-at-once").exists() {
        found.push("a task has run twice at once".to_owned());
    }
    if !lines("migrations").lines().any(|migrated| migrated == version) {
        found.push(format!("{version} runs, and its task has never succeeded"));
    }
    if lines("hooks").lines().last() == Some("out") {
        found.push("the last hook was `before_stop`".to_owned());
    }
    found
}

impl RunningCode {
    fn against(&self, version: &str, expected: Expected<'_>) -> Vec<String> {
        let mut found = Vec::new();
        if let Some(expected_code) = expected.code {
            if self.modules != expected_code.modules {
                found.push(format!("the loaded modules are not those of {version}"));
            }
            if self.environment != expected_code.environment {
                found.push(format!("the environment is not that of {version}"));
            }
        }
        if self.suspended > 0 {
            found.push(format!("{} processes are suspended", self.suspended));
        }
        if self.booted != version && Some(self.booted.as_str()) != expected.booted {
            found.push(format!("the VM was booted as {}", self.booted));
        }
        if self.permanent != version || !self.current.is_empty() {
            found.push(format!(
                "to the release handler {:?} is permanent and {:?} current",
                self.permanent, self.current
            ));
        }
        found
    }
}

impl Files {
    fn read(root: &Path, trial: &Path) -> anyhow::Result<Self> {
        let pointer = match fs::read_link(root.join("current")) {
            Ok(target) => target.file_name().map(|name| name.to_string_lossy().into_owned()),
            Err(_) => read(&root.join("releases/start_erl.data"))?
                .map(|text| text.split_whitespace().nth(1).unwrap_or("torn").to_owned()),
        };
        let permanent = match read(&root.join("releases/RELEASES"))? {
            None => Vec::new(),
            Some(text) => {
                let releases = Releases::parse(text.as_bytes()).context("RELEASES")?;
                let permanent =
                    releases.entries.iter().filter(|entry| entry.status == ReleaseStatus::Permanent);
                permanent.map(|entry| entry.version.to_string()).collect()
            }
        };
        let script = read(&root.join("bin/shop"))?.filter(|text| !text.contains("# Written by relupd"));
        // A revision with another version waits for the next step, which replaces it.
        let settings = read(&trial.with_file_name("settings"))?;
        let version = format!("\"{}@", pointer.as_deref().unwrap_or_default());
        Ok(Self {
            pointer,
            permanent,
            script: script.map(|text| script_version(&text).to_owned()),
            on_trial: trial.exists() || settings.is_some_and(|text| text.starts_with(&version)),
        })
    }

    fn against(&self, version: Option<&str>) -> Vec<String> {
        let version_of = |version: Option<&str>| version.map(str::to_owned);
        let expected = Self {
            pointer: version_of(version),
            permanent: version_of(version).into_iter().collect(),
            script: self.script.is_some().then(|| version_of(version)).flatten(),
            on_trial: false,
        };
        if *self == expected { Vec::new() } else { vec![format!("{self:?}, not {version:?}")] }
    }
}

fn script_version(text: &str) -> &str {
    let line = text.lines().find_map(|line| line.strip_prefix("REL_VSN="));
    line.map_or("torn", |version| version.trim_matches('"'))
}

fn read(path: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| path.display().to_string()),
    }
}

/// Manifests of the pushed archives, by version.
#[derive(Debug, Default)]
pub(super) struct ReleaseArchives(BTreeMap<&'static str, Manifest>);

impl ReleaseArchives {
    pub(super) fn read<'a>(
        samples: &Samples,
        versions: impl IntoIterator<Item = &'a &'static str>,
    ) -> anyhow::Result<Self> {
        let mut shipped = BTreeMap::new();
        for version in versions {
            let path = samples.archive(version);
            let file = File::open(&path).with_context(|| path.display().to_string())?;
            shipped.insert(*version, archive::read(file, Limits::default(), &mut Discard)?.manifest);
        }
        Ok(Self(shipped))
    }

    /// Compares the files of a version below this root with its archive. Ignores scripts and files that
    /// relupd completes.
    pub(super) fn damage(&self, root: &Path, version: &str) -> anyhow::Result<Option<String>> {
        let manifest = self.0.get(version).with_context(|| format!("no archive of {version}"))?;
        let own = format!("releases/{version}/");
        let whole = root.join("versions").join(version);
        let is_consistent = whole.is_dir();
        let entries = manifest.entries().iter().filter(|entry| {
            let path = entry.path.as_str();
            if is_consistent {
                return path != format!("{own}relup");
            }
            match path.strip_prefix(&own) {
                Some(name) => !["sys.config", "relup"].contains(&name),
                None => path.starts_with("lib/") || path.starts_with("erts-"),
            }
        });
        let found = verify_tree(if is_consistent { &whole } else { root }, entries)?;
        let found =
            found.into_iter().filter(|found| !matches!(found.what, DifferenceKind::ModeMismatch { .. }));
        let found: Vec<String> = found.map(|found| found.to_string()).collect();
        Ok((!found.is_empty()).then(|| found.join(", ")))
    }
}
