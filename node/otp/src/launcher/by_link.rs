//! The commands of a release's script in the words of `relupctl`, for a VM that the script cannot reach.

use crate::layout::{CONSOLE_SOCKET, Layout};
use relupd_core::ids::AppName;
use relupd_host::launcher::error::{LaunchError, io_error};
use std::env;
use std::path::Path;
use std::process::Command;

/// It talks to this host's daemon, whatever cluster the caller's variables name.
pub(super) fn relupctl(layout: &Layout) -> Result<Command, LaunchError> {
    let own = env::current_exe().map_err(|source| io_error("find", Path::new("relupctl"), source))?;
    let mut command = Command::new(own.with_file_name("relupctl"));
    command.env_remove("RELUPCTL_CONTEXT").env_remove("RELUPCTL_IDENTITY");
    command.arg("--socket").arg(layout.run().with_file_name(CONSOLE_SOCKET));
    Ok(command)
}

/// PURE. `None` if the script needs no connection: mix's `eval` has a VM of its own.
pub(super) fn words(
    app: &AppName,
    asked: &[String],
    is_mix: bool,
) -> Result<Option<Vec<String>>, LaunchError> {
    let language = (!is_mix).then_some("--erlang");
    let line = |words: &[&str]| Ok(Some(["app"].iter().chain(words).map(ToString::to_string).collect()));
    // mix prints no value, and lets an expression take its time.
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
                reason: format!(
                    "{app} takes these commands: remote, {rpc}, eval EXPRESSION, pid, stop, version"
                ),
            })
        }
    }
}
