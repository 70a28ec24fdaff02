//! Variables as people write them into a spec, and the values that an app must see, however it is started.

use std::collections::BTreeMap;

/// Lines of `[environment]`.
pub const ENVIRONMENT: &str = r#"COLOUR = "spec"
BLANKS = " two  blanks "
DOLLARS = "{{literal}}$HOME ${HOME} %h"
EMPTY = ""
NODE = "{{node.name}}"
QUOTES = 'say "hi" \o/'
TWO_LINES = "one\ntwo"
UMLAUT = "grün"
"#;

/// Everything that is wrong with the variables of a VM on this node. `colour` is the value that applies there.
#[must_use]
pub fn mistakes(found: &BTreeMap<String, String>, node: &str, colour: &str) -> Vec<String> {
    let expected = [
        ("COLOUR", colour),
        ("BLANKS", " two  blanks "),
        ("DOLLARS", "$HOME ${HOME} %h"),
        ("EMPTY", ""),
        ("NODE", node),
        ("QUOTES", r#"say "hi" \o/"#),
        ("TWO_LINES", "one\ntwo"),
        ("UMLAUT", "grün"),
    ];
    let found = |name: &str| found.get(name).map(String::as_str);
    let wrong = expected.into_iter().filter(|(name, value)| found(name) != Some(*value));
    wrong.map(|(name, value)| format!("{name} is {:?} instead of {value:?}", found(name))).collect()
}
