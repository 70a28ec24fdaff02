//! Parses the arguments, then runs the daemon, becomes an app (`launch`), or does one of the short jobs that
//! units and scripts start.

use clap::{CommandFactory as _, Parser, Subcommand};
use relupd::config::{self, ConfigError, Overrides};
use relupd::driver::launch::{
    self, AskArgs, ChangedArgs, EvaluateArgs, IdentifyArgs, KeepSecretsArgs, LaunchArgs, LaunchError,
    LookArgs, PostmortemArgs, RenderArgs, RunTaskArgs, TaskArgs,
};
use relupd::service::systemd::{commands, jobs};
use relupd::{audit, daemon, redirect, telemetry, upgrade};
use relupd_core::format::Format;
use relupd_core::ids::AppName;
use std::error::Error;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

#[derive(Parser)]
#[command(name = "relupd", version, long_version = LONG_VERSION.as_str(), about = "Roll Erlang and Elixir releases over bare-metal hosts with hot upgrades")]
struct Arguments {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = config::DEFAULT_PATH)]
    config: PathBuf,
    /// State directory, instead of the configured one
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Directory for sockets and trials, instead of the configured one
    #[arg(long, value_name = "DIR")]
    run_dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

/// The package build reads the second line.
static LONG_VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{}\nformat {}", env!("CARGO_PKG_VERSION"), Format::NEWEST));

#[derive(Subcommand)]
enum Command {
    /// Become an app. The app's own unit runs this
    Launch(LaunchArgs),
    /// Complete the configuration of an app's release. Runs as the app's user
    #[command(hide = true)]
    Render(RenderArgs),
    /// Run jobs of the daemon as an app's user. relupd-run@.service runs this
    #[command(hide = true)]
    RunJob {
        /// Name of the app
        app: AppName,
        /// Directory whose content does not survive a reboot
        #[arg(long, value_name = "DIR", default_value = "/run/relupd")]
        run_directory: PathBuf,
    },
    /// End the processes that an app has left behind, except epmd. relupd-app@.service runs this after the
    /// app
    #[command(hide = true)]
    EndLeftovers,
    /// Run a command of the release's own script, such as `rpc`. ROOT/bin/NAME runs this
    #[command(hide = true)]
    Ask(AskArgs),
    /// Name the host's own variables that have changed since an app was started. Runs as the app's user
    #[command(hide = true)]
    ChangedVariables(ChangedArgs),
    /// Name the lines that are wrong in the host's own variables for an app. Runs as the app's user
    #[command(hide = true)]
    CheckVariables {
        /// Name of the app
        app: AppName,
    },
    /// Mask the host's own variables for an app in a text. Runs as the app's user
    #[command(hide = true)]
    Mask {
        /// Name of the app
        app: AppName,
    },
    /// Evaluate Erlang in a new VM of a release. A task runs this
    #[command(hide = true)]
    Evaluate(EvaluateArgs),
    /// Tell which node name a release would start with. Runs as the app's user
    #[command(hide = true)]
    Identify(IdentifyArgs),
    /// Keep secrets for the next boot of an app. Runs as the app's user
    #[command(hide = true)]
    KeepSecrets(KeepSecretsArgs),
    /// Run a task of a rollout, and keep its result. Runs as the app's user
    #[command(hide = true)]
    RunTask(RunTaskArgs),
    /// Tell how far a task is
    #[command(hide = true)]
    LookAtTask(LookArgs),
    /// End a task
    #[command(hide = true)]
    EndTask(TaskArgs),
    /// Tell what an app's VM has open. Runs as the app's user
    #[command(hide = true)]
    Inspect(audit::InspectArgs),
    /// List or read the crash dumps of an app. Runs as the app's user
    #[command(hide = true)]
    Postmortem(PostmortemArgs),
    /// Become the VM that a release's start script has prepared
    #[command(hide = true)]
    Erlexec {
        /// Arguments for the VM
        #[arg(last = true)]
        arguments: Vec<OsString>,
    },
    /// Redirect an app's address to the port of the life that serves. relupd-redirect@.service runs this as root
    Redirect {
        /// Name of the app
        app: AppName,
    },
    /// Install the relupd package that was ordered, and go back to the previous one if the new daemon is not
    /// healthy. relupd-upgrade.service runs this as root
    InstallPackage,
    /// Write the manual pages
    #[command(hide = true)]
    Manual {
        /// Directory to write to
        directory: PathBuf,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let outcome = match arguments.command {
        Some(Command::Launch(ref args)) => {
            launch::launch(args).map(|never| match never {}).map_err(Into::into)
        }
        Some(Command::Render(ref args)) => launch::render(args).map_err(Into::into),
        Some(Command::RunJob { ref app, ref run_directory }) => {
            jobs::run_jobs(app, run_directory).map_err(Into::into)
        }
        Some(Command::EndLeftovers) => commands::end_leftovers().map_err(Into::into),
        Some(Command::Ask(ref args)) => launch::ask(args).map_err(Into::into),
        Some(Command::ChangedVariables(ref args)) => launch::changed_variables(args).map_err(Into::into),
        Some(Command::CheckVariables { ref app }) => launch::check_variables(app).map_err(Into::into),
        Some(Command::Mask { ref app }) => launch::mask(app).map_err(Into::into),
        Some(Command::Evaluate(ref args)) => launch::evaluate(args).map_err(Into::into),
        Some(Command::Identify(ref args)) => launch::identify(args).map_err(Into::into),
        Some(Command::KeepSecrets(ref args)) => launch::keep_secrets(args).map_err(Into::into),
        Some(Command::RunTask(ref args)) => launch::run_task(args).map_err(Into::into),
        Some(Command::LookAtTask(ref args)) => launch::look_at_task(args).map_err(Into::into),
        Some(Command::EndTask(ref args)) => launch::end_task(args).map_err(Into::into),
        Some(Command::Postmortem(ref args)) => launch::postmortem(args).map_err(Into::into),
        Some(Command::Inspect(ref args)) => audit::inspect(args).map_err(Into::into),
        Some(Command::Erlexec { arguments }) => launch::erlexec(arguments).map_err(Into::into),
        Some(Command::Redirect { ref app }) => redirect::run(app).map_err(Into::into),
        Some(Command::InstallPackage) => install_package(&arguments),
        Some(Command::Manual { ref directory }) => write_manual(directory),
        None => run_daemon(arguments),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("relupd: {}", relupd_core::chain(&*error));
            exit_code(&*error)
        }
    }
}

