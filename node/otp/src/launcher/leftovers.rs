//! Kills the processes that remain in an app's unit after the app has stopped.

use relupd_host::service::process::{self, Process, Stat};
use rustix::process::Signal;
use std::io;
use std::os::unix::process::parent_id;
use std::thread;
use std::time::Duration;

/// A killed process exits immediately, unless it is blocked on a broken disk.
const ATTEMPTS: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// `relupd end-leftovers`, the unit's `ExecStopPost=`: kills the app's remaining processes in this control group.
/// systemd would kill every process in the unit, including epmd, and another app's VM that was booting at that moment
/// would then fail to register and exit.
pub fn end_leftovers() -> io::Result<()> {
    let me = std::process::id();
    let unit = own_unit()?;
    for _ in 0..ATTEMPTS {
        let is_left = |stat: &Stat| {
            stat.is_alive()
                && stat.pid != me
                && process::control_group(stat.pid).is_ok_and(|group| group == unit)
                && !process::is_epmd(stat.pid)
        };
        let left: Vec<Stat> = process::all()?.into_iter().filter(is_left).collect();
        if left.is_empty() {
            return Ok(());
        }
        for stat in left {
            if let Some(process) = Process::open(stat.identity())? {
                process.signal(Signal::KILL)?;
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(io::Error::other("a process started by the app is still running after SIGKILL"))
}

/// The control group of the stopping unit. systemd, which started this process, is outside that group. A shell would be
/// inside it, along with the operator's whole session.
fn own_unit() -> io::Result<Option<Vec<u8>>> {
    let unit = process::control_group(std::process::id())?;
    if process::control_group(parent_id())? == unit {
        return Err(io::Error::other("only systemd may run this command, which kills a unit's processes"));
    }
    Ok(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_not_started_by_systemd_has_no_unit() {
        assert!(own_unit().is_err());
    }
}
