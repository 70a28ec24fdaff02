//! The code that runs as the app's user, not as the daemon.
//!
//! The daemon never runs a release's programs or reads the app's private files itself. It starts `relupd SUBCOMMAND` through
//! the service manager, and reads what that prints. Units of older versions call these subcommands, so their names and
//! arguments never change.

pub mod dumps;
pub mod environment;
pub mod error;
pub mod exec;
pub mod jobs;
pub mod leftovers;
pub mod program;
pub mod task;
