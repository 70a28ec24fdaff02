//! Formats the differences between two releases.

use super::checks::reasons_text;
use crate::output::{human, table};
use relupd_proto::api::v1;

pub(crate) fn diff_text(diff: &v1::ReleaseDiff) -> String {
    let v1::ReleaseDiff { name, from, to, verdict, .. } = diff;
    let relup = match diff.not_applied.as_slice() {
        _ if diff.derived => "by the derived relup".to_owned(),
        _ if diff.instructions.is_empty() && !verdict.is_empty() => {
            format!("no relup yet; create it with `relupctl release relup --derive --from {from} --to {to}`")
        }
        [] => "the relup loads all changed code".to_owned(),
        left_out => {
            let lines: Vec<String> = left_out.iter().map(|sentence| format!("- {sentence}")).collect();
            format!("a hot upgrade would not apply these changes:\n{}", lines.join("\n"))
        }
    };
    let mut parts = vec![format!("{verdict}\n{name} {from} -> {to}: {relup}").trim_start().to_owned()];
    parts.extend(reasons_text(&diff.reasons));
    if !diff.erts_to.is_empty() {
        parts.push(format!("ERTS {} -> {}", diff.erts_from, diff.erts_to));
    }
    parts.extend(applications(&diff.applications));
    parts.extend(modules(diff));
    parts.extend(parameters(&diff.configuration));
    parts.extend(diff.evaluated.iter().map(|file| format!("{file} differs; it is evaluated on each host")));
    parts.extend(supervisors(&diff.supervisors));
    parts.join("\n\n")
}

fn applications(changes: &[v1::ApplicationChange]) -> Option<String> {
    let mut table = table(&["application", "change", "from", "to"]);
    for one in changes {
        let (from, to) = (human::or_dash(&one.from), human::or_dash(&one.to));
        table.add_row([one.name.clone(), human::label(one.change()), from, to]);
    }
    (!changes.is_empty()).then(|| table.text())
}

fn modules(diff: &v1::ReleaseDiff) -> Option<String> {
    let mut table = table(&["application", "module", "change", "relup"]);
    for one in &diff.modules {
        let relup = match one.relup.as_slice() {
            [] if diff.instructions.is_empty() => human::NOTHING.to_owned(),
            [] => "not handled".to_owned(),
            words => words.join(", "),
        };
        table.add_row([one.application.clone(), one.module.clone(), human::label(one.change()), relup]);
    }
    (!diff.modules.is_empty()).then(|| table.text())
}

fn parameters(changes: &[v1::ConfigurationChange]) -> Option<String> {
    let mut table = table(&["application", "parameter", "change"]);
    for one in changes {
        table.add_row([one.application.clone(), one.key.clone(), human::label(one.change())]);
    }
    (!changes.is_empty()).then(|| table.text())
}

fn supervisors(changes: &[v1::SupervisorChange]) -> Option<String> {
    let mut table = table(&["application", "supervisor", "children", "added", "removed"]);
    for one in changes {
        let [added, removed] = [&one.added, &one.removed].map(|ids| human::or_dash(&ids.join(", ")));
        table.add_row([one.application.clone(), one.module.clone(), one.children.clone(), added, removed]);
    }
    (!changes.is_empty()).then(|| table.text())
}
