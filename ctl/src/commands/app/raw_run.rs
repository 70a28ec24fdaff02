//! `relupctl app run --raw`.

use crate::connection::{Session, answer};
use crate::error::Context as _;
use crate::error::exit::{Exit, ServerError};
use crate::output::human;
use relupd_core::{bail, message};
use relupd_proto::api::v1;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::thread;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

const CHUNK: usize = 64 << 10;

/// Runs a command and relays its I/O. A request to stop would queue up behind the input, so this stops it by disconnecting.
pub(super) async fn run(first: v1::RunRawRequest, session: &Session) -> anyhow::Result<Exit> {
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut terminated = signal(SignalKind::terminate())?;
    let limit = session.timeout.unwrap_or(Duration::MAX);
    let why = tokio::select! {
        ended = relay(first, session) => return ended,
        _ = interrupted.recv() => "interrupted".to_owned(),
        _ = terminated.recv() => "terminated".to_owned(),
        () = tokio::time::sleep(limit) => format!("timed out after {}", human::span(limit)),
    };
    bail!("{why}; the host stops the command within a minute")
}

async fn relay(first: v1::RunRawRequest, session: &Session) -> anyhow::Result<Exit> {
    let (requests, sent) = mpsc::channel(8);
    requests.send(first).await?;
    let mut responses =
        answer(session.for_transfer(u64::MAX).consoles().run_raw(ReceiverStream::new(sent)).await)?;
    let format = session.format;
    thread::spawn(move || {
        if let Err(error) = send_input(&requests) {
            format.note(format!("cannot read stdin, so the command is being stopped: {error}"));
        }
    });
    loop {
        let response = responses.message().await.map_err(ServerError::from)?;
        let response = response.context("the daemon did not report the command's result")?;
        if let Some(code) = response.exit_code {
            return Ok(Exit::Command(u8::try_from(code).unwrap_or(u8::MAX)));
        }
        // The runtime would wait for one of its own threads at exit, and a reader can block this one forever.
        let (done, written) = oneshot::channel();
        thread::spawn(move || done.send(write_output(&response)));
        // An error of the kind `BrokenPipe` would make relupctl exit with 0.
        written
            .await?
            .map_err(|error| message!("cannot print the output, so the command is being stopped: {error}"))?;
    }
}

fn send_input(requests: &mpsc::Sender<v1::RunRawRequest>) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK];
    loop {
        let length = match io::stdin().read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            read => read?,
        };
        let end_of_input = length == 0;
        let request =
            v1::RunRawRequest { stdin: buffer[..length].to_vec(), end_of_input, ..Default::default() };
        if requests.blocking_send(request).is_err() || end_of_input {
            return Ok(());
        }
    }
}

fn write_output(response: &v1::RunRawResponse) -> io::Result<()> {
    io::stdout().write_all(&response.stdout)?;
    io::stdout().flush()?;
    io::stderr().write_all(&response.stderr)
}
