//! Parses the arguments, then runs the daemon, an app (`launch`), or one of the short jobs that units and scripts use.

use clap::{CommandFactory as _, Parser as _};
use relupd::cli::{Arguments, Command};
use relupd::config::{self, ConfigError, Overrides};
use relupd::{daemon, proxy, telemetry, upgrade};
use relupd_core::{AnyError, Message, causes};
use relupd_host::launcher::error::LaunchError;
use relupd_host::limits;
use relupd_host::traffic::redirect;
use std::error::Error;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Analyzing a release needs many times the daemon's usual memory, and glibc keeps most of that afterwards. The options
/// are in `.cargo/config.toml`.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    let outcome = match arguments.command.take() {
        Some(Command::Launcher(command)) => command.run(),
        Some(Command::Redirect { app }) => redirect::run(&app).map_err(Into::into),
        Some(Command::ApplyLimits { app }) => limits::apply::run(&app).map_err(Into::into),
        Some(Command::DrainProxy { notice, grace }) => drain_proxy(notice, grace),
        Some(Command::InstallPackage) => install_package(&arguments),
        Some(Command::Manual { directory }) => write_manual(&directory),
        None => run_daemon(arguments),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The daemon and the journal take an error as one line.
            let message = Message::of(&*error);
            eprintln!(
                "relupd: {}",
                if io::stderr().is_terminal() { message.lines("") } else { message.line() }
            );
            exit_code(&*error)
        }
    }
}

/// Signals that a restart would fail in the same way. The systemd units rely on this code.
const EX_CONFIG: u8 = 78;

fn exit_code(error: &(dyn Error + 'static)) -> ExitCode {
    let is_configuration = error.is::<ConfigError>()
        || matches!(
            error.downcast_ref(),
            Some(
                LaunchError::NotInstalled { .. }
                    | LaunchError::Stopped { .. }
                    | LaunchError::NoLease { .. }
                    | LaunchError::OtherSlot { .. }
                    | LaunchError::AlreadyRunning { .. }
            )
        );
    if is_configuration { ExitCode::from(EX_CONFIG) } else { ExitCode::FAILURE }
}

fn write_manual(directory: &Path) -> Result<(), AnyError> {
    let command = Arguments::command().disable_help_subcommand(true);
    Ok(clap_mangen::generate_to(command, directory).map_err(|error| causes(&error))?)
}

fn drain_proxy(notice: Duration, grace: Duration) -> Result<(), AnyError> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| causes(&error))?;
    Ok(runtime.block_on(proxy::drain_proxy(notice, grace))?)
}

fn install_package(arguments: &Arguments) -> Result<(), AnyError> {
    let overrides = Overrides { state_dir: arguments.state_dir.clone(), run_dir: arguments.run_dir.clone() };
    let settings = config::load(&arguments.config, &overrides)?;
    Ok(upgrade::host::run(&settings)?)
}

/// The grace period for file operations when the daemon exits. A working disk needs less.
const FILES_TIMEOUT: Duration = Duration::from_secs(5);

/// Blocking threads take turns, so with tokio's ten seconds, an idle daemon's file checks would keep all those of a deploy
/// alive. Each keeps about half a megabyte in the allocator's cache.
const IDLE_THREAD_LIFETIME: Duration = Duration::from_secs(1);

fn run_daemon(arguments: Arguments) -> Result<(), AnyError> {
    let overrides = Overrides { state_dir: arguments.state_dir, run_dir: arguments.run_dir };
    let settings = config::load(&arguments.config, &overrides)?;
    telemetry::init_logging(&settings.log)?;
    // One thread is enough for a few messages a second. More would only add wakeups, as would even a single worker
    // thread. It sends the heartbeats, so consensus and the proxy's reports have their own threads, and file checks
    // and slow work run on blocking threads.
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().thread_keep_alive(IDLE_THREAD_LIFETIME);
    let runtime = builder.build().map_err(|error| causes(&error))?;
    let ended = runtime.block_on(async {
        let stop = CancellationToken::new();
        let listen = |kind| signal(kind).map_err(|error| causes(&error));
        let (mut term, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
        let stopping = stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = term.recv() => {}
                _ = interrupt.recv() => {}
            }
            stopping.cancel();
            // A second signal exits immediately. Acknowledged data is on disk, and apps keep running.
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
