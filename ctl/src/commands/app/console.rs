//! `relupctl app console`. Lines are edited locally and sent whole, so typing does not wait for the network.

use crate::connection::{Session, answer};
use crate::error::Context as _;
use crate::error::exit::ServerError;
use crate::output::{OutputFormat, with_colours};
use crate::prompt::terminal::{Terminal, Typed};
use relupd_core::duration;
use relupd_core::ensure;
use relupd_proto::api::v1;
use relupd_proto::api::v1::console_request::Action;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

/// The size limit for one line or paste. The daemon's limit is slightly higher.
const LONGEST_INPUT: usize = 2_000_000;

#[derive(Debug, clap::Args)]
pub(super) struct Place {
    /// Name of the app
    pub(super) app: String,
    /// Name or ID of the node [default: the connected node if it has the app, otherwise the first that does]
    #[arg(long)]
    pub(super) node: Option<String>,
    /// Use Erlang even if the VM runs Elixir
    #[arg(long)]
    pub(super) erlang: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    place: Place,
    /// Use vi key bindings instead of Emacs
    #[arg(long)]
    vi: bool,
    /// Close the console after it has been idle this long, at most 12h
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = duration::parse)]
    idle: Duration,
}

pub(super) async fn run(arguments: Arguments, session: &Session) -> anyhow::Result<()> {
    ensure!(
        session.format == OutputFormat::Table,
        "JSON is not supported";
        hint: "use `relupctl app rpc APP EXPRESSION`"
    );
    let Arguments { place: Place { app, node, erlang }, vi, idle } = arguments;
    let (requests, sent) = mpsc::unbounded_channel();
    // Send errors are ignored: the response stream reports why the console closed.
    let send = |action| drop(requests.send(v1::ConsoleRequest { action: Some(action) }));
    send(Action::Open(v1::OpenConsole {
        app: app.clone(),
        node: node.unwrap_or_default(),
        erlang,
        idle: idle.try_into().ok(),
    }));
    let mut answers = answer(session.consoles().console(UnboundedReceiverStream::new(sent)).await)?;
    let node = answers.message().await.map_err(ServerError::from)?.unwrap_or_default().node_name;
    session.format.note(format!("{app} on {node}: exit with Ctrl-D; q() and halt() stop the app"));
    interact(Terminal::open(vi).context("cannot open the terminal")?, answers, send).await
}

async fn interact(
    mut terminal: Terminal,
    mut answers: Streaming<v1::ConsoleResponse>,
    send: impl Fn(Action),
) -> anyhow::Result<()> {
    let (mut interrupted, mut terminated) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut quit = signal(SignalKind::quit())?;
    loop {
        let typed = tokio::select! {
            typed = terminal.typed() => typed?,
            _ = interrupted.recv() => if terminal.is_real() { Typed::Interrupt } else { relupd_core::bail!("interrupted") },
            _ = terminated.recv() => Typed::End,
            _ = quit.recv() => Typed::End,
            response = answers.message() => {
                let Some(response) = response.map_err(ServerError::from)? else { return Ok(()) };
                show(&mut terminal, response)?;
                continue;
            }
        };
        match typed {
            Typed::Line(line) if line.len() > LONGEST_INPUT => {
                terminal.print("input exceeds 2 MB and was not sent\n".to_owned())?;
                send(Action::Interrupt(true));
            }
            Typed::Line(line) => {
                terminal.new_width().into_iter().map(Action::Columns).for_each(&send);
                send(Action::Input(line + "\n"));
            }
            Typed::Tab(line) => send(Action::Complete(line)),
            Typed::Interrupt => send(Action::Interrupt(true)),
            Typed::End => return Ok(()),
        }
    }
}

fn show(terminal: &mut Terminal, response: v1::ConsoleResponse) -> anyhow::Result<()> {
    terminal.print(with_colours(&response.text))?;
    if let Some(completion) = response.completion {
        terminal.complete(completion);
    }
    if let Some(prompt) = response.prompt {
        terminal.read(with_colours(&prompt))?;
    }
    Ok(())
}
