//! Selects the lines of `relupctl deploy` that the demo shows. Unknown lines are shown, so no error is hidden.

use regex::RegexSet;
use std::sync::LazyLock;

static OMITTED: LazyLock<RegexSet> = LazyLock::new(|| {
    RegexSet::new([
        // Empty lines and tables.
        r"^($|─| \S)",
        // The steps between those that change what clients see.
        r"^[\d:]+Z  \S+: (preparing|prepared|assigned|baking|waiting for old code|ready to commit|committing|committed)\b",
        // The summary repeats the last phase, and a node has reported the reason.
        r"^[\d:]+Z  rollout \S+ is ",
        r"^(started|reason)  ",
        // The proxies of the demo listen on another port.
        r" is served by the proxy ",
    ])
    .expect("regular expressions")
});

pub(super) fn includes(line: &str) -> bool {
    !OMITTED.is_match(line)
}

#[cfg(test)]
mod tests {
    use super::includes;

    #[test]
    fn routine_steps_and_tables_are_omitted_but_problems_are_not() {
        for line in ["", " n2   1.2.0   hot   prepared", "04:05:49Z  n1: ready to commit"] {
            assert!(!includes(line), "{line}");
        }
        for line in ["04:05:50Z  n1: failed: health check", "error: the build failed", "  hint: plan again"] {
            assert!(includes(line), "{line}");
        }
    }
}
