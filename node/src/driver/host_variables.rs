//! The variables that an operator has set for an app on its host, in `/etc/relupd/apps/APP.env`. They come before those of
//! the spec, and their values never leave the host. A rollout that finds changed ones takes them, and the host keeps those
//! of before for the way back.
//!
//! systemd adds them to the apps that it starts. For the others the daemon does.

use super::files::{AtPath as _, PathError, blocking, read_optional, replace_durably};
use super::settings::Environment;
use super::{DriverError, StartSettings};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// How many sets of variables a host keeps for each app.
const KEPT: usize = 32;

/// Where the variables of an app are that the daemon starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostVariables {
    /// The operator's file.
    pub file: PathBuf,
    /// Those of earlier settings.
    pub kept: PathBuf,
}

impl HostVariables {
    fn now(&self) -> Result<Environment, PathError> {
        let text = read_optional(&self.file).at(&self.file)?.unwrap_or_default();
        Ok(parse(&String::from_utf8_lossy(&text)))
    }

    /// Those of this moment.
    pub(super) async fn of(&self, taken: Taken) -> Result<Environment, DriverError> {
        let host = self.clone();
        blocking("read the host's own variables", move || {
            let written = host.now()?;
            Ok(keep(&host.kept, taken, Variables { given: written.clone(), written })?.given)
        })
        .await
    }

    /// Names of what the next plan would change, because the host has other variables now. `started` is what the daemon
    /// has started the app with.
    pub(super) async fn changed(
        &self,
        spec: &StartSettings,
        started: Option<Environment>,
    ) -> Result<BTreeSet<String>, DriverError> {
        let (host, since, of_spec) = (self.clone(), spec.host.since, spec.environment.clone());
        let is_found = spec.id.is_found();
        blocking("read the host's own variables", move || {
            let now = host.now()?;
            Ok(if is_found {
                started.map(|started| differences(&started, &with(of_spec, now))).unwrap_or_default()
            } else {
                changed_since(&host.kept, since, &now)?
            })
        })
        .await
    }
}

/// Which of the host's own variables belong to settings.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// When a rollout took them.
    pub since: Timestamp,
    /// Whether these settings came with that rollout. Later ones change nothing on a host that sat it out.
    pub is_first: bool,
}

/// The variables that settings were first started with.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Variables {
    /// What the app gets.
    pub(super) given: Environment,
    /// What the operator's file says, as [`parse`] reads it. systemd knows more ways to quote.
    pub(super) written: Environment,
}

/// By the time since when they count.
type Kept = BTreeMap<Timestamp, Variables>;

/// A broken file counts as none: the host's variables of today are the best that is left.
fn read(path: &Path) -> Result<Kept, PathError> {
    let text = read_optional(path).at(path)?;
    Ok(text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default())
}

impl Taken {
    /// The variables that are kept since then. If there are none, those of before if they stayed the same here, else those of
    /// `now`.
    fn of(self, kept: &Kept, now: Variables) -> Variables {
        if let Some(known) = kept.get(&self.since) {
            return known.clone();
        }
        let is_way_back = kept.range(self.since..).next().is_some();
        let before = kept.range(..self.since).next_back().map(|(_, before)| before.clone());
        before.filter(|_| is_way_back || !self.is_first).unwrap_or(now)
    }
}

/// Every set that the app has got.
pub(super) fn all_kept(path: &Path) -> Vec<Environment> {
    read(path).unwrap_or_default().into_values().map(|variables| variables.given).collect()
}

/// Returns the variables that belong to settings, and keeps nothing.
pub(super) fn known(path: &Path, taken: Taken, now: Variables) -> Result<Variables, PathError> {
    let is_known = taken.since != Timestamp::UNIX_EPOCH;
    Ok(if is_known { taken.of(&read(path)?, now) } else { now })
}

/// Returns the variables that belong to settings, and keeps them for the next start. Only its owner can read the file.
pub(super) fn keep(path: &Path, taken: Taken, now: Variables) -> Result<Variables, PathError> {
    let since = taken.since;
    // The cluster does not know these settings. The next ones that it does not know must not get the same variables.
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
    let text = serde_json::to_vec(&kept).expect("it has only texts and numbers");
    replace_durably(path, &text, 0o600).at(path)?;
    Ok(now)
}

