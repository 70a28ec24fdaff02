//! Translates start script commands into `relupctl` commands, for a VM that the script cannot reach.

use crate::root::layout::{CONSOLE_SOCKET, Layout};
use relupd_core::ids::AppName;
use relupd_core::message;
use relupd_host::launcher::error::{LaunchError, io_error};
use std::env;
use std::path::Path;
use std::process::Command;

/// Always connects to the local daemon, even if the caller's variables select another cluster.
pub(super) fn relupctl(layout: &Layout) -> Result<Command, LaunchError> {
    let own = env::current_exe().map_err(|source| io_error("find", Path::new("relupctl"), source))?;
    let mut command = Command::new(own.with_file_name("relupctl"));
    command.env_remove("RELUPCTL_CONTEXT").env_remove("RELUPCTL_IDENTITY");
    command.arg("--socket").arg(layout.run().with_file_name(CONSOLE_SOCKET));
    Ok(command)
}

/// Returns `None` if the script needs no connection: mix's `eval` starts its own VM.
pub(super) fn words(
    app: &AppName,
    asked: &[String],
    is_mix: bool,
) -> Result<Option<Vec<String>>, LaunchError> {
    let language = (!is_mix).then_some("--erlang");
    let line = |words: &[&str]| Ok(Some(["app"].iter().chain(words).map(ToString::to_string).collect()));
    // mix does not print the value and has no timeout.
    let rpc = |text: &str| {
        line(&["rpc", app.as_str(), language.unwrap_or("--quiet"), "--timeout", "1year", "--", text])
    };
    match (is_mix, &asked.iter().map(String::as_str).collect::<Vec<_>>()[..]) {
        (_, ["remote" | "remote_console" | "remsh"]) => {
            line(&[&["console", app.as_str()], language.as_slice()].concat())
        }
        (true, ["eval", ..]) => Ok(None),
        (true, ["rpc", text]) => rpc(text),
        (false, ["eval", text @ ..]) if !text.is_empty() => rpc(&text.join(" ")),
        (false, ["rpc", module, function]) => rpc(&format!("{module}:{function}()")),
        (false, ["rpc", module, function, list @ ..]) => {
            rpc(&format!("apply({module}, {function}, {})", list.join(" ").trim_end_matches('.')))
        }
        (false, ["ping"]) => rpc("pong"),
        (false, ["status"]) => rpc("application:which_applications()"),
        _ => {
            let rpc = if is_mix { "rpc EXPRESSION" } else { "ping, status, rpc MODULE FUNCTION [LIST]" };
            Err(LaunchError::Ask {
                reason: message!(
                    "{app} supports these commands: remote, {rpc}, eval EXPRESSION, pid, stop, version"
                ),
            })
        }
    }
}
