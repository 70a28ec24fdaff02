//! The failure of one host, which does not stop the work on the others.

use crate::ssh::Host;
use relupd_core::Message;
use serde::Serialize;

/// A host that is left out, or on which a step failed.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Failure {
    pub(crate) host: Host,
    pub(crate) error: Message,
}
