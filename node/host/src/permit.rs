//! Stores the [`Permit`] of an app with `instances = 1`, where its launcher and its guard can read it.
//!
//! A marker in the release root says that the app needs a permit. The permit itself is in the run directory and names
//! the boot, so a host that has rebooted has none.

use crate::files::{AtPath as _, PathError, exists, read_optional};
use relupd_core::ids::AppName;
use relupd_core::lease::Permit;
use relupd_sys::durable;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Clone, Debug)]
pub struct PermitFiles {
    marker: PathBuf,
    record: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Record {
    boot: String,
    permit: Permit,
}

impl PermitFiles {
    #[must_use]
    pub fn new(root: &Path, run_directory: &Path, app: &AppName) -> Self {
        Self {
            marker: root.join(format!(".needs-lease-{app}")),
            record: run_directory.join(format!("{app}.lease")),
        }
    }

    /// Whether the release root exists. Until it does, nothing can start, and no permit can be written.
    #[must_use]
    pub fn has_root(&self) -> bool {
        self.marker.parent().is_some_and(Path::is_dir)
    }

    pub fn read(&self) -> Result<Permit, PathError> {
        if !exists(&self.marker)? {
            return Ok(Permit::Unneeded);
        }
        let text = read_optional(&self.record).at(&self.record)?.unwrap_or_default();
        Ok(match serde_json::from_slice::<Record>(&text) {
            Ok(record) if record.boot == boot()? => record.permit,
            Ok(_) | Err(_) => Permit::Missing,
        })
    }

    /// Writes the record before the marker, and never removes it, so that a reader sees the old or the new permit.
    pub fn write(&self, permit: Permit) -> Result<(), PathError> {
        if permit == Permit::Unneeded {
            return durable::remove(&self.marker).at(&self.marker);
        }
        let record = serde_json::to_vec(&Record { boot: boot()?, permit }).map_err(io::Error::from);
        record.and_then(|record| durable::replace(&self.record, &record, 0o644)).at(&self.record)?;
        // A new marker would lack the guard's lock.
        if exists(&self.marker)? {
            Ok(())
        } else {
            durable::replace(&self.marker, b"", 0o644).at(&self.marker)
        }
    }

    /// Shows that a guard is running, for as long as the returned file is open.
    pub fn hold(&self) -> Result<File, PathError> {
        let marker = File::open(&self.marker).at(&self.marker)?;
        marker.lock_shared().at(&self.marker)?;
        Ok(marker)
    }

    pub fn is_held(&self) -> Result<bool, PathError> {
        let Some(marker) = durable::if_found(File::open(&self.marker)).at(&self.marker)? else {
            return Ok(false);
        };
        match marker.try_lock() {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(source)) => Err(source).at(&self.marker),
        }
    }
}

fn boot() -> Result<String, PathError> {
    fs::read_to_string(BOOT_ID).at(Path::new(BOOT_ID))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn files(directory: &Path) -> PermitFiles {
        PermitFiles::new(directory, directory, &"worker".parse().unwrap())
    }

    #[test]
    fn each_permit_is_read_as_it_was_written() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        assert_eq!(files.read().unwrap(), Permit::Unneeded);
        for permit in
            [Permit::Until(Duration::from_secs(7)), Permit::Forced, Permit::Missing, Permit::Unneeded]
        {
            files.write(permit).unwrap();
            assert_eq!(files.read().unwrap(), permit);
        }
    }

    #[test]
    fn no_permit_outlasts_a_reboot_or_a_damaged_record() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        files.write(Permit::Forced).unwrap();
        for record in [r#"{"boot":"another","permit":"forced"}"#, "", "{"] {
            fs::write(&files.record, record).unwrap();
            assert_eq!(files.read().unwrap(), Permit::Missing);
        }
    }

    #[test]
    fn a_renewal_keeps_the_lock_of_the_guard() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        files.write(Permit::Missing).unwrap();
        assert!(!files.is_held().unwrap());
        let _guard = files.hold().unwrap();
        files.write(Permit::Until(Duration::from_secs(7))).unwrap();
        assert!(files.is_held().unwrap());
    }
}