/// The next start would fail in the same way. The systemd units rely on this code.
const EX_CONFIG: u8 = 78;

fn exit_code(error: &(dyn Error + 'static)) -> ExitCode {
    let is_configuration = error.is::<ConfigError>()
        || matches!(
            error.downcast_ref(),
            Some(
                LaunchError::NotInstalled { .. }
                    | LaunchError::Stopped { .. }
                    | LaunchError::OtherSlot { .. }
                    | LaunchError::RunsAlready { .. }
            )
        );
    if is_configuration { ExitCode::from(EX_CONFIG) } else { ExitCode::FAILURE }
}

fn write_manual(directory: &Path) -> Result<(), Box<dyn Error>> {
    let command = Arguments::command().disable_help_subcommand(true);
    Ok(clap_mangen::generate_to(command, directory)?)
}

fn install_package(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let overrides = Overrides { state_dir: arguments.state_dir.clone(), run_dir: arguments.run_dir.clone() };
    let settings = config::load(&arguments.config, &overrides)?;
    Ok(upgrade::host::run(&settings)?)
}

/// Time for file operations that are under way when the daemon ends. A working disk needs less.
const FILES_TIMEOUT: Duration = Duration::from_secs(5);

fn run_daemon(arguments: Arguments) -> Result<(), Box<dyn Error>> {
    let overrides = Overrides { state_dir: arguments.state_dir, run_dir: arguments.run_dir };
    let settings = config::load(&arguments.config, &overrides)?;
    telemetry::init_logging(&settings.log)?;
    // One thread is enough for a few messages a second. Each further one is woken for nothing; even a single
    // worker thread wakes itself. Consensus has a thread of its own, and slow work runs on blocking threads.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(async {
        let stop = CancellationToken::new();
        let (mut term, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let stopping = stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = term.recv() => {}
                _ = interrupt.recv() => {}
            }
            stopping.cancel();
            // A second signal ends the daemon at once. Acknowledged data is on disk, and apps run on.
            tokio::select! {
                _ = term.recv() => {}
                _ = interrupt.recv() => {}
            }
            std::process::exit(1);
        });
        Ok(daemon::run(settings, stop).await?)
    });
    runtime.shutdown_timeout(FILES_TIMEOUT);
    ended
}
