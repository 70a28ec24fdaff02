//! Asks before an action that cannot be undone or that costs the quorum.

use crate::error::exit::ServerError;
use crate::output::{OutputFormat, printable};
use relupd_core::{Message, bail};
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

/// The daemon's error code for a change that would leave too few voters.
const COSTS_QUORUM: &str = "costs-quorum";

/// Calls `call(false)`. If that would cost the quorum, asks for confirmation and forces it with `call(true)`.
pub(crate) async fn confirm_quorum_loss<T>(
    may_ask: bool,
    what: &str,
    call: impl AsyncFn(bool) -> Result<T, ServerError>,
) -> anyhow::Result<T> {
    match call(false).await {
        Err(error)
            if may_ask
                && error.has_code(COSTS_QUORUM)
                && confirmed(&format!("{}\n{what} anyway? [y/N] ", Message::of(&error).lines("")))? =>
        {
            Ok(call(true).await?)
        }
        done => Ok(done?),
    }
}

pub(crate) fn confirmed(question: &str) -> anyhow::Result<bool> {
    if !io::stdin().is_terminal() {
        bail!("cannot ask for confirmation: stdin is not a terminal"; hint: "pass --yes to proceed");
    }
    eprint!("{}", printable(question));
    io::stderr().flush()?;
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Like `confirmed`, without blocking the task that handles Ctrl-C.
pub(crate) async fn agrees(question: String) -> anyhow::Result<bool> {
    tokio::task::spawn_blocking(move || confirmed(&question)).await?
}

/// Whether a person is watching. A script can inherit a terminal as its input, but then it captures the output.
pub(crate) fn is_interactive(format: OutputFormat) -> bool {
    format == OutputFormat::Table
        && io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && io::stderr().is_terminal()
}
