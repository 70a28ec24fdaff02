//! The core of relupd: the replicated state, rollouts, agent decisions and health verdicts. This crate never reads a
//! clock, does I/O or spawns a task. The daemon passes in observations and carries out the decisions.

pub mod agent;
pub mod checks;
pub mod clock;
pub mod driver;
pub mod format;
pub mod gates;
pub mod health;
pub mod hint;
pub mod ids;
pub mod notify;
pub mod rollout;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod slots;
pub mod spec;
pub mod state;
pub mod toml_reader;
pub mod words;

use std::error::Error;

/// Formats an error and its sources as one string, outermost first.
#[must_use]
pub fn chain(error: &(dyn Error + 'static)) -> String {
    hint::join(std::iter::successors(Some(error), |error| (*error).source()).map(ToString::to_string), ": ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::DriverError;

    #[test]
    fn an_error_and_its_sources_fit_in_one_line() {
        let source = std::io::Error::other("the disk is full");
        let error = DriverError::Io { what: "placing", path: "/opt/shop".into(), source };
        assert_eq!(chain(&error), "placing: /opt/shop: the disk is full");
        assert_eq!(chain(&DriverError::VmGone { what: "placing" }), "the VM went away during placing");
    }
}
