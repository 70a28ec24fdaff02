//! `relupctl app rpc`.

use super::console::Place;
use crate::connection::{Session, answer};
use crate::error::exit::Exit;
use crate::output::{self, OutputFormat, with_colours};
use relupd_proto::api::v1;
use std::io::{self, IsTerminal as _, Write as _};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    place: Place,
    /// Expression to evaluate: Elixir if the VM runs Elixir, otherwise Erlang; `-` reads it from stdin
    expression: String,
    /// Evaluate on all of the app's nodes
    #[arg(long, conflicts_with = "node")]
    all: bool,
    /// Print only the expression's output, not its value; piped output is passed through unchanged
    #[arg(long, short)]
    quiet: bool,
}

pub(super) async fn run(arguments: Arguments, session: &Session) -> anyhow::Result<Exit> {
    let Arguments { place: Place { app, node, erlang }, mut expression, all, quiet } = arguments;
    if expression == "-" {
        expression = crate::files::read_stdin()?;
    }
    let limit = session.timeout.map(TryInto::try_into).transpose()?;
    let request = v1::EvaluateRequest { app, node: node.unwrap_or_default(), all, erlang, expression, limit };
    let reply = answer(session.consoles().max_decoding_message_size(usize::MAX).evaluate(request).await)?;
    match session.format {
        OutputFormat::Json => output::line(&serde_json::to_string_pretty(&reply)?)?,
        OutputFormat::Table => reply.answers.iter().try_for_each(|answer| print(answer, all, quiet))?,
    }
    session.format.note_unanswered(&reply.unanswered);
    let all_ok = reply.unanswered.is_empty() && reply.answers.iter().all(|answer| !answer.failed);
    Ok(if all_ok { Exit::Done } else { Exit::Incomplete })
}

fn print(answer: &v1::Evaluation, is_named: bool, is_quiet: bool) -> anyhow::Result<()> {
    let node = if is_named { format!("{}: ", answer.node_name) } else { String::new() };
    let named = |line| with_colours(&format!("{node}{line}"));
    let value = if is_quiet || answer.failed { "" } else { &answer.value };
    if is_quiet && !is_named && !io::stdout().is_terminal() {
        io::stdout().write_all(answer.output.as_bytes())?;
    } else {
        answer.output.lines().chain(value.lines()).try_for_each(|line| output::line(&named(line)))?;
    }
    if answer.failed {
        answer.value.lines().for_each(|line| eprintln!("{}", named(line)));
    }
    Ok(())
}
