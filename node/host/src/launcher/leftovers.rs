//! What systemd runs after an app, beside the app's own unit.

use crate::service::process::{self, Process, Stat};
use rustix::process::Signal;
use std::io;
use std::os::unix::process::parent_id;
use std::thread;
use std::time::Duration;

/// A killed process ends at once, unless it waits for a broken disk.
const LOOKS: u32 = 100;
const LOOK: Duration = Duration::from_millis(20);

/// `relupd end-leftovers`: kills what an app has left running in this process's control group. The unit's
/// `ExecStopPost=` starts this command there. systemd would end every process of the unit, Erlang's port
/// mapper too. Then a VM of another app that boots in that moment could not register, and would end.
///
/// # Errors
/// If systemd has not started this as a unit's last command, if processes cannot be read, or if one of them
/// does not end.
pub fn end_leftovers() -> io::Result<()> {
    let me = std::process::id();
    let unit = own_unit()?;
    for _ in 0..LOOKS {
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
        thread::sleep(LOOK);
    }
    Err(io::Error::other("a program that the app has started does not end, although it was killed"))
}

/// The control group of the unit that is being stopped. systemd has started this process and is outside that
/// group. A shell would be in the same group, together with its operator's whole session.
fn own_unit() -> io::Result<Option<Vec<u8>>> {
    let unit = process::control_group(std::process::id())?;
    if process::control_group(parent_id())? == unit {
        return Err(io::Error::other(
            "only systemd runs this, after an app's unit: it ends whatever is left in it",
        ));
    }
    Ok(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_started_by_another_program_has_no_unit_of_its_own() {
        assert!(own_unit().is_err());
    }
}
