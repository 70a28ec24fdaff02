//! The driver's errors.

use crate::link::LinkError;
use relupd_core::driver::DriverError;

pub(crate) type Result<T, E = DriverError> = std::result::Result<T, E>;

pub(crate) fn from_link(what: &'static str, error: LinkError) -> DriverError {
    match error {
        LinkError::Absent | LinkError::Gone => DriverError::VmGone { what },
        LinkError::TimedOut(after) => DriverError::TimedOut { what, after },
        LinkError::Listen { path, source } => DriverError::Io { what, path, source },
        LinkError::Failed(answer, kind) => DriverError::Failed { what, reason: kind.explain(&answer).into() },
        LinkError::Malformed { .. } => DriverError::Failed { what, reason: error.to_string().into() },
    }
}
