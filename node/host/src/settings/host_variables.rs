//! Host variables, which an operator sets for an app in `/etc/relupd/apps/APP.env`. They override the spec's, and their
//! values never leave the host. A rollout picks up changes, and the host keeps the earlier values for a rollback.
//!
//! systemd adds them to the apps that it starts, and the daemon to all others.

use super::env_file::{EnvFile, MAX_BYTES, is_safe_to_show};
use super::start::{Environment, HostSnapshot, StartSettings};
use crate::files::{AtPath as _, PathError, blocking, read_optional};
use jiff::Timestamp;
use relupd_core::driver::DriverError;
use relupd_release::saved;
use relupd_sys::durable;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

/// The number of sets of variables that a host keeps for each app.
const KEPT: usize = 32;

const READING: &str = "read the host variables";

/// Shown in place of a changed variable whose name may be part of a key.
const UNNAMED: &str = "APP.env";

/// The maximum number of problems listed for a file.
const LISTED: usize = 5;

/// The files that hold the host variables of an app that the daemon starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostVariables {
    /// The file that the operator edits.
    pub file: PathBuf,
    /// The saved variables of earlier settings.
    pub kept: PathBuf,
}

impl HostVariables {
    fn now(&self) -> Result<EnvFile, PathError> {
        read_file(&self.file).map(|bytes| EnvFile::parse(&bytes.unwrap_or_default()))
    }

    /// Returns the variables of the given settings, and saves them for the next start.
    pub async fn of(&self, taken: HostSnapshot) -> Result<Environment, DriverError> {
        let host = self.clone();
        blocking(READING, move || Ok(keep(&host.kept, taken, Variables::of(&host.now()?))?.given)).await
    }

    /// Like [`Self::of`], but saves nothing.
    pub async fn known(&self, taken: HostSnapshot) -> Result<Environment, DriverError> {
        let host = self.clone();
        blocking(READING, move || Ok(known(&host.kept, taken, Variables::of(&host.now()?))?.given)).await
    }

    pub async fn problems(&self) -> Result<Vec<String>, DriverError> {
        let host = self.clone();
        blocking(READING, move || Ok(problems(&host.now()?, &host.file))).await
    }

    /// The host variables that the next plan would change. `started` is the environment that the app was started with.
    pub async fn changed(
        &self,
        spec: &StartSettings,
        started: Option<Environment>,
    ) -> Result<BTreeSet<String>, DriverError> {
        let (host, since, of_spec) = (self.clone(), spec.host.since, spec.encoded_environment());
        let is_found = spec.id.is_unnumbered();
        blocking(READING, move || {
            let now = host.now()?.variables();
            Ok(if is_found {
                started.map(|started| differences(&started, &with(of_spec, now))).unwrap_or_default()
            } else {
                changed_since(&host.kept, since, &now)?
            })
        })
        .await
    }
}

/// The variables that settings were first started with.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Variables {
    /// The variables that the app receives.
    pub given: Environment,
    /// Unused, but 0.6.0 cannot read the file without it.
    written: Environment,
    /// The parsed file. `None` if relupd 0.2.0 saved these variables.
    #[serde(default)]
    parsed: Option<Environment>,
}

impl Variables {
    pub(crate) fn of(file: &EnvFile) -> Self {
        Self::found(file.variables())
    }

    /// The variables that a running app was found with.
    pub(crate) fn found(given: Environment) -> Self {
        Self { written: given.clone(), parsed: Some(given.clone()), given }
    }

    pub(crate) fn with_given(self, given: Environment) -> Self {
        Self { given, ..self }
    }
}

/// `None` if there is no such file.
pub(crate) fn read_file(path: &Path) -> Result<Option<Vec<u8>>, PathError> {
    durable::if_found(File::open(path).and_then(|file| saved::read_at_most(file, MAX_BYTES >> 20))).at(path)
}

/// Lists the invalid lines of the file at `path`.
pub(crate) fn problems(file: &EnvFile, path: &Path) -> Vec<String> {
    let mut problems = file.problems.clone();
    problems.sort();
    let listed =
        problems.iter().take(LISTED).map(|(line, what)| format!("{}, line {line}: {what}", path.display()));
    listed.chain((problems.len() > LISTED).then(|| format!("and {} more", problems.len() - LISTED))).collect()
}

