//! Builds the environment of an app that systemd starts without the daemon, at boot or after a crash: the spec's
//! variables plus the host variables. `relupd launch` re-executes itself with it, because all later code reads it.

use super::error::{LaunchError, io_error};
use super::exec::{execute, this_program};
use crate::files::{AtPath as _, PathError, read_optional};
use crate::redact::Redactor;
use crate::service::child::MARK;
use crate::service::slots::SLOT_VARIABLE;
use crate::service::{STATE_DIRECTORIES, process};
use crate::settings::env_file::EnvFile;
use crate::settings::files::SettingsFiles;
use crate::settings::host_variables::{
    Variables, all_kept, changed_since, differences, keep, known, problems, read_file, with,
};
use crate::settings::start::{Environment, HostSnapshot, SETTINGS};
use relupd_core::chain;
use relupd_core::ids::{AppName, ReleaseVersion, SettingsId};
use relupd_sys::durable;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

/// Variables that systemd sets for every unit (systemd.exec(5)). The spec may set them, too.
const OF_SYSTEMD: [&str; 7] = ["HOME", "LANG", "LOGNAME", "PATH", "SHELL", "TERM", "USER"];

/// Variables that are specific to one start.
const OF_THIS_START: [&str; 22] = [
    "CACHE_DIRECTORY",
    "CONFIGURATION_DIRECTORY",
    "CREDENTIALS_DIRECTORY",
    "FDSTORE",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "LISTEN_FDNAMES",
    "LISTEN_FDS",
    "LISTEN_PID",
    "LOGS_DIRECTORY",
    "LOG_NAMESPACE",
    "MEMORY_PRESSURE_WATCH",
    "MEMORY_PRESSURE_WRITE",
    "NOTIFY_SOCKET",
    "PIDFILE",
    SLOT_VARIABLE,
    "RUNTIME_DIRECTORY",
    "STATE_DIRECTORY",
    "SYSTEMD_EXEC_PID",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
    "XDG_RUNTIME_DIR",
];

/// The variables through which a job finds the app's state directory and credential.
pub(super) const CREDENTIAL_VARIABLES: [&str; 2] = ["STATE_DIRECTORY", "CREDENTIALS_DIRECTORY"];

/// The files in the app's state directory that hold its secrets and its saved host variables.
pub(super) const SECRETS_FILE: &str = ".relupd-secrets";
pub(super) const VARIABLES_FILE: &str = ".relupd-variables";

/// The credential that holds `/etc/relupd/apps/APP.env`.
const CREDENTIAL: &str = "environment";

/// Re-executes this program with the version's settings. Returns instead if it already has them, if the daemon started
/// it, or if the settings have no number.
pub fn start_with_settings(
    app: &AppName,
    files: &SettingsFiles,
    version: &ReleaseVersion,
) -> Result<(), LaunchError> {
    if [SETTINGS, MARK].iter().any(|own| std::env::var_os(own).is_some()) {
        return Ok(());
    }
    let Some((settings, boot)) = files.next_start(version).map_err(unreadable)? else { return Ok(()) };
    let secrets = secrets_of(app, settings, &boot.secrets)?;
    let mut given: Environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let file = variables_file().unwrap_or_else(|error| {
        // The app can still start, because systemd has read the file too. This line goes to the journal.
        eprintln!("relupd: {}; using the variables that systemd has read", chain(&error));
        None
    });
    let of_file = file.as_ref().map(|file| with_values_of_systemd(file, &given));
    given.extend(of_file.into_iter().flatten());
    let written = file.as_ref().map(EnvFile::variables);
    let all = own_variables(&given, written.as_ref().unwrap_or(&Environment::new()));
    // The file's variables take effect with a rollout, but those that the unit sets apply immediately.
    let is_of_file = |name: &String| written.as_ref().is_none_or(|written| written.contains_key(name));
    // The file's current values may belong to later settings, even for variables that systemd also sets.
    let is_replaced = |name: &&String| !is_of_unit(name) || (written.is_some() && is_of_file(name));
    let replaced: Vec<String> = given.keys().filter(is_replaced).cloned().collect();
    let (of_file, of_unit): (Environment, Environment) =
        all.into_iter().partition(|(name, _)| is_of_file(name));
    let now = Variables::of(&file.unwrap_or_default()).with_given(of_file);
    // A unit without a state directory cannot save variables, so it uses the host's current ones.
    let state = state_directory(app);
    let own = if state.is_dir() { keep(&kept(&state), boot.host, now).map_err(unreadable)? } else { now };
    let mut command = this_program()?;
    // Variables that are not valid UTF-8 are left unchanged.
    for name in &replaced {
        command.env_remove(name);
    }
    command
        .args(std::env::args_os().skip(1))
        .envs(with(with(with(boot.environment, secrets), of_unit), own.given))
        .env(SETTINGS, settings.to_string());
    Err(execute(&mut command))
}

