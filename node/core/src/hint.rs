//! Remedies in messages. A message ends with `; hint: REMEDY`, so that it stays one line in logs, events and the API.
//! Terminals show the remedy on its own line.

const MARKER: &str = "; hint: ";

/// Joins messages, such as an error and its causes, and moves their hints to the end.
pub fn join<T: AsRef<str>>(messages: impl IntoIterator<Item = T>, separator: &str) -> String {
    let (mut causes, mut hints) = (Vec::new(), Vec::new());
    for message in messages {
        let mut parts = message.as_ref().split(MARKER).map(str::to_owned);
        causes.extend(parts.next());
        hints.extend(parts);
    }
    hints.dedup();
    hints.iter().fold(causes.join(separator), |text, hint| format!("{text}{MARKER}{hint}"))
}

/// Puts each hint on its own line, after `indent`.
#[must_use]
pub fn on_own_lines(message: &str, indent: &str) -> String {
    message.replace(MARKER, &format!("\n{indent}hint: "))
}

/// Changes a user's text so that no part of it is taken for the remedy of a message that quotes it.
#[must_use]
pub fn quoted(text: &str) -> String {
    text.replace(MARKER.trim_end(), ", hint:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_follow_all_causes_and_get_their_own_lines() {
        let joined =
            join(["cannot push; hint: try again", "cannot write; hint: free space", "disk full"], ": ");
        assert_eq!(joined, "cannot push: cannot write: disk full; hint: try again; hint: free space");
        assert_eq!(
            on_own_lines(&joined, "  "),
            "cannot push: cannot write: disk full\n  hint: try again\n  hint: free space"
        );
        assert_eq!(join(["a; hint: b", "c; hint: b"], ": "), "a: c; hint: b");
    }
}