/// Keyed by the time at which they took effect.
pub(crate) type Kept = BTreeMap<Timestamp, Variables>;

/// A corrupt file is treated as empty, since the current host variables are the best fallback.
fn read(path: &Path) -> Result<Kept, PathError> {
    let Some(text) = read_optional(path).at(path)? else { return Ok(Kept::new()) };
    Ok(serde_json::from_slice(&text).unwrap_or_else(|_| {
        // The parser's error may quote a value.
        tracing::warn!(path = %path.display(), "the saved host variables are corrupt; using the current ones");
        Kept::new()
    }))
}

/// Every set that the app has received.
pub(crate) fn all_kept(path: &Path) -> Result<Vec<Environment>, PathError> {
    Ok(read(path)?.into_values().map(|variables| variables.given).collect())
}

/// Returns the variables of the given settings without saving them.
pub(crate) fn known(path: &Path, taken: HostSnapshot, now: Variables) -> Result<Variables, PathError> {
    let is_known = taken.since != Timestamp::UNIX_EPOCH;
    Ok(if is_known { taken.of(&read(path)?, now) } else { now })
}

/// Returns the variables of the given settings, and saves them for the next start in an owner-only file.
pub(crate) fn keep(path: &Path, taken: HostSnapshot, now: Variables) -> Result<Variables, PathError> {
    let since = taken.since;
    // The cluster does not know these settings. Saving the variables would apply them to the next unknown settings too.
    if since == Timestamp::UNIX_EPOCH {
        return Ok(now);
    }
    let mut kept = read(path)?;
    let is_kept = kept.contains_key(&since);
    let now = taken.of(&kept, now);
    if is_kept {
        return Ok(now);
    }
    kept.insert(since, now.clone());
    while kept.len() > KEPT {
        kept.pop_first();
    }
    let text = serde_json::to_vec(&kept).expect("it contains only strings and numbers");
    durable::replace(path, &text, 0o600).at(path)?;
    Ok(now)
}

/// The names of the variables that the operator has changed after `since`.
pub(crate) fn changed_since(
    path: &Path,
    since: Timestamp,
    written: &Environment,
) -> Result<BTreeSet<String>, PathError> {
    let known = read(path)?.remove(&since);
    Ok(known.map(|known| differences(&known.parsed.unwrap_or(known.given), written)).unwrap_or_default())
}

/// A spec's variables, overridden by the host variables.
pub(crate) fn with(mut of_spec: Environment, own: Environment) -> Environment {
    of_spec.extend(own);
    of_spec
}

/// The names of the variables that differ, or that only one environment has.
pub(crate) fn differences(one: &Environment, other: &Environment) -> BTreeSet<String> {
    let changed = one.iter().chain(other).filter(|(name, _)| one.get(*name) != other.get(*name));
    changed
        .map(|(name, value)| if is_safe_to_show(name, value) { name } else { UNNAMED }.to_owned())
        .collect()
}

