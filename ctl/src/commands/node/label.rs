//! `relupctl node label`.

use crate::connection::{Session, answer, present};
use crate::output::one_line;
use relupd_core::{Message, ensure};
use relupd_proto::api::v1;
use std::collections::BTreeSet;

#[derive(Debug, clap::Args)]
pub(crate) struct LabelArgs {
    /// Name or ID of the node
    node: String,
    /// KEY=VALUE to set a label, or KEY- to remove it [default: list the labels]
    #[arg(value_name = "CHANGE", value_parser = change)]
    changes: Vec<LabelChange>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LabelChange {
    key: String,
    /// `None` removes the label.
    value: Option<String>,
}

fn change(text: &str) -> Result<LabelChange, String> {
    let (key, value) = match text.split_once('=') {
        Some((key, value)) => (key, Some(value.to_owned())),
        None => (text.strip_suffix('-').unwrap_or_default(), None),
    };
    match key.trim() {
        "" => Err("expected KEY=VALUE to set a label, or KEY- to remove it".to_owned()),
        key => Ok(LabelChange { key: key.to_owned(), value }),
    }
}

pub(super) async fn label(LabelArgs { node, changes }: LabelArgs, session: &Session) -> anyhow::Result<()> {
    if changes.is_empty() {
        let found = present(answer(session.nodes().get_node(v1::GetNodeRequest { node }).await)?.node)?;
        return session
            .format
            .print(&v1::SetNodeLabelsResponse { node: Some(found), notes: Vec::new() }, text);
    }
    let request = request(node, changes)?;
    let changed = answer(session.nodes().set_node_labels(request).await)?;
    session.format.print(&changed, text)?;
    for note in &changed.notes {
        session.format.note(Message::from_line(note));
    }
    Ok(())
}

fn request(node: String, changes: Vec<LabelChange>) -> anyhow::Result<v1::SetNodeLabelsRequest> {
    let (mut request, mut seen) = (v1::SetNodeLabelsRequest { node, ..Default::default() }, BTreeSet::new());
    for LabelChange { key, value } in changes {
        ensure!(seen.insert(key.clone()), "label {key:?} is named twice"; hint: "give each label one change");
        match value {
            Some(value) => drop(request.set.insert(key, value)),
            None => request.remove.push(key),
        }
    }
    Ok(request)
}

fn text(response: &v1::SetNodeLabelsResponse) -> String {
    let labels = response.node.iter().flat_map(|node| &node.labels);
    let lines: Vec<String> = labels.map(|(key, value)| one_line(&format!("{key}={value}"))).collect();
    if lines.is_empty() { "no labels".to_owned() } else { lines.join("\n") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_of(arguments: &[&str]) -> anyhow::Result<v1::SetNodeLabelsRequest> {
        request("web-1".to_owned(), arguments.iter().map(|text| change(text).unwrap()).collect())
    }

    #[test]
    fn a_value_may_be_empty_or_contain_the_signs_of_a_change() {
        let request = request_of(&["a=", "b=x=y-", "old-zone-"]).unwrap();
        assert_eq!((request.set["a"].as_str(), request.set["b"].as_str()), ("", "x=y-"));
        assert_eq!(request.remove, ["old-zone"]);
    }

    #[test]
    fn an_unclear_change_is_refused() {
        for text in ["role", "=web", "-", ""] {
            assert!(change(text).is_err(), "{text}");
        }
        assert!(request_of(&["role=web", "role-"]).is_err());
    }
}
