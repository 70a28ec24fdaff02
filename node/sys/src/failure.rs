//! Ways to go on after a failure without hiding it. `.ok()` is only for a result whose error means that something is absent.

use relupd_core::message::causes;
use std::error::Error;
use std::io;

/// `None` if the file or directory does not exist. Any other failure stays an error.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_counts_as_absent() {
        let failed = |kind: io::ErrorKind| if_found::<()>(Err(kind.into())).map_err(|error| error.kind());
        assert_eq!(failed(io::ErrorKind::NotFound), Ok(None));
        assert_eq!(failed(io::ErrorKind::PermissionDenied), Err(io::ErrorKind::PermissionDenied));
    }
}
