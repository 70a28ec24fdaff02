//! Inspects the app's files and process, determines their condition, and gathers the facts for the preflight checks.

use super::RestartDriver;
use super::layout::{PointerFile, RestartLayout, debris, read_pointer};
use crate::driver::backend::{PlannedTransition, Preflight, ReleaseStore as _};
use crate::driver::checks::{ProgramFile, program_placed, program_planned, program_transition};
use crate::driver::pointer::LEFTOVER_TRIAL;
use crate::driver::removal::marker;
use crate::files::{AtPath, PathError, blocking};
use crate::service::foreign;
use async_trait::async_trait;
use relupd_core::driver::{Check, Condition, DriverError, Observation, PlannedCheck, Running, Transition};
use relupd_core::ids::{BootNonce, ReleaseVersion};
use relupd_core::message;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq)]
struct Disk {
    permanent: PointerFile,
    trial: PointerFile,
    /// The directories of incomplete versions.
    debris: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AppProcess {
    None,
    /// It is running, but its version is unknown.
    UnknownVersion {
        reason: String,
    },
    Runs {
        version: ReleaseVersion,
        boot_nonce: BootNonce,
    },
    /// It is running, but relupd did not start it.
    Foreign {
        reason: String,
    },
}

impl RestartDriver {
    pub(super) async fn observation(&self) -> Result<Observation, DriverError> {
        let layout = self.layout.clone();
        let disk = blocking("read the release root", move || read(&layout)).await?;
        let mut process = self.process().await?;
        if disk.permanent == PointerFile::Absent && process == AppProcess::None {
            let root = self.layout.root().to_owned();
            let find = move || foreign::find_program(&root, None).at(Path::new("/proc"));
            if let Some(found) = blocking("look for the app's process", find).await? {
                let reason =
                    message!("{}", found.reason(self.layout.root()); hint: "stop it, then deploy a release");
                process = AppProcess::Foreign { reason: reason.line() };
            }
        }
        Ok(classify(disk, process))
    }
}

#[async_trait]
impl Preflight for RestartDriver {
    async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        let mut checks = Vec::new();
        // The version to roll back to must be complete before the upgrade starts.
        for version in transition.old_version().into_iter().chain([&transition.to.version]) {
            let (layout, program) = (self.layout.clone(), self.settings.command.clone());
            let owned = version.clone();
            let found = blocking("preflight", move || find_program_file(&layout, &owned, &program)).await?;
            checks.push(program_placed(version, &found));
        }
        checks.extend(program_transition(&self.observation().await?, transition));
        Ok(checks)
    }

