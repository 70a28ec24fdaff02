//! relupctl, the command-line client for relupd.

mod build;
mod cli;
mod commands;
mod connection;
mod dashboard;
mod error;
mod files;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod hints;
mod hosts;
mod identity;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod interface;
mod local;
mod output;
mod project;
mod prompt;
mod rollout;
mod scope;
mod ssh;
mod transfer;
mod view;

use cli::Cli;
use error::{exit, suggestions};
use output::OutputFormat;
use std::io::ErrorKind;
use std::process::ExitCode;

fn main() -> ExitCode {
    let cli = Cli::from_command_line();
    let format = cli.global.output;
    match run(cli) {
        Ok(exit) => exit.code().into(),
        // The reader closed stdout, so there is no point in reporting an error.
        Err(error) if files::is_kind(&error, ErrorKind::BrokenPipe) => ExitCode::SUCCESS,
        Err(error) => {
            match format {
                OutputFormat::Table => format.note(error::describe(&error).context("error")),
                OutputFormat::Json => eprintln!("{}", error::json(&error)),
            }
            ExitCode::FAILURE
        }
    }
}

fn run(mut cli: Cli) -> anyhow::Result<exit::Exit> {
    cli.global.target = cli.global.target.with_variables(|name| std::env::var_os(name))?;
    suggestions::stay_on(cli.global.selectors());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(cli::dispatch::run(cli));
    // A blocked read of a terminal or a pipe must not keep the process alive.
    runtime.shutdown_background();
    result
}
