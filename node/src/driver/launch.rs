//! `relupd launch APP` becomes the app's process, in the foreground, without the daemon and without a quorum. It
//! starts the trial version if there is one, else the permanent version.

pub use super::dumps::{PostmortemArgs, postmortem};
use super::files::read_optional;
use super::start::is_marked_stopped;
pub use super::task_process::{
    HostArgs, LookArgs, RunTaskArgs, TaskArgs, end as end_task, look as look_at_task, run as run_task,
};
use super::{environment, erlang, restart};
use crate::service::systemd::TEXT_VARIABLE;
use crate::service::{LOCALE, foreign};
use relupd_core::ids::{AppName, ReleaseName, ReleaseVersion, SettingsId};
use relupd_core::slots::Slot;
use std::convert::Infallible;
use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The search path, if the app's spec has none.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Clone, Debug, clap::Args)]
pub struct LaunchArgs {
    /// The app to launch
    pub app: AppName,
    /// Its release root [default: /opt/APP]
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// The directory for files that must not survive a reboot
    #[arg(long, value_name = "DIR", default_value = "/run/relupd")]
    pub run_directory: PathBuf,
    /// For apps with the driver `restart`: the program, relative to the version's directory
    #[arg(long, value_name = "PATH")]
    pub program: Option<PathBuf>,
    /// The program's arguments
    #[arg(last = true, requires = "program")]
    pub arguments: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub struct RenderArgs {
    /// The app
    pub app: AppName,
    /// Its release root
    #[arg(long, value_name = "DIR")]
    pub root: PathBuf,
    /// The directory for files that must not survive a reboot
    #[arg(long, value_name = "DIR")]
    pub run_directory: PathBuf,
    /// The version of the release
    #[arg(long, value_name = "VERSION")]
    pub release: ReleaseVersion,
    /// Report whether the configuration can be completed, and keep nothing
    #[arg(long = "try")]
    pub only_tried: bool,
}

/// A release whose start script is to run up to the point where it would start the VM.
#[derive(Clone, Debug, clap::Args)]
pub struct ScriptArgs {
    /// The app
    pub app: AppName,
    /// Its release root
    pub root: PathBuf,
    /// The directory for files that must not survive a reboot
    pub run_directory: PathBuf,
    /// The version of the release
    pub release: ReleaseVersion,
    /// The app's working directory
    pub home: PathBuf,
}

impl ScriptArgs {
    pub(super) fn words(&self) -> [OsString; 5] {
        let Self { app, root, run_directory, release, home } = self;
        [app.as_str().into(), root.into(), run_directory.into(), release.as_str().into(), home.into()]
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct EvaluateArgs {
    #[command(flatten)]
    pub script: ScriptArgs,
    /// Erlang expressions
    #[arg(last = true)]
    pub expressions: String,
}

#[derive(Clone, Debug, clap::Args)]
pub struct IdentifyArgs {
    #[command(flatten)]
    pub script: ScriptArgs,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub struct AskArgs {
    /// The app
    pub app: AppName,
    /// Its release root
    #[arg(long, value_name = "DIR")]
    pub root: PathBuf,
    /// The directory for files that must not survive a reboot
    #[arg(long, value_name = "DIR")]
    pub run_directory: PathBuf,
    /// The name of its release
    #[arg(long, value_name = "NAME")]
    pub release: ReleaseName,
    /// The command, as the release's own start script takes it
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ChangedArgs {
    /// The app
    pub app: AppName,
    /// Its main process
    pub pid: u32,
    /// Since when the host's own variables count that it was started with
    pub host_since: jiff::Timestamp,
}

#[derive(Clone, Debug, clap::Args)]
pub struct KeepSecretsArgs {
    /// The app
    pub app: AppName,
    /// The settings that the secrets belong to
    pub settings: SettingsId,
    /// All settings whose secrets are still needed
    pub needed: Vec<SettingsId>,
}

/// Why an app could not be launched, or its configuration not be completed.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error("{app} is not installed: there is no {path}; roll a release out to this node first")]
    NotInstalled { app: AppName, path: PathBuf },
    /// Without relupd.
    #[error("{reason}")]
    RunsAlready { reason: String },
    #[error(
        "{app} is stopped here; `relupctl app start {app}` starts it, or `relupctl node undrain` if this host is drained"
    )]
    Stopped { app: AppName },
    #[error(
        "{app} runs as its life {current} now; `relupctl app restart {app}` restarts it, whichever life it is"
    )]
    OtherSlot { app: AppName, current: Slot },
    #[error("cannot listen on {address}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error(
        "the app's user may not listen on {address}; as root, add `--listen {address}` to `relupctl app setup`"
    )]
    LowPort { address: SocketAddr },
    #[error(
        "{path} does not name a version: {reason}; run `relupctl node repair NODE --app {app}` to restore it"
    )]
    Torn { app: AppName, path: PathBuf, reason: String },
    #[error(
        "{path} is missing: release {version} is not complete; restore it from its archive, or roll another version out to this node"
    )]
    Incomplete { version: String, path: PathBuf },
    #[error("{reason}")]
    Ask { reason: String },
    #[error("{reason}")]
    Task { reason: String },
    #[error(
        "{app} needs the secrets {names}, and this host has not kept them: start relupd, which brings them"
    )]
    NoSecrets { app: AppName, names: String },
    /// The configuration is wrong, whatever the environment.
    #[error("{reason}")]
    Configuration { reason: String },
    /// The app can boot with this configuration, but a hot upgrade cannot load it.
    #[error("{reason}")]
    OnlyAtBoot { reason: String },
    #[error("cannot {what} {path}")]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// Becomes the app's process. Returns only if that fails.
