//! The interface between agents and drivers: observations, requests and results. The daemon implements it.

mod checks;
mod error;
pub(crate) mod revision;
mod unmanaged;

pub use checks::{Check, CheckResult, CheckStatus, PlannedCheck};
pub use error::{DriverError, ServiceError};
pub use unmanaged::UnmanagedProcess;

use crate::ids::{BootNonce, ReleaseVersion};
use crate::slots::OldInstance;
use crate::spec::HotOptions;
pub use revision::Revision;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// How a node gets from one version to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// By relup, in the running VM.
    Hot,
    /// Stop, switch the version, start.
    Restart,
    /// First installation.
    First,
    /// Start a new instance, check its health, switch traffic to it, stop the old one.
    Overlap,
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hot => "hot",
            Self::Restart => "restart",
            Self::First => "first",
            Self::Overlap => "overlap",
        })
    }
}

/// The state of an app as the agent observed it on its host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The revision that a reboot starts; `None` if nothing is installed.
    pub permanent: Option<Revision>,
    pub running: Running,
    pub condition: Condition,
    /// The instance in the other slot, if any. The other fields describe the current slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "beside")]
    pub old_instance: Option<Box<OldInstance>>,
}

impl Observation {
    /// The running revision, if known.
    #[must_use]
    pub const fn revision(&self) -> Option<&Revision> {
        match &self.running {
            Running::Up { version, .. } => Some(version),
            Running::Down | Running::Unknown { .. } => None,
        }
    }

    #[must_use]
    pub fn version(&self) -> Option<&ReleaseVersion> {
        self.revision().map(|revision| &revision.version)
    }

    #[must_use]
    pub fn permanent_version(&self) -> Option<&ReleaseVersion> {
        self.permanent.as_ref().map(|revision| &revision.version)
    }

    /// A description of the running process, if the app was started outside relupd.
    #[must_use]
    pub fn without_relupd(&self) -> Option<&str> {
        match (&self.running, &self.condition) {
            (
                Running::Unknown { reason },
                Condition::Absent | Condition::Stopped | Condition::Debris { .. },
            ) => Some(reason),
            _ => None,
        }
    }

    /// The id of a process that was started outside relupd, and that only an operator can stop.
    #[must_use]
    pub fn process_to_stop(&self) -> Option<u32> {
        self.without_relupd().and_then(UnmanagedProcess::pid_to_stop)
    }

    /// Whether exactly one version runs, permanent or on trial.
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        match self.condition {
            Condition::Trial | Condition::Clean | Condition::Debris { .. } => true,
            Condition::Absent
            | Condition::Stopped
            | Condition::HalfEnvironment { .. }
            | Condition::TornPointers { .. }
            | Condition::HandlerLies { .. }
            | Condition::MixedCode { .. }
            | Condition::Unknown { .. } => false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Running {
    /// No process.
    Down,
    /// The app responds.
    Up { version: Revision, boot_nonce: BootNonce },
    /// A process exists but does not respond, so it is neither up nor down.
    Unknown { reason: String },
}

/// Result of comparing all sources: pointers on disk, RELEASES, the release handler, module digests and the
/// application environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The app is not on this host.
    Absent,
    /// All sources agree on one version, which is running and permanent.
    Clean,
    /// The running version is not the permanent one, and all sources agree on that.
    Trial,
    /// Not running; the pointers agree.
    Stopped,
    /// Code of the old version with the environment of the new one. Remedy: restart.
    HalfEnvironment {
        detail: String,
    },
    /// The pointers on disk disagree. Remedy: write the committed version.
    TornPointers {
        detail: String,
    },
    /// The release handler reports a version that matches neither the disk nor the loaded code.
    HandlerLies {
        detail: String,
    },
    /// The loaded modules belong to several versions, or to none. Remedy: restart.
    MixedCode {
        detail: String,
    },
    /// Directories that belong to no registered release. Harmless.
    Debris {
        detail: String,
    },
    Unknown {
        reason: String,
    },
}

impl Condition {
    /// Whether a repair is needed. True for an unknown condition, false for debris.
    #[must_use]
    pub const fn is_torn(&self) -> bool {
        self.is_contradictory() || matches!(self, Self::Unknown { .. })
    }

    /// Whether the sources contradict each other.
    #[must_use]
    pub const fn is_contradictory(&self) -> bool {
        match self {
            Self::HalfEnvironment { .. }
            | Self::TornPointers { .. }
            | Self::HandlerLies { .. }
            | Self::MixedCode { .. } => true,
            Self::Absent
            | Self::Clean
            | Self::Trial
            | Self::Stopped
            | Self::Debris { .. }
            | Self::Unknown { .. } => false,
        }
    }
}

/// A step that the driver should take.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// `None` for a first installation.
    pub from: Option<Revision>,
    pub to: Revision,
    pub method: Method,
    /// Idempotency key: repeating an operation attaches to its first run.
    pub operation: String,
    #[serde(skip)]
    pub hot: HotOptions,
}

impl Transition {
    #[must_use]
    pub fn old_version(&self) -> Option<&ReleaseVersion> {
        self.from.as_ref().map(|from| &from.version)
    }