/// Names of the variables that the operator has changed since then.
pub(super) fn changed_since(
    path: &Path,
    since: Timestamp,
    written: &Environment,
) -> Result<BTreeSet<String>, PathError> {
    let known = read(path)?.remove(&since);
    Ok(known.map(|known| differences(&known.written, written)).unwrap_or_default())
}

/// PURE. Variables of a spec, with those of the host before them.
pub(super) fn with(mut of_spec: Environment, own: Environment) -> Environment {
    of_spec.extend(own);
    of_spec
}

/// PURE. Names of variables that only one of them has, or that have another value.
fn differences(one: &Environment, other: &Environment) -> BTreeSet<String> {
    one.keys().chain(other.keys()).filter(|name| one.get(*name) != other.get(*name)).cloned().collect()
}

/// PURE. Reads a variable from each line, with or without quotes, as systemd does (`EnvironmentFile=`).
pub(super) fn parse(text: &str) -> Environment {
    let is_comment = |line: &&str| line.is_empty() || line.starts_with(['#', ';']);
    let lines = text.lines().map(str::trim).filter(|line| !is_comment(line));
    let variable = |line: &str| {
        let (name, value) = line.split_once('=')?;
        let value = value.trim();
        let unquoted =
            ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        Some((name.trim().to_owned(), unquoted.unwrap_or(value).to_owned()))
    };
    lines.filter_map(variable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::ids::SettingsId;
    use std::os::unix::fs::PermissionsExt as _;

    fn at(second: i64) -> Taken {
        Taken { since: Timestamp::from_second(second).expect("a time"), is_first: true }
    }

    fn settings(id: u64, environment: &str) -> StartSettings {
        StartSettings {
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

    #[test]
    fn a_file_of_variables_is_read_as_systemd_does() {
        let text = "# own\n\nPORT=80\n; no\nNAME = \"a b\"\nQUOTE='it''s'\nEMPTY=\nno variable\n";
        let expected = [("EMPTY", ""), ("NAME", "a b"), ("PORT", "80"), ("QUOTE", "it''s")];
        assert_eq!(parse(text), expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    }

    #[tokio::test]
    async fn settings_keep_the_variables_that_they_were_first_started_with() {
        let directory = tempfile::tempdir().expect("a directory");
        let host = host(directory.path());
        assert!(host.of(at(1)).await.expect("no file").is_empty());
        std::fs::write(&host.file, "PASSWORD=new\n").expect("written");
        assert!(host.of(at(1)).await.expect("kept").is_empty(), "a crash brings nothing new");
        assert_eq!(host.of(at(2)).await.expect("new"), parse("PASSWORD=new"));
        let changed = host.changed(&settings(1, "LANG=C"), None).await.expect("readable");
        assert_eq!(changed, ["PASSWORD".to_owned()].into());
        assert!(host.changed(&settings(2, "LANG=C"), None).await.expect("readable").is_empty());
        let mode = std::fs::metadata(&host.kept).expect("kept").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[tokio::test]
    async fn a_host_that_sat_out_a_change_keeps_what_it_had() {
        let directory = tempfile::tempdir().expect("a directory");
        let host = host(directory.path());
        std::fs::write(&host.file, "PASSWORD=old\n").expect("written");
        host.of(at(1)).await.expect("new");
        std::fs::write(&host.file, "PASSWORD=new\n").expect("written");
        let restarted = Taken { is_first: false, ..at(2) };
        assert_eq!(host.of(restarted).await.expect("as before"), parse("PASSWORD=old"));
        assert_eq!(host.of(at(4)).await.expect("new"), parse("PASSWORD=new"));
        assert_eq!(host.of(at(3)).await.expect("the way back"), parse("PASSWORD=old"));
    }

    #[tokio::test]
    async fn an_app_from_before_settings_is_compared_with_what_it_really_has() {
        let directory = tempfile::tempdir().expect("a directory");
        let host = host(directory.path());
        std::fs::write(&host.file, "PORT=4001\n").expect("written");
        let started = Some(parse("LANG=C\nOLD=1\nPORT=4001"));
        let changed = host.changed(&settings(0, "LANG=C\nPORT=1"), started).await.expect("readable");
        assert_eq!(changed, ["OLD".to_owned()].into());
        assert!(!host.kept.exists(), "looking writes nothing");
    }
}