pub fn launch(args: &LaunchArgs) -> Result<Infallible, LaunchError> {
    let root = args.root.clone().unwrap_or_else(|| Path::new("/opt").join(args.app.as_str()));
    let root = std::path::absolute(&root).map_err(|source| io_error("find", &root, source))?;
    let run = std::path::absolute(&args.run_directory)
        .map_err(|source| io_error("find", &args.run_directory, source))?;
    if is_marked_stopped(&root, &args.app) {
        return Err(LaunchError::Stopped { app: args.app.clone() });
    }
    if args.program.is_none()
        && let Ok(Some(found)) = foreign::find(&root, None)
    {
        let reason = format!("{}; {}", found.reason(&root), found.remedy(args.app.as_str()));
        return Err(LaunchError::RunsAlready { reason });
    }
    match &args.program {
        None => erlang::start::launch(&erlang::layout::Layout::new(&root, &run, &args.app), &args.app),
        Some(program) => {
            let layout = restart::observe::RestartLayout::new(&root, &run, &args.app);
            restart::process::launch(&layout, &args.app, program, &args.arguments)
        }
    }
}

/// Completes the configuration of an Erlang release. Runs as the app's user.
pub fn render(args: &RenderArgs) -> Result<(), LaunchError> {
    let layout = erlang::layout::Layout::new(&args.root, &args.run_directory, &args.app);
    erlang::start::render::render(&layout, &args.app, &args.release, args.only_tried)
}

/// Passes a command to the running app by its release's own start script.
pub fn ask(args: &AskArgs) -> Result<(), LaunchError> {
    let layout = erlang::layout::Layout::new(&args.root, &args.run_directory, &args.app);
    erlang::start::ask::ask(&layout, &args.app, &args.release, &args.command)
}

/// Says which variables the host has changed for the running app, one on each line, and never a value.
pub fn changed_variables(args: &ChangedArgs) -> Result<(), LaunchError> {
    print(&Vec::from_iter(environment::changed_variables(args)?).join("\n"))
}

/// Says what is wrong in the host's own variables for the app, one problem on each line.
pub fn check_variables(app: &AppName) -> Result<(), LaunchError> {
    print(&environment::variable_problems(app)?.join("\n"))
}

/// Prints the text that the daemon has handed over, without the host's own variables for the app.
pub fn mask(app: &AppName) -> Result<(), LaunchError> {
    print(&environment::redactor_of_host(app).mask(&std::env::var(TEXT_VARIABLE).unwrap_or_default()))
}

fn print(text: &str) -> Result<(), LaunchError> {
    io::stdout()
        .write_all(text.as_bytes())
        .map_err(|source| io_error("write to", Path::new("stdout"), source))
}

/// Evaluates Erlang in a new VM with the code and the configuration of a release.
pub fn evaluate(args: &EvaluateArgs) -> Result<(), LaunchError> {
    erlang::start::evaluate::evaluate(&args.script, &args.expressions)
}

