//! Reads a secret from the terminal without showing it.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::{LocalModes, OptionalActions, QueueSelector, Termios, tcflush, tcgetattr, tcsetattr};
use std::io;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

/// The longest line that a terminal delivers.
const LONGEST_LINE: usize = 4095;

/// The rest of a paste arrives within this time.
const REST_OF_PASTE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// `None` if more than one line was pasted. Stdin must be a terminal.
pub(crate) async fn hidden_line(prompt: &str) -> anyhow::Result<Option<String>> {
    let stdin = io::stdin();
    let usual = tcgetattr(&stdin)?;
    let mut silent = usual.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    let mut interrupts = signal(SignalKind::interrupt())?;
    let restore = Restore(usual);
    tcsetattr(&stdin, OptionalActions::Now, &silent)?;
    eprint!("{prompt}");
    // Use a plain thread: the runtime would wait for a blocking task before exiting.
    let (typed, line) = oneshot::channel();
    std::thread::spawn(|| typed.send(io::stdin().lines().next().transpose()));
    let read = tokio::select! {
        line = line => line?,
        _ = interrupts.recv() => Err(io::ErrorKind::Interrupted.into()),
    };
    let has_more =
        poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&REST_OF_PASTE)).unwrap_or_default() > 0;
    if has_more {
        // Otherwise the shell would run the remaining input.
        tcflush(&stdin, QueueSelector::IFlush)?;
    }
    drop(restore);
    eprintln!();
    let line = read?.unwrap_or_default();
    Ok((!has_more && line.len() + 1 < LONGEST_LINE).then(|| line.trim_end_matches(['\r', '\n']).to_owned()))
}

/// Turns the echo back on, even if the caller stops waiting.
struct Restore(Termios);

impl Drop for Restore {
    fn drop(&mut self) {
        let _or_hung_up = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
