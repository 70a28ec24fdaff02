//! The changes of the running and the permanent revision on a host, with their causes.

use super::operation::OperationId;
use relupd_core::driver::Revision;
use std::time::Duration;

/// Another revision started running or became permanent. Only the promises see this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionChange {
    pub at: Duration,
    pub what: ChangedVersion,
    pub cause: ChangeCause,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangedVersion {
    /// With the settings that the VM was started with.
    Runs {
        from: Option<Revision>,
        to: Option<Revision>,
    },
    Permanent {
        from: Option<Revision>,
        to: Option<Revision>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeCause {
    /// A driver operation, even if it continued after its daemon had died.
    Operation(OperationId),
    /// The relup of this operation failed, and OTP restarted the VM.
    RestartedItself(OperationId),
    /// The service manager started the app at boot or after a crash.
    Manager,
    Beginning,
    /// A fault.
    Accident,
}
