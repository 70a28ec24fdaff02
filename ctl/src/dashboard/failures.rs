//! Why hosts do not serve an app: each cause once, in one line, with the details folded away.

use super::widgets::{self, MessageView};
use crate::output::human;
use askama::Template;
use relupd_core::Message;
use relupd_proto::api::v1;
use std::collections::BTreeMap;

#[derive(Template)]
#[template(path = "failure.html")]
pub(super) struct Failure {
    app: String,
    nodes: String,
    cause: String,
    /// What the first of these hosts reports.
    details: MessageView,
}

pub(super) fn of(app: &v1::App) -> Vec<Failure> {
    let mut by_cause: BTreeMap<&str, Vec<&v1::Instance>> = BTreeMap::new();
    for instance in app.instances.iter().filter(|instance| is_summarized(app, instance)) {
        by_cause.entry(&instance.cause).or_default().push(instance);
    }
    let failure = |(cause, mut instances): (&str, Vec<&v1::Instance>)| {
        instances.sort_by_cached_key(|instance| human::name_order(&instance.node_name));
        Failure {
            app: app.name.clone(),
            nodes: widgets::few(&Vec::from_iter(instances.iter().map(|instance| instance.node_name.clone()))),
            cause: cause.to_owned(),
            details: MessageView::new(&instances[0].trouble),
        }
    };
    by_cause.into_iter().map(failure).collect()
}

/// Whether [`of`] shows this instance's trouble.
pub(super) fn is_summarized(app: &v1::App, instance: &v1::Instance) -> bool {
    app.running && !instance.cause.is_empty() && !instance.trouble.is_empty()
}

/// Whether this note of the status quotes what [`of`] shows.
pub(super) fn is_repeated_by(note: &str, app: &v1::App) -> bool {
    let mut summarized = app.instances.iter().filter(|instance| is_summarized(app, instance));
    summarized.any(|instance| note.contains(&Message::from_line(&instance.trouble).text))
}
