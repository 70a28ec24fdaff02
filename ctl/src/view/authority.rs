//! Formats the cluster's CA and its rotation.

use crate::output::fields;
use relupd_core::state::app::https::KEYS;
use relupd_core::{Message, message};
use relupd_proto::api::v1;

pub(crate) fn step_text(v1::Authority { steps, .. }: &v1::Authority, step: usize) -> String {
    let description = steps.get(step.wrapping_sub(1)).map_or("", String::as_str);
    format!("step {step} of {}: {description}", steps.len())
}

pub(crate) fn awaited(rotation: &v1::Rotation) -> Option<String> {
    let nodes = rotation.waiting_for_nodes.iter().map(|name| format!("node {name}"));
    let operators = rotation.waiting_for_operators.iter().map(|name| format!("operator {name}"));
    let all = Vec::from_iter(nodes.chain(operators));
    (!all.is_empty()).then(|| all.join(", "))
}

pub(crate) fn text(authority: &v1::Authority) -> String {
    let mut rows = vec![("fingerprint", authority.fingerprint.clone())];
    if let Some(rotation) = &authority.rotation {
        rows.push(("rotation", step_text(authority, rotation.step as usize)));
        rows.extend(awaited(rotation).map(|whom| ("waiting for", whom)));
    }
    for (label, names) in
        [("absent nodes", &authority.absent_nodes), ("locked-out operators", &authority.locked_out_operators)]
    {
        rows.extend((!names.is_empty()).then(|| (label, names.join(", "))));
    }
    fields(&rows)
}

pub(crate) fn hints(authority: &v1::Authority) -> Vec<Message> {
    let rotation = authority.rotation.clone().unwrap_or_default();
    let rejoin = format!("`relupctl cluster rejoin --ca {}`", authority.fingerprint);
    let for_operators = "any relupctl command renews an operator's identity. Replace a read-only one with \
                         `relupctl operator renew NAME --print`. To continue without them, pass --force to `relupctl cluster rotate-ca`";
    let hints = [
        (
            &rotation.waiting_for_nodes,
            "start relupd on those hosts, or run `relupctl node remove NODE` if they are gone".to_owned(),
        ),
        (&rotation.waiting_for_operators, for_operators.to_owned()),
        (&authority.absent_nodes, format!("absent nodes still trust the old CA; on each, run {rejoin}")),
        (
            &authority.locked_out_operators,
            format!(
                "locked-out operators must run {rejoin} before any other command, or get a new identity from `relupctl operator renew NAME`"
            ),
        ),
    ];
    let due = hints.into_iter().filter(|(names, _)| !names.is_empty() && !rotation.urgent);
    due.map(|(_, hint)| Message::default().with_hint(hint)).collect()
}

pub(crate) fn exposed_text(exposed: &[v1::ExposedSecret]) -> Message {
    if exposed.is_empty() {
        return "no removed host could decrypt a current secret".into();
    }
    let line = |v1::ExposedSecret { app, name, nodes }: &v1::ExposedSecret| match app.as_str() {
        "" => format!("\n  the URL and signing secret of webhook {name} (on {})", nodes.join(", ")),
        app if name == KEYS => format!(
            "\n  the HTTPS keys of app {app} (on {}); run `relupctl app certificate renew {app} --force`, and replace your own",
            nodes.join(", ")
        ),
        app => format!("\n  secret {name} of app {app} (on {})", nodes.join(", ")),
    };
    message!(
        "removed hosts could decrypt:{}", exposed.iter().map(line).collect::<String>();
        hint: "change each where it is used, then run `relupctl app secret set APP NAME` or `relupctl notify set NAME`"
    )
}
