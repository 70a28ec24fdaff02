//! Secrets that are typed or pasted on a real terminal.

use crate::daemon::{Daemon, Prepared, text};
use relupd_proto::api::v1;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;

/// Runs relupctl on a new terminal, and types `keys` at `prompt`. Returns what the terminal has shown.
pub(crate) fn answer(daemon: &Daemon, line: &str, prompt: &str, keys: &str) -> String {
    let mut terminal = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap());
    grantpt(&terminal).and_then(|()| unlockpt(&terminal)).unwrap();
    let path = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
    let not_controlling = rustix::fs::OFlags::NOCTTY.bits().cast_signed();
    let device = || File::options().read(true).write(true).custom_flags(not_controlling).open(&path).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_relupctl"));
    command.args(["--socket", "relupd.sock"]).args(line.split(' ')).current_dir(daemon.directory());
    command.env_clear().env("HOME", daemon.directory()).stdin(device()).stdout(device()).stderr(device());
    let mut relupctl = command.spawn().unwrap();
    // Reading ends only once nobody has the device open.
    drop(command);

    let (mut shown, mut byte) = (Vec::new(), [0]);
    while tokio::task::block_in_place(|| terminal.read(&mut byte)).is_ok_and(|count| count > 0) {
        shown.extend(byte);
        if shown.ends_with(prompt.as_bytes()) {
            terminal.write_all(keys.as_bytes()).unwrap();
        }
    }
    relupctl.wait().unwrap();
    let modes = tcgetattr(device()).unwrap().local_modes;
    assert!(modes.contains(LocalModes::ECHO | LocalModes::ICANON), "the terminal was not restored");
    text(&shown)
}

/// Returns what the terminal has shown, and the values that the daemon has received.
fn set_secret(keys: &str) -> (String, Vec<Vec<u8>>) {
    let prepared = Prepared::default().with(v1::SetSecretResponse::default());
    let daemon = prepared.with(v1::ListSecretsResponse::default()).listen();
    let shown = answer(&daemon, "app secret set shop TOKEN", "hidden): ", keys);
    (shown, daemon.secrets())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paste_that_is_longer_than_the_line_of_any_terminal_arrives_whole_and_is_not_shown() {
    let token = "hunter2.".repeat(2_000);
    for end in ["\r", "\n", "\r\n", "x\x7f\r", "x\x04\x1a\x7f\r"] {
        let (shown, secrets) = set_secret(&format!("{token}{end}"));
        assert!(secrets == [token.as_bytes()] && !shown.contains("hunter2"), "{end:?}: {shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paste_of_several_lines_is_refused_even_if_its_last_line_is_unfinished() {
    let long = "hunter2\n".repeat(2_000);
    for keys in ["hunter2\nhunter2\n", "hunter2\nhunter2", &long] {
        let (shown, secrets) = set_secret(keys);
        assert!(
            secrets.is_empty() && shown.contains("more than one line") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}