    async fn dry_run(&self, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>, DriverError> {
        let PlannedTransition { transition, manifest, .. } = planned;
        let is_here = self.is_placed(&transition.to.version, manifest).await?;
        let dry_run = |check| program_planned(check, &transition.to.version, is_here);
        Ok(self.preflight(transition).await?.into_iter().map(dry_run).collect())
    }
}

fn read(layout: &RestartLayout) -> Result<Disk, PathError> {
    let pointer = |path: PathBuf| read_pointer(&path).at(&path);
    Ok(Disk {
        permanent: pointer(layout.permanent())?,
        trial: pointer(layout.trial())?,
        debris: debris(layout)?,
    })
}

/// Compares the pointers with the process.
fn classify(disk: Disk, process: AppProcess) -> Observation {
    let permanent = disk.permanent.target().cloned();
    let (running, condition) = match process {
        AppProcess::None if permanent.is_some() => (Running::Down, Condition::Stopped),
        AppProcess::None => (Running::Down, Condition::Absent),
        AppProcess::Foreign { reason } => (Running::Unknown { reason }, Condition::Absent),
        AppProcess::UnknownVersion { reason } => {
            (Running::Unknown { reason: reason.clone() }, Condition::Unknown { reason })
        }
        AppProcess::Runs { version, boot_nonce } => {
            let condition = match (permanent.as_ref() == Some(&version), &disk.trial) {
                (true, PointerFile::Absent) => Condition::Clean,
                (true, PointerFile::Points(_) | PointerFile::Torn { .. }) => {
                    Condition::TornPointers { detail: LEFTOVER_TRIAL.to_owned() }
                }
                (false, _) => Condition::Trial,
            };
            (Running::Up { version: version.into(), boot_nonce }, condition)
        }
    };
    let condition = match (disk.permanent, condition) {
        (PointerFile::Torn { reason }, _) => Condition::TornPointers { detail: reason },
        (_, Condition::Clean | Condition::Stopped | Condition::Absent) if !disk.debris.is_empty() => {
            Condition::Debris { detail: disk.debris.join(", ") }
        }
        (_, condition) => condition,
    };
    Observation { permanent: permanent.map(Into::into), running, condition, old_instance: None }
}

fn find_program_file(
    layout: &RestartLayout,
    version: &ReleaseVersion,
    program: &Path,
) -> Result<ProgramFile, PathError> {
    if marker(&layout.version(version))?.is_none() {
        return Ok(ProgramFile::NotPlaced);
    }
    let path = layout.version(version).join(program);
    match std::fs::metadata(&path) {
        Ok(file) if file.is_file() && file.permissions().mode() & 0o111 != 0 => Ok(ProgramFile::Executable),
        Ok(_) => Ok(ProgramFile::NotExecutable(path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ProgramFile::Missing(path)),
        Err(error) => Err(error).at(&path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_sys::durable;

    #[test]
    fn a_torn_pointer_differs_from_an_absent_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("permanent");
        assert_eq!(read_pointer(&path).unwrap(), PointerFile::Absent);
        for torn in ["", "\n", "../../etc", "1.0 2.0"] {
            durable::replace(&path, torn.as_bytes(), 0o644).unwrap();
            assert!(matches!(read_pointer(&path).unwrap(), PointerFile::Torn { .. }), "{torn:?}");
        }
        durable::replace(&path, b"0.4.0\n", 0o644).unwrap();
        assert_eq!(read_pointer(&path).unwrap(), PointerFile::Points("0.4.0".parse().unwrap()));
    }

    fn vsn(text: &str) -> ReleaseVersion {
        text.parse().unwrap()
    }

    fn disk(permanent: PointerFile) -> Disk {
        Disk { permanent, trial: PointerFile::Absent, debris: Vec::new() }
    }

    fn runs(version: &str) -> AppProcess {
        AppProcess::Runs { version: vsn(version), boot_nonce: BootNonce("1:2".to_owned()) }
    }

    #[test]
    fn a_running_version_that_is_not_permanent_is_a_trial() {
        let points = PointerFile::Points(vsn("0.1.0"));
        let condition = |process| classify(disk(points.clone()), process).condition;
        assert_eq!(condition(runs("0.1.0")), Condition::Clean);
        assert_eq!(condition(runs("0.2.0")), Condition::Trial);
        assert_eq!(condition(AppProcess::None), Condition::Stopped);
        let first = classify(disk(PointerFile::Absent), runs("0.1.0"));
        assert_eq!((first.permanent, first.condition), (None, Condition::Trial));
        assert_eq!(classify(disk(PointerFile::Absent), AppProcess::None).condition, Condition::Absent);
    }

    #[test]
    fn a_trial_file_for_the_permanent_version_is_torn() {
        for trial in [PointerFile::Points(vsn("0.1.0")), PointerFile::Torn { reason: "empty".to_owned() }] {
            let disk = Disk { trial, ..disk(PointerFile::Points(vsn("0.1.0"))) };
            let observed = classify(disk, runs("0.1.0"));
            assert!(matches!(observed.condition, Condition::TornPointers { .. }), "{observed:?}");
        }
    }

    #[test]
    fn a_process_of_no_known_version_is_neither_up_nor_down() {
        let nameless = AppProcess::UnknownVersion { reason: "unknown version".to_owned() };
        let observed = classify(disk(PointerFile::Points(vsn("0.1.0"))), nameless);
        assert!(matches!(observed.running, Running::Unknown { .. }), "{observed:?}");
        assert!(matches!(observed.condition, Condition::Unknown { .. }), "{observed:?}");
    }

    #[test]
    fn a_torn_pointer_takes_precedence_over_the_running_version() {
        let torn = PointerFile::Torn { reason: "it is empty".to_owned() };
        let observed = classify(disk(torn), runs("0.1.0"));
        assert!(matches!(observed.condition, Condition::TornPointers { .. }), "{observed:?}");
        assert_eq!(observed.version(), Some(&vsn("0.1.0")));
    }
}
