//! The code that runs as the app's user rather than as the daemon.
//!
//! The daemon never runs a release's programs or reads the app's private files itself. It starts `relupd SUBCOMMAND`
//! through the service manager and reads the output. Units installed by older versions call these subcommands, so their
//! names and arguments never change.

pub mod back_off;
pub mod environment;
pub mod error;
pub mod exec;
pub mod guard;
pub mod jobs;
pub mod libraries;
pub mod one_off;
pub mod program;
pub mod raw;
pub mod scratch;
pub mod secrets;
pub mod task;
