//! The one debug build that all steps share.

use crate::job::Job;
use crate::level::Level;
use std::process::Command;

/// Selecting every package gives each library the same features in every command. The simulator switches on the daemon's
/// feature `testing`.
const SELECTION: [&str; 2] = ["--workspace", "--no-default-features"];

/// Clippy is the compiler for the workspace's own crates, which saves a second pass over them and their dependencies.
/// `make test` has no lints, and reuses the build of the demo instead.
pub(super) fn cargo(job: &Job<'_>, subcommand: &str) -> Command {
    let mut command = job.command(&format!("cargo {subcommand}"));
    command.args(SELECTION);
    if job.run.level != Level::Test {
        command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    }
    command
}
