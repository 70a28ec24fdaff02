//! Why a step failed on a node.

use super::finding::Finding;
use crate::driver::{Condition, Observation, Revision};
use crate::format::FactOrText;
use crate::ids::BootNonce;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    Install {
        reason: FactOrText<Cause>,
    },
    /// The VM is not fully running `to`.
    Verify {
        reason: FactOrText<Cause>,
    },
    /// A health check failed `unhealthy_after` times in a row.
    Health {
        check: String,
        reason: String,
    },
    /// The VM crashed, or is a different boot from the one whose health was checked.
    VmDied {
        detail: FactOrText<Cause>,
    },
    /// Old code could not be drained, or the release not made permanent.
    Commit {
        reason: FactOrText<Cause>,
    },
    /// A gate that is set to fail found this.
    Gate {
        finding: Box<Finding>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A message quoted from the VM, the host or the driver.
    Quoted {
        words: String,
        accident: Option<Accident>,
    },
    /// The node's ledger was unreadable, so the installation may already have started.
    LedgerLost,
    /// The node does not run the version that the order starts from.
    Elsewhere {
        from: Option<Revision>,
        seen: Box<Observation>,
    },
    CutOff {
        to: Revision,
        by: Interruption,
        seen: Box<Observation>,
    },
    /// The installation finished, but another version is running. `seemed_well` means the driver reported success.
    NotRunning {
        to: Revision,
        seemed_well: bool,
        seen: Box<Observation>,
    },
    /// The new version was running, but modules or configuration of another version have been mixed in.
    Mixed {
        to: Revision,
        condition: Condition,
    },
    /// The new version was running, but has disappeared.
    TrialGone {
        to: Revision,
        seen: Box<Observation>,
    },
    /// Processes were suspended for longer than the policy allows. `longest` is `None` if it could not be measured.
    Suspended {
        longest: Option<Duration>,
        limit: Duration,
    },
    /// These processes still ran old code after the wait.
    OldCode {
        after: Duration,
        processes: Vec<String>,
    },
    /// The VM boot whose health was being checked has ended.
    #[serde(rename = "life-ended")]
    VmEnded {
        #[serde(rename = "life")]
        boot: BootNonce,
        next: Option<BootNonce>,
        rebooted: bool,
    },
    /// The VM that reported ready-to-commit is a different boot from the one that was healthy.
    #[serde(rename = "another-life")]
    AnotherVm,
    /// The app did not stay up after this many starts.
    #[serde(rename = "fell")]
    Crashed {
        to: Revision,
        starts: u32,
        accident: Option<Accident>,
    },
}

/// What interrupted an installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Interruption {
    VmDied,
    VmRestarted,
    HostRebooted,
}

/// Host problems that could affect any release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Accident {
    /// A port of the app is in use.
    PortTaken,
    /// Another Erlang node uses the app's node name.
    NameTaken,
    /// The host rebooted or an operation on it failed, e.g. due to a full disk or an unresponsive service manager.
    Host,
    /// A precondition failed, so nothing was started.
    NotBegun,
    /// The VM exited while booting, and the reason is only in the host's journal.
    #[serde(rename = "untold")]
    Unexplained,
}

const DISK_ERRORS: [&str; 5] =
    ["enospc", "no space left on device", "edquot", "disk quota exceeded", "input/output error"];

impl Accident {
    /// Recognizes error messages from the Erlang runtime.
    #[must_use]
    pub fn from_message(words: &str) -> Option<Self> {
        let has = |phrase: &str| words.contains(phrase);
        if has("seems to be in use by another Erlang node") {
            Some(Self::NameTaken)
        } else if has("eaddrinuse") || has("address already in use") || has("Address already in use") {
            Some(Self::PortTaken)
        } else if DISK_ERRORS.iter().any(|error| words.to_ascii_lowercase().contains(error)) {
            Some(Self::Host)
        } else {
            None
        }
    }
}

impl Failure {
    /// The same kind of failure with the host as its cause, so that the release is not quarantined for it.
    #[must_use]
    pub fn caused_by_host(&self, words: String) -> Self {
        let reason = FactOrText::Fact(Cause::Quoted { words, accident: Some(Accident::Host) });
        match self {
            Self::Install { .. } => Self::Install { reason },
            Self::VmDied { .. } => Self::VmDied { detail: reason },
            Self::Commit { .. } => Self::Commit { reason },
            Self::Verify { .. } | Self::Health { .. } | Self::Gate { .. } => Self::Verify { reason },
        }
    }

    /// Whether the release, rather than the host, may have caused the failure.
    #[must_use]
    pub const fn may_be_caused_by_release(&self) -> bool {
        match self {
            Self::Health { .. } => true,
            // Lingering processes run the previous release's code, and a host that cannot make this release permanent
            // would fail with any other too.
            Self::Commit { .. } => false,
            // The evidence is statistical, so an operator may try the release again.
            Self::Gate { .. } => false,
            Self::Install { reason: told }
            | Self::Verify { reason: told }
            | Self::VmDied { detail: told } => {
                match told {
                    // Recorded before the format was raised, so the cause is unknown.
                    FactOrText::Text(_) => false,
                    FactOrText::Fact(cause) => cause.may_be_caused_by_release(),
                }
            }
        }
    }
}

impl Cause {
    const fn may_be_caused_by_release(&self) -> bool {
        match self {
            Self::Quoted { accident, .. } | Self::Crashed { accident, .. } => accident.is_none(),
            Self::CutOff { by, .. } => !matches!(by, Interruption::HostRebooted),
            Self::VmEnded { rebooted, .. } => !*rebooted,
            // If the driver did not report success, the other version was installed outside this rollout.
            Self::NotRunning { seemed_well, .. } => *seemed_well,
            Self::AnotherVm => true,
            // Caused by modules loaded outside relupd, by a setting, or possibly by a reboot.
            Self::LedgerLost
            | Self::Elsewhere { .. }
            | Self::Mixed { .. }
            | Self::OldCode { .. }
            | Self::Suspended { .. }
            | Self::TrialGone { .. } => false,
        }
    }
}