impl HostSnapshot {
    /// The variables saved for this time. If there are none, falls back to the previous set if it still applies on this
    /// host, and otherwise to `now`.
    fn of(self, kept: &Kept, now: Variables) -> Variables {
        if let Some(known) = kept.get(&self.since) {
            return known.clone();
        }
        let is_rollback = kept.range(self.since..).next().is_some();
        let before = kept.range(..self.since).next_back().map(|(_, before)| before.clone());
        if is_rollback || !self.is_first { before.unwrap_or(now) } else { now }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::ids::SettingsId;
    use std::os::unix::fs::PermissionsExt as _;

    fn parse(text: &str) -> Environment {
        EnvFile::parse(text.as_bytes()).variables()
    }

    fn at(second: i64) -> HostSnapshot {
        HostSnapshot { since: Timestamp::from_second(second).expect("a time"), is_first: true }
    }

    fn settings(id: u64, environment: &str) -> StartSettings {
        StartSettings {
            network: Default::default(),
            id: SettingsId(id),
            environment: parse(environment),
            secrets: Environment::new(),
            arguments: Vec::new(),
            user: None,
            host: at(i64::try_from(id).expect("a small number")),
        }
    }

    fn host(directory: &Path) -> HostVariables {
        HostVariables { file: directory.join("shop.env"), kept: directory.join("kept") }
    }

    #[tokio::test]
    async fn no_line_of_a_changed_key_is_shown_as_a_name() {
        for (quote, shown) in [("\"", "KEY"), ("", UNNAMED)] {
            let directory = tempfile::tempdir().expect("a directory");
            let host = host(directory.path());
            let write = |last| {
                std::fs::write(&host.file, format!("KEY={quote}-----BEGIN\n{last}==\n-----END{quote}\n"))
            };
            write("b2xkIGtleQ").expect("written");
            host.of(at(1)).await.expect("kept");
            write("bmV3IGtleQ").expect("written");
            assert_eq!(
                host.changed(&settings(1, ""), None).await.expect("readable"),
                [shown.to_owned()].into()
            );
        }
    }

    #[tokio::test]
    async fn values_misread_by_0_2_0_are_kept_and_reported_until_a_rollout() {
        let directory = tempfile::tempdir().expect("a directory");
        let host = host(directory.path());
        std::fs::write(&host.file, "PORT=80\nDIR=C:\\\\tmp\n").expect("written");
        let read = r#"{"DIR":"C:\\\\tmp","PORT":"80"}"#;
        let kept = format!(r#"{{"1970-01-01T00:00:01Z":{{"given":{read},"written":{read}}}}}"#);
        std::fs::write(&host.kept, kept).expect("written");
        assert_eq!(host.of(at(1)).await.expect("kept")["DIR"], r"C:\\tmp");
        assert_eq!(host.changed(&settings(1, ""), None).await.expect("readable"), ["DIR".to_owned()].into());
        assert_eq!(host.of(at(2)).await.expect("new")["DIR"], r"C:\tmp");
    }

    #[tokio::test]
    async fn settings_keep_the_variables_that_they_were_first_started_with() {
        let directory = tempfile::tempdir().expect("a directory");
        let host = host(directory.path());
        assert!(host.of(at(1)).await.expect("no file").is_empty());
        std::fs::write(&host.file, "PASSWORD=new\n").expect("written");
        assert!(host.of(at(1)).await.expect("kept").is_empty(), "a crash changes nothing");
        assert_eq!(host.of(at(2)).await.expect("new"), parse("PASSWORD=new"));
        let changed = host.changed(&settings(1, "LANG=C"), None).await.expect("readable");
        assert_eq!(changed, ["PASSWORD".to_owned()].into());
        assert!(host.changed(&settings(2, "LANG=C"), None).await.expect("readable").is_empty());
        let mode = std::fs::metadata(&host.kept).expect("kept").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[tokio::test]
    async fn a_host_that_a_change_skipped_keeps_its_variables() {
        let directory = tempfile::tempdir().expect("a directory");
        let host = host(directory.path());
        std::fs::write(&host.file, "PASSWORD=old\n").expect("written");
        host.of(at(1)).await.expect("new");
        std::fs::write(&host.file, "PASSWORD=new\n").expect("written");
        let restarted = HostSnapshot { is_first: false, ..at(2) };
        assert_eq!(host.of(restarted).await.expect("as before"), parse("PASSWORD=old"));
        assert_eq!(host.of(at(4)).await.expect("new"), parse("PASSWORD=new"));
        assert_eq!(host.of(at(3)).await.expect("a rollback"), parse("PASSWORD=old"));
    }

    #[tokio::test]
    async fn an_app_from_before_settings_is_compared_with_what_it_really_has() {
        let directory = tempfile::tempdir().expect("a directory");
        let host = host(directory.path());
        std::fs::write(&host.file, "PORT=4001\n").expect("written");
        let started = Some(parse("LANG=C\nOLD=1\nPORT=4001"));
        let changed = host.changed(&settings(0, "LANG=C\nPORT=1"), started).await.expect("readable");
        assert_eq!(changed, ["OLD".to_owned()].into());
        assert!(!host.kept.exists(), "comparing writes nothing");
    }

    #[test]
    fn saved_variables_that_cannot_be_read_are_not_an_empty_list() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(all_kept(&directory.path().join("kept")).expect("there is no file").is_empty());
        assert!(all_kept(directory.path()).is_err());
    }
}
