//! Helpers for a process that replaces itself with the app.

use super::error::{LaunchError, io_error};
use crate::service::LOCALE;
use std::io;
use std::io::Write as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The search path, unless the app's spec sets one.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Replaces this process with the program. Returns only on failure.
pub fn execute(command: &mut Command) -> LaunchError {
    let error = command.exec();
    io_error("execute", Path::new(command.get_program()), error)
}

pub fn there(version: &impl ToString, path: PathBuf) -> Result<PathBuf, LaunchError> {
    if path.exists() { Ok(path) } else { Err(LaunchError::Incomplete { version: version.to_string(), path }) }
}

/// Sets a variable that programs rely on, unless the app's spec has set it.
pub fn set_default(command: &mut Command, name: &str, value: impl AsRef<std::ffi::OsStr>) {
    if std::env::var_os(name).is_none() && command.get_envs().all(|(set, _)| set != name) {
        command.env(name, value);
    }
}

/// Sets the search path and locale, unless the app has its own. `LC_*` overrides `LANG`, so it needs no check.
pub fn set_defaults(command: &mut Command) {
    set_default(command, "PATH", PATH);
    set_default(command, LOCALE.0, LOCALE.1);
}

pub fn this_program() -> Result<Command, LaunchError> {
    std::env::current_exe().map(Command::new).map_err(|source| io_error("find", Path::new("relupd"), source))
}

/// Writes a command's result, which the daemon reads.
pub fn print(text: &str) -> Result<(), LaunchError> {
    io::stdout()
        .write_all(text.as_bytes())
        .map_err(|source| io_error("write to", Path::new("stdout"), source))
}
