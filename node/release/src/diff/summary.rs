//! The differences between two releases.

use super::modules::ModuleChange;
use super::side::{ApplicationChange, ChangeKind};
use crate::ids::{ApplicationName, ErtsVersion, ReleaseVersion};
use crate::relup::RelupScript;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq)]
pub struct ReleaseDiff {
    pub from: ReleaseVersion,
    pub to: ReleaseVersion,
    /// Both versions of ERTS, if they differ.
    pub erts: Option<(ErtsVersion, ErtsVersion)>,
    pub applications: Vec<ApplicationChange>,
    pub modules: Vec<ModuleChange>,
    /// Changed configuration parameters, without their values.
    pub configuration: Vec<KeyChange>,
    /// Changed files that are evaluated on each host, so their effect is only known there.
    pub evaluated: Vec<&'static str>,
    pub supervisors: Vec<SupervisorChange>,
    /// The instructions for a hot upgrade, if there are any.
    pub script: Option<RelupScript>,
    /// The changes that only take effect at the next restart, one sentence each.
    pub not_applied: Vec<String>,
    /// Why the script cannot be used at all.
    pub restart: Option<String>,
}

/// A changed parameter of the system configuration. Values are compared but never shown, since they may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    pub application: String,
    pub key: String,
    pub change: ChangeKind,
}

/// A changed supervisor or application callback module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupervisorChange {
    pub application: ApplicationName,
    pub module: String,
    /// Whether it is an application callback module rather than a supervisor.
    pub is_application: bool,
    pub children: Children,
}

/// What is known about the processes that such a module starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Children {
    /// The function that starts them has changed. The sets hold the ids or modules that appear in only one version.
    /// If both are empty, something else in the function changed.
    Change { added: BTreeSet<String>, removed: BTreeSet<String> },
    /// The function that starts them is unchanged, though functions it calls in other modules may have changed.
    SameInit,
    /// The module was compiled by an unknown OTP version.
    Undetermined,
}
