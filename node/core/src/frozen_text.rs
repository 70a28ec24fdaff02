//! Reads facts from text, where a released version stores nothing else. The text here is a copy of what those
//! versions write, so it never changes, even if today's message does. New facts get a typed field instead.

use crate::format::FactOrText;
use crate::state::rollout::failure::{Cause, Failure};

/// Starts each result of the check `adopted-variables` that lists variables which the app would lose.
pub const DROPPED_VARIABLES: &str = "dropped: ";

/// Marks the error of an installation whose `upgrade.after_load` failed. The VM writes it, the state quotes it, and daemons
/// of every version plan by it. It is the key's name, so the words around it may change.
pub const AFTER_LOAD: &str = "`after_load` ";

/// Whether the spec's own expression failed.
pub(crate) fn is_failure_of_after_load(failure: &Failure) -> bool {
    let Failure::Install { reason: FactOrText::Fact(Cause::Quoted { words, .. }) } = failure else {
        return false;
    };
    words.contains(AFTER_LOAD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_after_load_is_recognized_by_the_key_alone() {
        let is_recognized = |words: &str| {
            let cause = Cause::Quoted { words: words.to_owned(), accident: None };
            is_failure_of_after_load(&Failure::Install { reason: FactOrText::Fact(cause) })
        };
        assert!(is_recognized("hot upgrade failed: `after_load` returned {error,locked}"));
        assert!(is_recognized("in other words, `after_load` went wrong"));
        assert!(!is_recognized("hot upgrade failed: code_change_failed"));
    }
}
