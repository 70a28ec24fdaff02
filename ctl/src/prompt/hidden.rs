//! Reads a secret from the terminal without showing it.
//!
//! The terminal's own line editing is turned off, because it holds only 1,024 bytes on macOS and 4,095 on Linux. After a
//! longer paste, macOS would ignore Enter.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
use std::io;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

/// The rest of a paste arrives within this time.
const REST_OF_PASTE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// `_POSIX_VDISABLE`.
const NO_KEY: u8 = if cfg!(target_os = "linux") { 0 } else { 0xff };

const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const CTRL_U: u8 = 0x15;
const CTRL_W: u8 = 0x17;
const CTRL_Z: u8 = 0x1a;
const DELETE: u8 = 0x7f;

/// Prompts for one line. Returns `None` if more than one was pasted. Stdin must be a terminal.
pub(crate) async fn hidden_line(prompt: &str) -> anyhow::Result<Option<String>> {
    let stdin = io::stdin();
    let usual = tcgetattr(&stdin)?;
    let mut silent = usual.clone();
    silent.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON);
    silent.special_codes[SpecialCodeIndex::VMIN] = 1;
    silent.special_codes[SpecialCodeIndex::VTIME] = 0;
    // After Ctrl-Z, the shell would turn the echo back on.
    silent.special_codes[SpecialCodeIndex::VSUSP] = NO_KEY;
    let mut interrupts = signal(SignalKind::interrupt())?;
    let restore = Restore(usual);
    tcsetattr(&stdin, OptionalActions::Now, &silent)?;
    eprint!("{prompt}");
    // Use a plain thread: the runtime would wait for a blocking task before exiting.
    let (typed, line) = oneshot::channel();
    std::thread::spawn(|| typed.send(read_line()));
    let read = tokio::select! {
        line = line => line?,
        _ = interrupts.recv() => Err(io::ErrorKind::Interrupted.into()),
    };
    drop(restore);
    eprintln!();
    Ok(read?.map(String::from_utf8).transpose()?)
}

fn read_line() -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    while let Some(key) = read_byte()?
        && !matches!((key, line.as_slice()), (b'\n' | b'\r', _) | (CTRL_D, []))
    {
        edit(&mut line, key);
    }
    // The shell would run whatever is left of a paste.
    let mut has_more = false;
    while has_input()?
        && let Some(byte) = read_byte()?
    {
        has_more |= !byte.is_ascii_whitespace();
    }
    Ok((!has_more).then_some(line))
}

fn has_input() -> io::Result<bool> {
    let stdin = io::stdin();
    let mut polled = [PollFd::new(&stdin, PollFlags::IN)];
    rustix::io::retry_on_intr(|| poll(&mut polled, Some(&REST_OF_PASTE)))?;
    Ok(polled[0].revents().contains(PollFlags::IN))
}

/// Reads past stdin's buffer, which would hide the rest of a paste from `poll`.
fn read_byte() -> io::Result<Option<u8>> {
    let mut byte = [0];
    let count = rustix::io::retry_on_intr(|| rustix::io::read(io::stdin(), &mut byte))?;
    Ok((count > 0).then_some(byte[0]))
}

/// Applies a key to the line, as the terminal would have.
fn edit(line: &mut Vec<u8>, key: u8) {
    match key {
        BACKSPACE | DELETE => {
            let is_start_of_character = |byte: &u8| byte & 0xc0 != 0x80;
            line.truncate(line.iter().rposition(is_start_of_character).unwrap_or(0));
        }
        CTRL_W => {
            let space = line.trim_ascii_end().iter().rposition(u8::is_ascii_whitespace);
            line.truncate(space.map_or(0, |at| at + 1));
        }
        CTRL_U => line.clear(),
        CTRL_D | CTRL_Z => {}
        _ => line.push(key),
    }
}

/// Restores the terminal's settings, even if the caller stops waiting.
struct Restore(Termios);

impl Drop for Restore {
    fn drop(&mut self) {
        let _or_hung_up = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_a_word_or_the_line_can_be_erased() {
        for (keys, expected) in
            [("zoë\x7fe", "zoe"), ("\x08a", "a"), ("one two \x17three", "one three"), ("one two\x15x", "x")]
        {
            let mut line = Vec::new();
            keys.bytes().for_each(|key| edit(&mut line, key));
            assert_eq!(line, expected.as_bytes());
        }
    }
}
