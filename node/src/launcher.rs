//! The subcommands that run as an app's user. This file only dispatches to the `launcher` modules of `relupd-host` and
//! `relupd-otp`. Units and scripts on hosts call these commands, so they must never change.

use crate::apps::tls_check::members;
use relupd_core::ids::AppName;
use relupd_core::{AnyError, causes, message};
use relupd_host::driver::start::is_marked_stopped;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::print;
use relupd_host::launcher::{back_off, environment, guard, jobs, libraries, one_off, program, secrets, task};
use relupd_host::restart::layout::RestartLayout;
use relupd_host::service::foreign;
use relupd_host::service::job::JobUnit;
use relupd_host::service::systemd::TEXT_VARIABLE;
use relupd_otp::launcher::{
    ask, boot, copy_files, dumps, erlexec, evaluate, holdings, identity, inspect, leftovers, render,
    tls_check,
};
use relupd_otp::root::layout::Layout;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

#[derive(clap::Subcommand)]
pub enum Command {
    /// Start an app in the foreground. The app's unit runs this
    Launch(LaunchArgs),
    /// Run the daemon's jobs. relupd-run@.service runs this
    #[command(hide = true, name = "run-errand")]
    RunJobs {
        app: AppName,
        #[arg(long, value_name = "DIR", default_value = "/run/relupd")]
        run_directory: PathBuf,
        /// Run one-off commands instead, in relupd-command@.service
        #[arg(long)]
        commands: bool,
    },
    /// Wait if an app keeps crashing. relupd-app@.service runs this before the app
    #[command(hide = true)]
    BackOff {
        app: AppName,
        #[arg(long, value_name = "DIR", default_value = "/run/relupd")]
        run_directory: PathBuf,
    },
    /// Kill the processes that an app left behind, except epmd. relupd-app@.service runs this after the app
    #[command(hide = true)]
    EndLeftovers,
    /// Stop an app when its lease ends. `launch` runs this beside the app
    #[command(hide = true)]
    Guard(guard::GuardArgs),
    /// Start the VM that a release's start script has prepared
    #[command(hide = true)]
    Erlexec {
        #[arg(last = true)]
        arguments: Vec<OsString>,
    },
    /// Generate a release's runtime configuration
    #[command(hide = true)]
    Render(render::RenderArgs),
    /// Update the copies of a release's files in the app's working directory
    #[command(hide = true)]
    CopyFiles(copy_files::CopyArgs),
    /// Run a command of the release's own script, such as `rpc`. ROOT/bin/NAME runs this
    #[command(hide = true)]
    Ask(ask::AskArgs),
    /// Evaluate Erlang in a new VM of a release. Tasks run this
    #[command(hide = true)]
    Evaluate(evaluate::EvaluateArgs),
    /// Print the node name that a release would start with
    #[command(hide = true)]
    Identify(identity::IdentifyArgs),
    /// Test whether TLS distribution works with a release's OTP
    #[command(hide = true)]
    CheckTls(tls_check::TlsCheckArgs),
    /// List the data files and variables of an app's VM
    #[command(hide = true)]
    Holdings(holdings::HoldingsArgs),
    /// List the sockets and files that an app's VM exposes
    #[command(hide = true)]
    Inspect(inspect::InspectArgs),
    /// List the libraries that were replaced since an app loaded them
    #[command(hide = true)]
    Libraries(libraries::LibrariesArgs),
    /// List or read an app's crash dumps
    #[command(hide = true)]
    Postmortem(dumps::PostmortemArgs),
    /// List the host variables that have changed since an app started
    #[command(hide = true)]
    ChangedVariables(environment::ChangedArgs),
    /// List the invalid lines in an app's host variables
    #[command(hide = true)]
    CheckVariables { app: AppName },
    /// Mask the values of an app's host variables in a text
    #[command(hide = true)]
    Mask { app: AppName },
    /// Store secrets for an app's next boot
    #[command(hide = true)]
    KeepSecrets(environment::KeepSecretsArgs),
    /// Delete the secrets in the working directory of a removed app
    #[command(hide = true)]
    DeleteSecrets { home: PathBuf },
    /// Run a rollout's task and store its result
    #[command(hide = true)]
    RunTask(task::RunTaskArgs),
    /// Print a task's state and output
    #[command(hide = true)]
    LookAtTask(task::PollArgs),
    /// Stop a task
    #[command(hide = true)]
    EndTask(task::TaskArgs),
    /// Run an operator's one-off command for as long as it is polled
    #[command(hide = true)]
    RunOneOff(task::RunTaskArgs),
    /// Print a one-off command's new output and its result
    #[command(hide = true)]
    PollOneOff(one_off::PollCommandArgs),
    /// Run a one-off command whose streams are passed unchanged
    #[command(hide = true)]
    RunRaw(task::RunTaskArgs),
    /// Pass input to such a command, and print its new output and its result
    #[command(hide = true)]
    PollRaw(task::TaskArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub struct LaunchArgs {
    /// App to launch
    app: AppName,
    /// Release root [default: /opt/APP]
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Directory for files that must not survive a reboot
    #[arg(long, value_name = "DIR", default_value = "/run/relupd")]
    run_directory: PathBuf,
    /// With `driver = "restart"`: the program, relative to the version's directory
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Arguments for the program
    #[arg(last = true, requires = "program")]
    arguments: Vec<String>,
}

impl Command {
    pub fn run(self) -> Result<(), AnyError> {
        match self {
            Self::Launch(args) => match launch(&args)? {},
            Self::RunJobs { app, run_directory, commands } => {
                let unit = if commands { JobUnit::Command } else { JobUnit::Run };
                jobs::run_jobs(&app, &run_directory, unit).map_err(|error| causes(&error))?
            }
            Self::BackOff { app, run_directory } => back_off::wait(&run_directory.join(app.as_str())),
            Self::EndLeftovers => {
                back_off::reset_after_clean_stop();
                leftovers::end_leftovers().map_err(|error| causes(&error))?;
            }
            Self::Guard(args) => guard::run(&args)?,
            Self::Erlexec { arguments } => erlexec::erlexec(arguments)?,
            Self::Render(args) => render::render(&args)?,
            Self::CopyFiles(args) => copy_files::copy_files(&args)?,
            Self::Ask(args) => ask::ask(&args)?,
            Self::Evaluate(args) => evaluate::evaluate(&args)?,
            Self::Identify(args) => identity::identify(&args)?,
            Self::CheckTls(args) => tls_check::check_tls(&args, &members()?)?,
            Self::Holdings(args) => holdings::print(&args).map_err(|error| causes(&error))?,
            Self::Inspect(args) => inspect::inspect(&args).map_err(|error| causes(&error))?,
            Self::Libraries(args) => libraries::print_libraries(&args)?,
            Self::Postmortem(args) => dumps::postmortem(&args)?,
            Self::ChangedVariables(args) => {
                print(&Vec::from_iter(environment::changed_variables(&args)?).join("\n"))?
            }
            Self::CheckVariables { app } => print(&environment::variable_problems(&app)?.join("\n"))?,
            Self::Mask { app } => {
                print(
                    &environment::redactor_of_host(&app)?
                        .mask(&std::env::var(TEXT_VARIABLE).unwrap_or_default()),
                )?;
            }
            Self::KeepSecrets(args) => environment::keep_secrets(&args)?,
            Self::DeleteSecrets { home } => secrets::delete_secrets(&home)?,
            Self::RunTask(args) => task::run(&args)?,
            Self::LookAtTask(args) => task::look(&args)?,
            Self::EndTask(args) => task::end(&args)?,
            Self::RunOneOff(args) => one_off::run(&args, one_off::Mode::Text)?,
            Self::RunRaw(args) => one_off::run(&args, one_off::Mode::Raw)?,
            Self::PollRaw(args) => one_off::poll_raw(&args)?,
            Self::PollOneOff(args) => one_off::poll(&args)?,
        }
        Ok(())
    }
}

/// Execs the trial version, or else the permanent one. Needs neither the daemon nor a quorum, except for
/// a lease.
fn launch(
    LaunchArgs { app, root, run_directory, program, arguments }: &LaunchArgs,
) -> Result<!, LaunchError> {
    let absolute = |path: &Path| std::path::absolute(path).map_err(|source| io_error("find", path, source));
    let root = absolute(&root.clone().unwrap_or_else(|| Path::new("/opt").join(app.as_str())))?;
    let run = absolute(run_directory)?;
    if is_marked_stopped(&root, app) {
        return Err(LaunchError::Stopped { app: app.clone() });
    }
    guard::admit(&root, &run, app)?;
    if let Some(program) = program {
        return program::launch(&RestartLayout::new(&root, &run, app), app, program, arguments);
    }
    if let Ok(Some(found)) = foreign::find(&root, None) {
        let reason = message!("{}", found.reason(&root); hint: "{}", found.remedy(app.as_str()));
        return Err(LaunchError::AlreadyRunning { reason });
    }
    boot::launch(&Layout::new(&root, &run, app), app)
}
