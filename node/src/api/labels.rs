//! Validates a request to change a node's labels.

use relupd_core::spec::trimmed;
use relupd_core::state::node::{LabelChanges, NodeRecord};
use relupd_core::words::is_display_control;
use relupd_core::{Message, ensure};
use std::collections::BTreeMap;

/// In bytes, as for the labels in relupd.toml.
const MAX_CHANGES: usize = 48 << 10;

/// Any key can be removed, because relupd.toml accepts any.
pub(super) fn changes(
    node: &NodeRecord,
    set: BTreeMap<String, String>,
    remove: &[String],
) -> Result<LabelChanges, Message> {
    let mut changes: LabelChanges = remove.iter().map(|key| (key.trim().to_owned(), None)).collect();
    for (key, value) in trimmed(set) {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
        ensure!(
            key.starts_with(|c: char| c.is_ascii_alphanumeric()) && key.chars().all(is_allowed),
            "invalid label key {key:?}";
            hint: "use only A-Z a-z 0-9 - _ . /, starting with a letter or digit"
        );
        ensure!(!value.contains(is_display_control), "the value of label {key} contains a control character");
        ensure!(!changes.contains_key(&key), "label {key} is both set and removed");
        changes.insert(key, Some(value));
    }
    let kept = node.label_changes.iter().filter(|(key, _)| !changes.contains_key(*key));
    let sizes = kept.chain(&changes).map(|(key, value)| key.len() + value.as_ref().map_or(0, String::len));
    let size: usize = sizes.sum();
    ensure!(
        size <= MAX_CHANGES,
        "the labels are larger than the limit of {} KiB in total",
        MAX_CHANGES >> 10
    );
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    fn request(key: &str, value: &str, remove: &str) -> Result<LabelChanges, Message> {
        let state = samples::genesis();
        let node = state.present_nodes().next().unwrap();
        changes(node, [(key.to_owned(), value.to_owned())].into(), &[remove.to_owned()])
    }

    #[test]
    fn labels_are_trimmed_as_in_the_file_and_any_key_can_be_removed() {
        let expected = [("role".to_owned(), Some("web".to_owned())), ("old key".to_owned(), None)];
        assert_eq!(request("role ", " web", "old key"), Ok(LabelChanges::from(expected)));
    }

    #[test]
    fn a_bad_request_says_what_is_wrong() {
        let long = "x".repeat(MAX_CHANGES);
        for (key, value, problem) in [
            ("", "web", "invalid label key"),
            ("my role", "web", "invalid label key"),
            ("role", "a\u{1b}[2Jb", "control character"),
            ("zone", "a", "both set and removed"),
            ("role", long.as_str(), "48 KiB"),
        ] {
            let error = request(key, value, "zone").unwrap_err().line();
            assert!(error.contains(problem), "{error}");
        }
    }
}
