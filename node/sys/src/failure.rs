//! Goes on after a failure without hiding it. `.ok()` is only for a result whose error means that something is absent, and
//! [`if_found`](crate::durable::if_found) is for a file that need not exist.

use relupd_core::message::causes;
use std::error::Error;

/// Like `.ok()`, but logs the error. `what` says what failed, as in "cannot read the host's load".
pub trait LogFailure<T> {
    /// For a failure that needs an operator's attention, and does not repeat every few seconds.
    fn ok_or_warn(self, what: &str) -> Option<T>;
    /// For a failure that is expected now and then, or that a loop would report again and again.
    fn ok_or_debug(self, what: &str) -> Option<T>;
}

impl<T, E: Error> LogFailure<T> for Result<T, E> {
    fn ok_or_warn(self, what: &str) -> Option<T> {
        self.inspect_err(|error| tracing::warn!(error = %causes(error), "{what}")).ok()
    }

    fn ok_or_debug(self, what: &str) -> Option<T> {
        self.inspect_err(|error| tracing::debug!(error = %causes(error), "{what}")).ok()
    }
}
