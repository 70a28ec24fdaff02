//! Formats events.

use crate::output::{human, one_line};
use relupd_proto::api::v1;

/// `2026-11-21 10:58:14Z  shop r2 web-1: healthy (agent on web-1)`
pub(crate) fn event_line(event: &v1::Event) -> String {
    let about: Vec<&str> = [&event.app, &event.rollout, &event.node_name]
        .into_iter()
        .map(String::as_str)
        .filter(|text| !text.is_empty())
        .collect();
    let about = if about.is_empty() { String::new() } else { format!("{}: ", about.join(" ")) };
    format!("{}  {about}{} ({})", human::clock_time(event.at.as_ref()), one_line(&event.text), event.actor)
}
