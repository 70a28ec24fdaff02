//! Reads facts from text, where a released version stores or sends nothing else. The text here is a copy of what those
//! versions write, so it never changes, even if today's message does. New facts get a typed field instead.

use crate::format::FactOrText;
use crate::state::failure::{Cause, Failure};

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

/// Whether the verdict of a daemon up to 0.5.0 says that the code loads at a safe point.
#[must_use]
pub fn verdict_needs_safe_point(verdict: &str) -> bool {
    verdict.contains(", at a safe point")
}

/// Whether a note in the status of a daemon up to 0.5.0 says that its host was removed from the cluster.
#[must_use]
pub fn says_host_was_removed(note: &str) -> bool {
    note.starts_with("this host was removed from its cluster")
}

/// The uid in the name of a caller on a local socket, as a daemon up to 0.5.0 writes it: `uid 0 (local)` in an app's
/// history, and `uid 0 on NODE` elsewhere.
#[must_use]
pub fn local_uid(actor: &str) -> Option<u32> {
    let (uid, _place) = actor.strip_prefix("uid ")?.split_once(' ')?;
    uid.parse().ok()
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

    #[test]
    fn the_text_of_released_versions_is_read() {
        assert!(verdict_needs_safe_point("2 modules, at a safe point; keeps state: Shop.Cart"));
        assert!(!verdict_needs_safe_point("2 modules; keeps state: Shop.Cart"));
        assert_eq!(local_uid("uid 1000 (local)"), Some(1000));
        assert_eq!(local_uid("uid 0 on web-1"), Some(0));
        assert_eq!(local_uid("ada"), None);
    }
}
