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

/// `2026-11-21 10:58:14Z  shop web-1: log read, 3 times (ada)`
pub(crate) fn access_lines(list: &v1::ListAccessResponse) -> String {
    if list.records.is_empty() {
        return "no access records".to_owned();
    }
    let line = |record: &v1::AccessRecord| {
        let times = if record.count > 1 { format!(", {} times", record.count) } else { String::new() };
        event_line(&v1::Event {
            at: record.at,
            actor: record.actor.clone(),
            app: record.app.clone(),
            node_name: record.node_name.clone(),
            text: format!("{}{times}", record.text),
            ..Default::default()
        })
    };
    Vec::from_iter(list.records.iter().map(line)).join("\n")
}