/// The host variables that have changed since the running app started. Runs as a job, with the spec's environment.
pub fn changed_variables(args: &ChangedArgs) -> Result<BTreeSet<String>, LaunchError> {
    // A unit without the credential predates this command, so the changes are unknown.
    let Some(written) = variables_file()?.as_ref().map(EnvFile::variables) else {
        return Ok(BTreeSet::new());
    };
    let unread = |source| io_error("read", &Path::new("/proc").join(args.pid.to_string()), source);
    let started = process::variables_of(args.pid).map_err(unread)?;
    if started.is_empty() {
        // The process has exited, so its variables are unknown rather than different.
        return Err(unread(io::ErrorKind::NotFound.into()));
    }
    let kept = kept(&state_directory(&args.app));
    if started.get(SETTINGS).is_some_and(|settings| *settings != SettingsId::UNNUMBERED.to_string()) {
        return changed_since(&kept, args.host_since, &written).map_err(unreadable);
    }
    // Only the process shows what the app had before settings were numbered, and a rollback needs that.
    let of_file = |name: &String| Some((name.clone(), started.get(name)?.clone()));
    let given: Environment = written.keys().filter_map(of_file).collect();
    keep(&kept, HostSnapshot { since: args.host_since, is_first: true }, Variables::found(given))
        .map_err(unreadable)?;
    let of_spec = std::env::vars().filter(|(name, _)| !OF_THIS_START.contains(&name.as_str())).collect();
    let expected = with(of_spec, written);
    let started = started.into_iter().filter(|(name, _)| expected.contains_key(name)).collect();
    Ok(differences(&expected, &started))
}

/// The problems in the file of host variables. Runs as a job.
pub fn variable_problems(app: &AppName) -> Result<Vec<String>, LaunchError> {
    let path = PathBuf::from(format!("/etc/relupd/apps/{app}.env"));
    Ok(problems(&variables_file()?.unwrap_or_default(), &path))
}

/// The host variables of the given settings, for a job. Only a start of the app saves them.
pub(super) fn variables_of_host(app: &AppName, taken: HostSnapshot) -> Result<Environment, LaunchError> {
    let file = variables_file()?.unwrap_or_default();
    // The parent process, which runs the jobs, has the values that systemd read. If they are unreadable, those of
    // the file apply.
    let read = process::variables_of(std::os::unix::process::parent_id()).unwrap_or_default();
    let now = Variables::of(&file).with_given(with_values_of_systemd(&file, &read));
    known(&kept(&state_directory(app)), taken, now).map(|own| own.given).map_err(unreadable)
}

type Secrets = BTreeMap<SettingsId, Environment>;

/// Only the app's user and root can read it.
fn kept_secrets(app: &AppName) -> PathBuf {
    state_directory(app).join(SECRETS_FILE)
}

fn read_secrets(path: &Path) -> Result<Secrets, PathError> {
    let text = read_optional(path).at(path)?;
    text.map_or_else(
        || Ok(Secrets::new()),
        |text| serde_json::from_slice(&text).map_err(io::Error::from).at(path),
    )
}

/// Lets a job mask the current and earlier host variables, which the daemon cannot read.
/// Fails if they cannot be read, because the text would reveal them.
pub fn redactor_of_host(app: &AppName) -> Result<Redactor, LaunchError> {
    let redactor = Redactor::default();
    let saved = match all_kept(&kept(&state_directory(app))) {
        // No unit runs this job, so the directory belongs to another user, and the daemon has the variables itself.
        Err(_) if std::env::var_os("STATE_DIRECTORY").is_none() => Vec::new(),
        saved => saved.map_err(unreadable)?,
    };
    redactor.add_variables(saved.iter().flatten());
    redactor.add_variables(&variables_file()?.unwrap_or_default().variables());
    Ok(redactor)
}

/// The variables of these settings that hold secrets.
fn secrets_of(
    app: &AppName,
    settings: SettingsId,
    names: &BTreeSet<String>,
) -> Result<Environment, LaunchError> {
    if names.is_empty() {
        return Ok(Environment::new());
    }
    let kept = read_secrets(&kept_secrets(app)).map_err(unreadable)?.remove(&settings).unwrap_or_default();
    if names.iter().all(|name| kept.contains_key(name)) {
        return Ok(kept);
    }
    let names = names.iter().cloned().collect::<Vec<_>>().join(", ");
    Err(LaunchError::NoSecrets { app: app.clone(), names })
}

/// Runs as a job, with the secrets as its environment.
pub fn keep_secrets(args: &KeepSecretsArgs) -> Result<(), LaunchError> {
    let path = kept_secrets(&args.app);
    let mut kept = secrets_to_update(&path).map_err(unreadable)?;
    kept.retain(|settings, _| args.needed.contains(settings));
    let given = std::env::vars().filter(|(name, _)| !CREDENTIAL_VARIABLES.contains(&name.as_str()));
    let given: Environment = given.collect();
    if !given.is_empty() {
        kept.insert(args.settings, given);
    }
    let text = serde_json::to_vec(&kept).expect("it contains only strings");
    // The daemon does this before each start, which must also work on a full disk.
    if std::fs::read(&path).is_ok_and(|stored| stored == text) {
        let directory = state_directory(&args.app);
        return durable::sync_directory(&directory).at(&directory).map_err(unreadable);
    }
    durable::replace(&path, &text, 0o600).at(&path).map_err(unreadable)
}

