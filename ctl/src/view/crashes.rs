//! Formats an app's crashes and crash dumps.

use crate::output::{human, table};
use jiff::Timestamp;
use relupd_proto::api::v1;

pub(crate) fn errors_text(app: &str, list: &v1::ListErrorsResponse, now: Timestamp, verbose: bool) -> String {
    if list.errors.is_empty() {
        let unknown = Vec::from_iter(list.unanswered.iter().map(|node| node.node_name.clone()));
        return match unknown.is_empty() {
            true => format!("no crashes of {app} were recorded"),
            false => format!("crashes of {app} are unknown: no data from {}", super::peers::names(&unknown)),
        };
    }
    let mut table = table(&["count", "crash", "first in", "last seen", "nodes"]);
    for error in &list.errors {
        // Two signatures can differ only in their other frames.
        let is_alike = |other: &&v1::AppError| other.kind == error.kind && site(other) == site(error);
        let is_ambiguous = list.errors.iter().filter(is_alike).count() > 1;
        let frames = if verbose || is_ambiguous { &error.frames } else { site(error) };
        let place = if frames.is_empty() { String::new() } else { format!(" in {}", frames.join(" < ")) };
        table.add_row([
            error.count.to_string(),
            format!("{}{place}", error.kind),
            error.first_version.clone(),
            human::ago(error.last_at.as_ref(), now),
            super::peers::names(&error.node_names),
        ]);
    }
    table.text()
}

/// The app's own function, or else the innermost frame if there is one.
fn site(error: &v1::AppError) -> &[String] {
    if error.origin.is_empty() {
        error.frames.get(..1).unwrap_or_default()
    } else {
        std::slice::from_ref(&error.origin)
    }
}

pub(crate) fn dumps_text(app: &str, list: &v1::ListDumpsResponse) -> String {
    let Some(newest) = list.dumps.last() else {
        let of = if list.unanswered.is_empty() { "" } else { " on the nodes that responded" };
        return format!("{app} has no crash dumps{of}");
    };
    let mut table = table(&["dump", "node", "size", "slogan"]);
    for v1::Dump { name, node_name, size, slogan, .. } in &list.dumps {
        table.add_row([name.clone(), node_name.clone(), human::size(*size), slogan.clone()]);
    }
    format!("{}\n\nto download the latest: relupctl app dumps {app} --fetch {}", table.text(), newest.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashes_that_cannot_be_seen_are_unknown() {
        let text = |unanswered| {
            let list = v1::ListErrorsResponse { errors: Vec::new(), unanswered };
            errors_text("shop", &list, Timestamp::UNIX_EPOCH, false)
        };
        assert_eq!(text(Vec::new()), "no crashes of shop were recorded");
        let silent = v1::Unanswered { node_name: "n2".to_owned(), reason: "timed out".to_owned() };
        assert_eq!(text(vec![silent]), "crashes of shop are unknown: no data from n2");
    }
}
