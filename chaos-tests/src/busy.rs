//! Saturates the machine's CPUs.

use std::io;
use std::process::Stdio;
use std::thread::available_parallelism;
use tokio::process::{Child, Command};

/// One busy loop for each core, killed on drop.
pub(crate) fn busy_loops() -> io::Result<Vec<Child>> {
    let spawn = || {
        let mut shell = Command::new("sh");
        shell.args(["-c", "while :; do :; done"]).stdin(Stdio::null()).kill_on_drop(true);
        shell.spawn()
    };
    (0..available_parallelism()?.get()).map(|_| spawn()).collect()
}