    #[must_use]
    pub fn changes_version(&self) -> bool {
        self.old_version() != Some(&self.to.version)
    }

    #[must_use]
    pub fn changes_settings(&self) -> bool {
        self.from.as_ref().is_some_and(|from| from.settings != self.to.settings)
    }

    /// Whether it is hot and keeps the release, so that the VM is not touched at all.
    #[must_use]
    pub fn keeps_vm_as_is(&self) -> bool {
        self.method == Method::Hot && !self.changes_version()
    }

    /// The version that a relup upgrades from, if one is run.
    #[must_use]
    pub fn hot_from(&self) -> Option<&ReleaseVersion> {
        if self.method == Method::Hot && self.changes_version() { self.old_version() } else { None }
    }
}

/// How one node rolls back. The least disruptive strategy is tried first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RollbackStrategy {
    /// Downgrade the running VM by relup, then make `from` permanent if necessary.
    RelupDown,
    /// Make `from` permanent, then restart the app.
    Restart,
    /// For a first installation: stop the app and delete its files.
    Unplace,
    /// Switch to the instance that still runs `from`, or start one in the other slot.
    Overlap,
    /// After a failed restart: the new instance already runs what `from` would start, so it stays.
    KeepInstance,
}

impl RollbackStrategy {
    /// The number of attempts before the strategy fails. A non-disruptive strategy gets one, because it has a fallback.
    /// After the last strategy only an operator can help, and a VM that crashed once may stay up the next time.
    #[must_use]
    pub const fn tries(self) -> usize {
        match self {
            Self::RelupDown | Self::Overlap | Self::KeepInstance => 1,
            Self::Restart | Self::Unplace => 3,
        }
    }
}

impl fmt::Display for RollbackStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RelupDown => "relup down",
            Self::Restart => "restart",
            Self::Unplace => "unplace",
            Self::KeepInstance => "keeping the instance",
            Self::Overlap => "overlap",
        })
    }
}

/// The impact of a hot upgrade on the VM's processes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measured {
    /// Duration of the release handler call.
    pub took: Duration,
    /// The number of suspended processes.
    pub suspended: u32,
    /// The longest suspension of one process.
    pub longest_suspend: Duration,
    /// The number of `code_change` calls.
    pub code_changes: u32,
    /// Total time spent in `code_change`.
    pub code_change_time: Duration,
    pub longest_code_change: Duration,
    /// The longest message queue seen on a suspended process.
    pub longest_queue: u32,
}

/// How to treat processes that run old code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purge {
    /// Leave them alone.
    Soft,
    /// Kill them.
    Brutal,
}

/// Result of draining old code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Drained {
    /// No process of this VM boot runs old code.
    Clear(BootNonce),
    /// These processes still run old code after a short wait.
    Lingering(Vec<String>),
}

/// Whether the app's VM is running. Pushed on every change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// For example, right after the daemon starts.
    Unknown,
    Up {
        boot_nonce: BootNonce,
    },
    Down,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SettingsId;
    use crate::samples::{boot, version};

    fn seen(running: Running, condition: Condition) -> Observation {
        Observation { permanent: Some(version("0.1.0").into()), running, condition, old_instance: None }
    }

    #[test]
    fn a_revision_without_settings_is_stored_as_its_version() {
        let stored =
            |settings| String::from(Revision { version: version("0.2.0+a"), settings: SettingsId(settings) });
        assert_eq!((stored(0).as_str(), stored(12).as_str()), ("0.2.0+a", "0.2.0+a@s12"));
        for settings in [0, 12] {
            let read = Revision::try_from(stored(settings)).map(|revision| revision.settings);
            assert_eq!(read, Ok(SettingsId(settings)));
        }
        for text in ["", "@s1", "0.2.0@", "0.2.0@12", "0.2.0@s", "0.2.0@s1@s2"] {
            assert!(Revision::try_from(text.to_owned()).is_err(), "{text}");
        }
    }

    #[test]
    fn the_running_version_is_known_only_while_the_app_is_up() {
        let up = Running::Up { version: version("0.2.0").into(), boot_nonce: boot("a") };
        let unresponsive = Running::Unknown { reason: "no answer".to_owned() };
        assert_eq!(seen(up, Condition::Trial).revision(), Some(&version("0.2.0").into()));
        assert_eq!(seen(Running::Down, Condition::Stopped).revision(), None);
        assert_eq!(seen(unresponsive, Condition::Clean).revision(), None);
    }

    #[test]
    fn an_app_is_whole_unless_damaged_and_debris_is_not_damage() {
        let detail = || "lib/shop".to_owned();
        for (condition, whole) in [
            (Condition::Clean, true),
            (Condition::Trial, true),
            (Condition::Debris { detail: detail() }, true),
            (Condition::Absent, false),
            (Condition::Stopped, false),
            (Condition::HalfEnvironment { detail: detail() }, false),
            (Condition::TornPointers { detail: detail() }, false),
            (Condition::HandlerLies { detail: detail() }, false),
            (Condition::MixedCode { detail: detail() }, false),
            (Condition::Unknown { reason: detail() }, false),
        ] {
            assert_eq!(seen(Running::Down, condition.clone()).is_consistent(), whole, "{condition:?}");
        }
    }
}
