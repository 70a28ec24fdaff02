//! `boot`: reports that a check has skipped something that the start script evaluates.

use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, Method, Transition};
use relupd_core::message;
use relupd_host::driver::checks::{check, not_hot, warning};

const REMEDY: &str = "move that call to a [[task]], which runs once for each deploy";

/// Only a real start makes the call, which usually migrates the database. So the release is not installed hot.
pub(super) fn check_skipped_call(transition: &Transition) -> Check {
    let skipped = format!(
        "the checks skipped a nested call in the start script of {}, which only a real start runs",
        transition.to.version
    );
    let result = if transition.method == Method::Hot {
        not_hot(skipped, REMEDY)
    } else {
        warning(message!("{skipped}"; hint: "{REMEDY}"))
    };
    check(CheckName::ONLY_STARTS, result)
}
