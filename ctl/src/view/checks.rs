//! Lists the results of preflight checks.

use crate::output::{human, one_line, with_hints};
use relupd_core::checks::CheckName;
use relupd_proto::api::v1;
use std::collections::BTreeMap;

/// Lists the worst results first, grouping nodes with the same result. Passed checks appear only with `--verbose`.
pub(crate) fn checks_text<'a>(
    nodes: impl Iterator<Item = (&'a str, &'a [v1::Check])>,
    verbose: bool,
) -> Option<String> {
    use v1::CheckResult::{Failed, NotHot, Passed, Unknown, Unspecified, Warning};
    let nodes: Vec<(&str, &[v1::Check])> = nodes.collect();
    let mut found = Grouped::default();
    for result in [Failed, NotHot, Unspecified, Warning] {
        for (node, checks) in &nodes {
            for check in checks.iter().filter(|check| check.result() == result) {
                let label = CheckName::from_api(&check.name).label();
                let mut text = format!("{label}: {}", human::label(result));
                let details = [("", &check.reason), ("hint: ", &check.remedy)];
                for (label, detail) in details.into_iter().filter(|(_, detail)| !detail.is_empty()) {
                    text += &format!("\n  {label}{}", with_hints(detail));
                }
                found.add(text, node);
            }
        }
    }
    for (node, checks) in &nodes {
        let unknown = checks.iter().filter(|check| check.result() == Unknown);
        for (reason, keys) in keys_by_reason(unknown) {
            found.add(format!("{}: unknown\n  {}", keys.join(", "), with_hints(reason)), node);
        }
    }
    if verbose {
        for (node, checks) in &nodes {
            let passed = checks.iter().filter(|check| check.result() == Passed);
            for keys in keys_by_reason(passed).into_values() {
                found.add(format!("{}: passed", keys.join(", ")), node);
            }
        }
    }
    found.text()
}

/// Groups the names of checks by reason.
fn keys_by_reason<'a>(checks: impl Iterator<Item = &'a v1::Check>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for check in checks {
        let key = CheckName::from_api(&check.name).id.map_or(check.name.as_str(), |id| id.name());
        let keys = reasons.entry(&check.reason).or_default();
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    reasons
}

/// What changed, how it is reached, and what would make the upgrade hot.
pub(crate) fn reason_text(reason: &v1::RestartReason) -> String {
    let details = [
        ("reached by", reason.call_path.join(" -> ")),
        ("held by", reason.holders.join(", ")),
        ("to make it hot", reason.remedy.clone()),
    ];
    let given = details.iter().filter(|(_, text)| !text.is_empty());
    let lines: String = given.map(|(label, text)| format!("\n  {label}: {}", one_line(text))).collect();
    one_line(&reason.description) + &lines
}

/// Lists every reason for a restart; `None` if there is none.
pub(crate) fn reasons_text(reasons: &[v1::RestartReason]) -> Option<String> {
    human::list("reasons for a restart", reasons.iter().map(reason_text))
}

/// Messages in insertion order, each with the nodes it applies to.
#[derive(Default)]
pub(crate) struct Grouped(pub(crate) Vec<(String, Vec<String>)>);

impl Grouped {
    pub(crate) fn add(&mut self, text: String, node: &str) {
        match self.0.iter_mut().find(|(known, _)| *known == text) {
            Some((_, nodes)) if nodes.iter().any(|known| known == node) => {}
            Some((_, nodes)) => nodes.push(node.to_owned()),
            None => self.0.push((text, vec![node.to_owned()])),
        }
    }

    /// Formats the messages as `- web-1, web-2: TEXT`, one per line; `None` if there is no text.
    pub(crate) fn text(&self) -> Option<String> {
        let lines: Vec<String> =
            self.0.iter().map(|(text, nodes)| format!("- {}: {text}", nodes.join(", "))).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_is_shown_by_its_name_even_if_the_daemon_sends_its_number() {
        let shown = |name: &str, result: v1::CheckResult| {
            let checks = [v1::Check { name: name.to_owned(), result: result.into(), ..Default::default() }];
            checks_text([("web-1", checks.as_slice())].into_iter(), true).unwrap()
        };
        for name in ["P8", "permissions"] {
            assert_eq!(shown(name, v1::CheckResult::Failed), "- web-1: permissions: failed");
        }
        for name in ["P8 a title", "permissions a title"] {
            assert_eq!(shown(name, v1::CheckResult::Failed), "- web-1: permissions (a title): failed");
            assert_eq!(shown(name, v1::CheckResult::Passed), "- web-1: permissions: passed");
        }
    }
}