/// Says which node name and variables a release would start with.
pub fn identify(IdentifyArgs { script, host }: &IdentifyArgs) -> Result<(), LaunchError> {
    if host.host_since.is_none() {
        return erlang::start::identity::identify(script);
    }
    // Everything that follows reads them from the environment.
    let relupd = std::env::current_exe().map_err(|source| io_error("find", Path::new("relupd"), source))?;
    Err(execute(Command::new(relupd).arg("identify").args(script.words()).envs(host.variables(&script.app)?)))
}

/// Keeps the secrets in this process's environment for the next boot of the app.
pub fn keep_secrets(args: &KeepSecretsArgs) -> Result<(), LaunchError> {
    environment::keep_secrets(args)
}

/// Takes over where a release's start script would run the VM.
pub fn erlexec(arguments: Vec<OsString>) -> Result<(), LaunchError> {
    erlang::start::erlexec::erlexec(arguments)
}

/// Becomes the program. Returns only if that fails.
pub(super) fn execute(command: &mut Command) -> LaunchError {
    let error = command.exec();
    io_error("execute", Path::new(command.get_program()), error)
}

pub(super) fn there(version: &impl ToString, path: PathBuf) -> Result<PathBuf, LaunchError> {
    if path.exists() { Ok(path) } else { Err(LaunchError::Incomplete { version: version.to_string(), path }) }
}

/// Sets a variable that programs rely on, unless the app's spec has set it.
pub(super) fn set_default(command: &mut Command, name: &str, value: impl AsRef<std::ffi::OsStr>) {
    if std::env::var_os(name).is_none() && command.get_envs().all(|(set, _)| set != name) {
        command.env(name, value);
    }
}

/// Sets the search path and the locale, unless the app has its own. `LC_*` overrides `LANG`, so those need no look.
pub(super) fn set_defaults(command: &mut Command) {
    set_default(command, "PATH", PATH);
    set_default(command, LOCALE.0, LOCALE.1);
}

pub(super) fn io_error(what: &'static str, path: &Path, source: io::Error) -> LaunchError {
    LaunchError::Io { what, path: path.to_owned(), source }
}

/// The condition of a node where the permanent version runs and a trial file exists nevertheless. An interrupted step
/// left the file, and the next start would follow it.
pub(super) const LEFTOVER_TRIAL: &str = "the permanent version runs, but a trial file is left";

/// A file that names a version: the permanent pointer, or the trial file, which comes first until a reboot removes
/// it. A torn pointer is not an absent one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PointerFile<T> {
    Absent,
    Points(T),
    Torn { reason: String },
}

impl<T> PointerFile<T> {
    pub(super) fn read<E: Display>(
        path: &Path,
        parse: impl FnOnce(&[u8]) -> Result<T, E>,
    ) -> io::Result<Self> {
        match read_optional(path)? {
            None => Ok(Self::Absent),
            Some(bytes) => Ok(match parse(&bytes) {
                Ok(target) => Self::Points(target),
                Err(error) => Self::Torn { reason: error.to_string() },
            }),
        }
    }

    pub(super) fn target(&self) -> Option<&T> {
        match self {
            Self::Points(target) => Some(target),
            Self::Absent | Self::Torn { .. } => None,
        }
    }
}

/// Chooses what to launch: the trial version, else the permanent one. Each pointer comes with its path. A torn trial
/// file counts as none, because the permanent version can always boot.
pub(super) fn choose_version<T>(
    app: &AppName,
    [trial, permanent]: [(PathBuf, io::Result<PointerFile<T>>); 2],
) -> Result<T, LaunchError> {
    let found = |(path, read): (PathBuf, io::Result<_>)| match read {
        Ok(pointer) => Ok((path, pointer)),
        Err(source) => Err(io_error("read", &path, source)),
    };
    if let (_, PointerFile::Points(target)) = found(trial)? {
        return Ok(target);
    }
    match found(permanent)? {
        (_, PointerFile::Points(target)) => Ok(target),
        (path, PointerFile::Absent) => Err(LaunchError::NotInstalled { app: app.clone(), path }),
        (path, PointerFile::Torn { reason }) => Err(LaunchError::Torn { app: app.clone(), path, reason }),
    }
}