/// A file that is corrupt, or that the app's user may not read, is of no use and gets overwritten: the daemon sends the
/// secrets before each start. After any other failure, the file may still hold those that a reboot needs.
fn secrets_to_update(path: &Path) -> Result<Secrets, PathError> {
    const USELESS: [io::ErrorKind; 3] =
        [io::ErrorKind::InvalidData, io::ErrorKind::UnexpectedEof, io::ErrorKind::PermissionDenied];
    match read_secrets(path) {
        Err(error) if USELESS.contains(&error.source.kind()) => Ok(Secrets::new()),
        read => read,
    }
}

fn unreadable(PathError { path, source }: PathError) -> LaunchError {
    io_error("access the app's settings in", &path, source)
}

fn state_directory(app: &AppName) -> PathBuf {
    Path::new(STATE_DIRECTORIES).join(app.as_str())
}

/// Only the app's user and root can read it.
fn kept(state: &Path) -> PathBuf {
    state.join(VARIABLES_FILE)
}

fn is_of_unit(name: &str) -> bool {
    OF_SYSTEMD.contains(&name) || OF_THIS_START.contains(&name)
}

/// The variables that the operator set for the app. Excludes systemd's defaults, unless the file also sets them.
fn own_variables(given: &Environment, written: &Environment) -> Environment {
    let is_own = |name: &String| written.contains_key(name) || !is_of_unit(name);
    given.iter().filter(|(name, _)| is_own(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The file of host variables, if the unit passes it as a credential.
fn variables_file() -> Result<Option<EnvFile>, LaunchError> {
    let Some(directory) = std::env::var_os("CREDENTIALS_DIRECTORY") else { return Ok(None) };
    read_credential(Path::new(&directory))
}

fn read_credential(directory: &Path) -> Result<Option<EnvFile>, LaunchError> {
    let bytes = read_file(&directory.join(CREDENTIAL)).map_err(unreadable)?;
    // The unit substitutes this word for a missing file.
    Ok(bytes.map(|bytes| if bytes == b"none" { EnvFile::default() } else { EnvFile::parse(&bytes) }))
}

/// The file's variables. If systemd also read a line, its value wins, because a drop-in may have overridden it.
fn with_values_of_systemd(file: &EnvFile, read: &Environment) -> Environment {
    let entries = file.entries.iter();
    entries
        .map(|(name, entry)| {
            let value =
                if entry.is_extension { &entry.value } else { read.get(name).unwrap_or(&entry.value) };
            (name.clone(), value.clone())
        })
        .collect()
}

#[derive(Clone, Debug, clap::Args)]
pub struct ChangedArgs {
    pub app: AppName,
    /// Its main process
    pub pid: u32,
    /// When the host variables that it was started with took effect
    pub host_since: jiff::Timestamp,
}

#[derive(Clone, Debug, clap::Args)]
pub struct KeepSecretsArgs {
    pub app: AppName,
    /// The settings that the secrets belong to
    pub settings: SettingsId,
    /// All settings whose secrets are still needed
    pub needed: Vec<SettingsId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Environment {
        EnvFile::parse(text.as_bytes()).variables()
    }

    #[test]
    fn lines_that_systemd_ignores_still_reach_the_app() {
        let file = EnvFile::parse("\u{feff}A=1\nexport LANG=de\nB=2".as_bytes());
        assert_eq!(with_values_of_systemd(&file, &parse("LANG=C\nB=3")), parse("A=1\nLANG=de\nB=3"));
    }

    #[test]
    fn systemd_defaults_are_included_only_if_the_operator_set_them() {
        let given = parse("LANG=C.UTF-8\nPORT=80\nINVOCATION_ID=1");
        assert_eq!(own_variables(&given, &Environment::new()), parse("PORT=80"));
        assert_eq!(own_variables(&given, &parse("LANG=C.UTF-8")), parse("LANG=C.UTF-8\nPORT=80"));
    }

    #[test]
    fn an_unreadable_credential_is_not_a_missing_one() {
        let directory = tempfile::tempdir().unwrap();
        assert!(matches!(read_credential(directory.path()), Ok(None)));
        std::fs::create_dir(directory.path().join(CREDENTIAL)).unwrap();
        assert!(read_credential(directory.path()).is_err());
    }

    #[test]
    fn corrupt_secrets_are_replaced_but_a_failed_read_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SECRETS_FILE);
        for corrupt in ["", "{", "[]", "nonsense"] {
            std::fs::write(&path, corrupt).unwrap();
            assert!(secrets_to_update(&path).unwrap().is_empty(), "{corrupt}");
        }
        assert!(secrets_to_update(directory.path()).is_err());
    }
}
