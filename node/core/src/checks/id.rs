//! The list of preflight checks. The state and the API identify a check by its number, and users by its name.
//!
//! The checks of an Erlang release are decided in `node/otp/src/preflight`, and all others in
//! `node/host/src/driver/checks.rs`, which cannot depend on the Erlang driver.

use crate::format::Format;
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
    ($($id:ident: $number:literal, $name:literal, $policy:expr, $format:ident;)*) => {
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

            /// `None` if `[upgrade.checks]` cannot relax the check, because an upgrade that fails it cannot succeed.
            #[must_use]
            pub const fn default_policy(self) -> Option<CheckPolicy> {
                match self { $(Self::$id => $policy),* }
            }

            /// The first format in which `[upgrade.checks]` may name the check. Before that, it can only warn.
            #[must_use]
            pub const fn format(self) -> Format {
                match self { $(Self::$id => Format::$format),* }
            }
        }
    };
}

checks! {
    ReleasePresent: "P1", "release-present", None, FIRST;
    ReleaseIntact: "P1b", "release-intact", Some(Refuse), FIRST;
    SameErts: "P2", "same-erts", None, FIRST;
    Relup: "P3", "relup", None, FIRST;
    RelupDown: "P3b", "relup-down", Some(Refuse), FIRST;
    RelupModules: "P4", "relup-modules", Some(Refuse), FIRST;
    LibraryVersions: "P4b", "library-versions", None, FIRST;
    RelupChildren: "P4c", "relup-children", Some(Refuse), OF_0_2;
    // `restart_application` in an appup is deliberate.
    ApplicationRestarts: "P4d", "application-restarts", Some(Warn), OF_0_2;
    Configuration: "P5", "configuration", None, FIRST;
    CurrentVersion: "P6", "current-version", None, FIRST;
    NativeLibraries: "P7", "native-libraries", Some(Refuse), FIRST;
    NativeModules: "P7b", "native-modules", Some(Refuse), FIRST;
    Permissions: "P8", "permissions", Some(Refuse), FIRST;
    ReleaseHandler: "P9", "release-handler", None, FIRST;
    RelupAccepted: "P10", "relup-accepted", None, FIRST;
    SuspendableProcesses: "P11", "suspendable-processes", Some(Refuse), FIRST;
    OldCode: "P12", "old-code", Some(Refuse), FIRST;
    CleanState: "P13", "clean-state", None, FIRST;
    Boot: "P14", "boot", Some(Refuse), FIRST;
    Hardening: "P15", "hardening", Some(Refuse), FIRST;
    // Distribution that this check finds open was already open.
    Exposure: "P16", "exposure", Some(Warn), OF_0_2;
    NodeName: "P17", "node-name", Some(Refuse), OF_0_3;
    Memory: "P18", "memory", Some(Refuse), OF_0_2;
    SecondSlot: "P19", "second-slot", None, FIRST;
    DataFiles: "P20", "data-files", Some(Refuse), OF_0_3;
    Certificate: "P21", "certificate", None, FIRST;
    HostVariables: "P22", "host-variables", None, FIRST;
    AdoptedVariables: "P23", "adopted-variables", None, FIRST;
    DerivedRelup: "P24", "derived-relup", None, FIRST;
    HostSetup: "P25", "host-setup", None, FIRST;
    Proxy: "P26", "proxy", None, FIRST;
    Packages: "P27", "packages", Some(Refuse), OF_0_4;
}

impl CheckId {
    /// The check with this number or name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|id| id.number() == text || id.name() == text)
    }
}
