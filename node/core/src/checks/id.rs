//! The list of preflight checks. The state and the API identify a check by its number, and users by its name.
//!
//! The checks of an Erlang release are decided in `node/otp/src/preflight`, and all others in
//! `node/host/src/driver/checks.rs`, which cannot depend on the Erlang driver.

use CheckPolicy::{Refuse, Warn};
use serde::{Deserialize, Serialize};

/// What to do when a preflight check fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckPolicy {
    /// Only show a warning.
    Warn,
    /// Upgrade the node by restart or refuse the rollout, depending on the check.
    Refuse,
}

macro_rules! checks {
    ($($id:ident: $number:literal, $name:literal, $policy:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum CheckId { $($id),* }

        impl CheckId {
            pub const ALL: &[Self] = &[$(Self::$id),*];

            #[must_use]
            pub const fn number(self) -> &'static str {
                match self { $(Self::$id => $number),* }
            }

            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$id => $name),* }
            }

            /// What a failure does by default. `None` if `[upgrade.checks]` cannot relax the check, because an upgrade
            /// that fails it cannot succeed.
            #[must_use]
            pub const fn default_policy(self) -> Option<CheckPolicy> {
                match self { $(Self::$id => $policy),* }
            }
        }
    };
}

checks! {
    ReleasePresent: "P1", "release-present", None;
    ReleaseIntact: "P1b", "release-intact", Some(Refuse);
    SameErts: "P2", "same-erts", None;
    Relup: "P3", "relup", None;
    RelupDown: "P3b", "relup-down", Some(Refuse);
    RelupModules: "P4", "relup-modules", Some(Refuse);
    LibraryVersions: "P4b", "library-versions", None;
    RelupChildren: "P4c", "relup-children", Some(Refuse);
    // `restart_application` in an appup is deliberate.
    ApplicationRestarts: "P4d", "application-restarts", Some(Warn);
    Configuration: "P5", "configuration", None;
    CurrentVersion: "P6", "current-version", None;
    NativeLibraries: "P7", "native-libraries", Some(Refuse);
    NativeModules: "P7b", "native-modules", Some(Refuse);
    Permissions: "P8", "permissions", Some(Refuse);
    ReleaseHandler: "P9", "release-handler", None;
    RelupAccepted: "P10", "relup-accepted", None;
    SuspendableProcesses: "P11", "suspendable-processes", Some(Refuse);
    OldCode: "P12", "old-code", Some(Refuse);
    CleanState: "P13", "clean-state", None;
    Boot: "P14", "boot", Some(Refuse);
    Hardening: "P15", "hardening", Some(Refuse);
    // Distribution that this check finds open was already open.
    Exposure: "P16", "exposure", Some(Warn);
    NodeName: "P17", "node-name", Some(Refuse);
    Memory: "P18", "memory", Some(Refuse);
    SecondSlot: "P19", "second-slot", None;
    DataFiles: "P20", "data-files", Some(Refuse);
    Certificate: "P21", "certificate", None;
    HostVariables: "P22", "host-variables", None;
    AdoptedVariables: "P23", "adopted-variables", None;
    DerivedRelup: "P24", "derived-relup", None;
    HostSetup: "P25", "host-setup", None;
    Proxy: "P26", "proxy", None;
    Packages: "P27", "packages", Some(Refuse);
}

impl CheckId {
    /// The check with this number, such as `P7`.
    #[must_use]
    pub fn with_number(number: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|id| id.number() == number)
    }

    /// The check with this name, such as `native-libraries`.
    #[must_use]
    pub fn with_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|id| id.name() == name)
    }
}
