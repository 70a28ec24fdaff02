//! `relupd apply-limits APP`, which runs as root. It changes only the units that root has set up for that app, and only
//! until the next boot.

use super::memory;
use super::request::Limits;
use crate::service::slots::second_unit;
use relupd_core::ids::AppName;
use relupd_core::spec::{HostSetup, SMALLEST_MEMORY_LIMIT};
use relupd_core::{Message, ensure, message};
use relupd_sys::durable::if_found;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Where `systemctl set-property --runtime` writes its drop-ins.
const DROP_INS: &str = "/run/systemd/system.control";

/// relupd-app@.service puts every app in it.
const SLICE: &str = "system-relupd.slice";

pub fn run(app: &AppName) -> Result<(), Message> {
    let limits =
        Limits::read(app).ok_or_else(|| message!("the daemon has not requested valid limits for {app}"))?;
    let path = format!("/etc/relupd/apps/{app}.setup");
    let record =
        if_found(fs::read_to_string(&path)).map_err(|error| message!("cannot read {path}: {error}"))?;
    let setup: HostSetup = toml::from_str(&record.unwrap_or_default()).map_err(
        |_| message!("app {app} is not set up on this host"; hint: "run `relupctl app setup {app}`"),
    )?;
    let slots = [setup.unit, second_unit(app)];
    let jobs = ["run", "command"].map(|kind| format!("relupd-{kind}@{app}.service"));
    let drop_ins = Path::new(DROP_INS);
    let mut needs_reload = false;

    if limits.memory.is_some() {
        let limit = limits
            .memory_here()
            .ok_or_else(|| message!("cannot read the host's memory from /proc/meminfo"))?;
        let used = [memory_of(&slots[0])?, memory_of(&slots[1])?];
        for (index, unit) in slots.iter().enumerate() {
            if let Some(share) = share(limit, used[index], used[1 - index]) {
                // With swap, a leak would slow down the whole host for a long time before it reached its limit.
                set(unit, &[format!("MemoryMax={share}"), "MemorySwapMax=0".to_owned()])?;
            }
        }
    } else {
        for unit in &slots {
            needs_reload |= unset(drop_ins, unit, "MemoryMax")? | unset(drop_ins, unit, "MemorySwapMax")?;
        }
    }

    // The limit must not kill an app that already uses the reserve.
    if let Some(total) =
        memory::total().filter(|total| limits.leaves_reserve && memory::available() > Some(reserve(*total)))
    {
        set(SLICE, &[format!("MemoryMax={}", total - reserve(total))])?;
    }

    let mut denied = vec!["SocketBindDeny=".to_owned()];
    denied.extend(limits.denied_ports.iter().map(|port| format!("SocketBindDeny=tcp:{port}")));
    for unit in slots.iter().chain(&jobs) {
        if limits.denied_ports.is_empty() {
            needs_reload |= unset(drop_ins, unit, "SocketBindDeny")?;
        } else {
            set(unit, &denied)?;
        }
    }
    if needs_reload {
        systemctl(&["daemon-reload"])?;
    }
    Ok(())
}

/// The memory that the apps leave to relupd, the proxy and the system, so that a leak restarts an app instead of freezing
/// the host.
fn reserve(total: u64) -> u64 {
    (total / 10).clamp(256 << 20, 2 << 30).min(total / 3)
}

/// A slot's limit, given what its own VM and that of the other slot use. `None` leaves it as it is.
///
/// With one limit for both, the kernel would kill the larger VM, which is the one that serves. So an instance that
/// starts gets only what the other one leaves.
fn share(limit: u64, own: Option<u64>, other: Option<u64>) -> Option<u64> {
    match (own, other) {
        (None, other) => Some(limit.saturating_sub(other.unwrap_or(0)).max(SMALLEST_MEMORY_LIMIT)),
        // A new limit reaches all hosts at once, so it must not kill what runs there.
        (Some(own), None) => (own < limit).then_some(limit),
        (Some(_), Some(_)) => None,
    }
}

/// `None` if the unit is not running.
fn memory_of(unit: &str) -> Result<Option<u64>, Message> {
    let pid = systemctl(&["show", "--property=MainPID", "--value", "--", unit])?;
    Ok(pid.trim().parse().ok().and_then(memory::used_by))
}

fn set(unit: &str, properties: &[String]) -> Result<(), Message> {
    let mut arguments = vec!["set-property", "--runtime", "--", unit];
    arguments.extend(properties.iter().map(String::as_str));
    systemctl(&arguments).map(drop)
}

/// Returns whether the property was set. Setting it to its default would override the operator's own drop-ins.
fn unset(drop_ins: &Path, unit: &str, property: &str) -> Result<bool, Message> {
    let path = drop_ins.join(format!("{unit}.d/50-{property}.conf"));
    // The directory is read-only here if systemd has created it during this run. Even removing a missing file fails then.
    let removed = if_found(path.symlink_metadata().and_then(|_| fs::remove_file(&path)));
    Ok(removed.map_err(|error| message!("cannot remove {}: {error}", path.display()))?.is_some())
}

fn systemctl(arguments: &[&str]) -> Result<String, Message> {
    let output = Command::new("systemctl")
        .args(arguments)
        .output()
        .map_err(|error| message!("cannot run systemctl: {error}"))?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "systemctl {} failed: {}", arguments.join(" "), printed.trim());
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    #[test]
    fn a_starting_instance_gets_what_the_serving_one_leaves() {
        assert_eq!(share(3 * GB, None, None), Some(3 * GB));
        assert_eq!(share(3 * GB, None, Some(GB)), Some(2 * GB));
        assert_eq!(share(3 * GB, Some(GB), None), Some(3 * GB));
        assert_eq!(share(3 * GB, Some(GB), Some(GB)), None);
        assert_eq!(share(GB, Some(2 * GB), None), None);
    }

    #[test]
    fn a_limit_that_cannot_be_removed_is_an_error() {
        let drop_ins = tempfile::tempdir().unwrap();
        let remove = || unset(drop_ins.path(), "shop.service", "MemoryMax");
        assert!(matches!(remove(), Ok(false)));
        let path = drop_ins.path().join("shop.service.d/50-MemoryMax.conf");
        fs::create_dir_all(&path).unwrap();
        assert!(remove().is_err());
        fs::remove_dir(&path).unwrap();
        fs::write(&path, "").unwrap();
        assert!(matches!(remove(), Ok(true)));
    }
}
