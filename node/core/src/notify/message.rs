//! The ID and the body of a webhook's message, and of the parts into which a large one is split.

use crate::checks::CheckName;
use crate::format::FactOrText;
use crate::state::ClusterState;
use crate::state::event::{Event, EventDetail};
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{Phase, Refusal, Rollout};
use crate::state::webhook::{Topic, Webhook};
use crate::words::{self, Names as _};
use serde_json::{Value, json};
use std::ops::Range;

/// The other events of a chat message are only counted.
const CHAT_LINES: usize = 10;
const CHAT_LINE_BYTES: usize = 1_200;

/// Discord takes 2,000 characters, and Standard Webhooks recommends less than 20 kB.
const CHAT_BODY_BYTES: usize = 2_000;
const JSON_BODY_BYTES: usize = 16_000;

/// The lengths, in bytes, to which the text of an event is cut in turn.
const CUTS: [usize; 8] = [8_000, 4_000, 2_000, 1_000, 500, 250, 120, 60];

/// Consecutive events of a message, which one request carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) events: Range<usize>,
    pub(super) form: Form,
}

/// Only a part with a single event is cut or dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Full,
    Cut(usize),
    /// Only says which event the receiver refused.
    Dropped,
}

/// The message that a webhook is delivering.
pub struct WebhookMessage<'a> {
    state: &'a ClusterState,
    name: &'a str,
    pub(super) webhook: &'a Webhook,
    /// Oldest first.
    events: Vec<&'a Event>,
    /// The number of events that are only counted, in the last part.
    omitted: u64,
}

impl<'a> WebhookMessage<'a> {
    #[must_use]
    pub fn new(state: &'a ClusterState, name: &'a str, webhook: &'a Webhook) -> Self {
        let mut events: Vec<&Event> = webhook.sending().collect();
        let mut omitted = webhook.message.map_or(0, |message| message.dropped);
        if webhook.settings.is_chat {
            // The lines that fit go to problems first.
            events.sort_by_key(|event| {
                matches!(Topic::of(event), Some(Topic::RolloutStarted | Topic::RolloutCompleted))
            });
            omitted += events.len().saturating_sub(CHAT_LINES) as u64;
            events.truncate(CHAT_LINES);
            events.sort_by_key(|event| event.number);
        }
        Self { state, name, webhook, events, omitted }
    }

    pub(super) fn whole(&self) -> Part {
        Part { events: 0..self.events.len(), form: Form::Full }
    }

    fn events_of(&self, part: &Part) -> &[&'a Event] {
        &self.events[part.events.clone()]
    }

    /// The event that the part gives up on.
    pub(super) fn dropped_by(&self, part: &Part) -> Option<&'a Event> {
        if part.form == Form::Dropped { self.events_of(part).first().copied() } else { None }
    }

    /// The same for every attempt and every leader, and different for each part, because receivers ignore IDs that they
    /// have seen. The time sets it apart after the cluster was restored from a backup.
    pub(super) fn id(&self, part: &Part) -> String {
        let last = self.webhook.sending().last().map(|last| event_id(self.state, last)).unwrap_or_default();
        let Range { start, end } = part.events;
        // A name starts with a letter, so these numbers cannot produce the ID of another webhook's message.
        let which = match part.form {
            Form::Full if *part == self.whole() => String::new(),
            Form::Full => format!("-{start}-{end}"),
            Form::Cut(bytes) => format!("-{start}-{end}-{bytes}"),
            Form::Dropped => format!("-{start}-{end}-0"),
        };
        format!("{last}{which}-{}", self.name)
    }

    pub(super) fn largest_body(&self) -> usize {
        if self.webhook.settings.is_chat { CHAT_BODY_BYTES } else { JSON_BODY_BYTES }
    }

    /// What to send in place of a part: its halves, less of its text, or the note that it was dropped. After that, nothing.
    pub(super) fn smaller(&self, part: &Part) -> Vec<Part> {
        let Range { start, end } = part.events;
        match self.events_of(part) {
            [_, _, ..] => {
                let middle = start.midpoint(end);
                vec![
                    Part { events: start..middle, form: Form::Full },
                    Part { events: middle..end, form: Form::Full },
                ]
            }
            [event] if part.form != Form::Dropped => {
                let length = self.text(event, part.form).len();
                let form = CUTS.into_iter().find(|bytes| *bytes < length).map_or(Form::Dropped, Form::Cut);
                vec![Part { events: start..end, form }]
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn body(&self, part: &Part) -> String {
        let omitted = if part.events.end == self.events.len() { self.omitted } else { 0 };
        let body =
            if self.webhook.settings.is_chat { self.chat(part, omitted) } else { self.json(part, omitted) };
        body.to_string()
    }

    fn chat(&self, part: &Part, omitted: u64) -> Value {
        let line = |event: &Event| match part.form {
            Form::Full | Form::Cut(_) => chat_line(&self.text(event, part.form)),
            Form::Dropped => {
                format!(
                    "dropped the event of {}, which this chat refused; see relupctl events",
                    event.at.strftime("%F %TZ")
                )
            }
        };
        let mut lines: Vec<String> = self.events_of(part).iter().copied().map(line).collect();
        lines.extend((omitted > 0).then(|| format!("and {omitted} more; see relupctl events")));
        // A cluster has no name, but the webhook's name can say which environment it is.
        lines.push(format!("({}, cluster {})", self.name, self.state.cluster));
        json!({ "text": lines.join("\n"), "mrkdwn": false })
    }

    fn json(&self, part: &Part, omitted: u64) -> Value {
        let (state, id, cluster) = (self.state, self.id(part), self.state.cluster.to_string());
        if let Some(event) = self.dropped_by(part) {
            let (dropped, refused) = (omitted + 1, event_id(state, event));
            return json!({ "id": id, "cluster": cluster, "events": [], "dropped": dropped, "refused": refused });
        }
        let event = |event: &Event| {
            let rollout = event.rollout.and_then(|id| state.rollout(id).ok());
            let version = match &event.what {
                FactOrText::Fact(EventDetail::LateCrash { crash, .. }) => Some(&crash.version),
                _ => rollout.map(|rollout| &rollout.plan.to.version),
            };
            let mut fields = json!({
                "id": event_id(state, event),
                "type": Topic::of(event).map(Topic::name),
                "at": event.at,
                "app": event.app,
                "node": event.node.map(|node| state.of(node)),
                "rollout": event.rollout.map(|id| id.to_string()),
                "kind": rollout.map(kind),
                "version": version.map(ToString::to_string),
                "text": self.text(event, part.form),
            });
            if let FactOrText::Fact(EventDetail::AlertRaised(start)) = &event.what {
                fields["since"] = json!(start.since);
            }
            if let Some(topic) = Topic::resolved_by(event) {
                fields["resolves"] = json!(topic.name());
            }
            fields
        };
        let events: Vec<Value> = self.events_of(part).iter().copied().map(event).collect();
        json!({ "id": id, "cluster": cluster, "events": events, "dropped": omitted })
    }

    fn text(&self, event: &Event, form: Form) -> String {
        let text = text(self.state, event);
        match form {
            Form::Cut(bytes) => cut(text, bytes),
            Form::Full | Form::Dropped if self.webhook.settings.is_chat => cut(text, CHAT_LINE_BYTES),
            Form::Full | Form::Dropped => text,
        }
    }
}

fn event_id(state: &ClusterState, event: &Event) -> String {
    format!("{}-{}-{}", state.cluster, event.number, event.at.as_second())
}

/// The result has at most `bytes`, including the mark.
fn cut(mut text: String, bytes: usize) -> String {
    const MARK: char = '…';
    if text.len() > bytes {
        text.truncate(text.floor_char_boundary(bytes - MARK.len_utf8()));
        text.push(MARK);
    }
    text
}

/// Unlike the list of events, a notification must make sense on its own.
fn text(state: &ClusterState, event: &Event) -> String {
    if let FactOrText::Fact(EventDetail::LateCrash { crash, .. }) = &event.what
        && let Some(app) = event.app.as_ref().and_then(|name| state.apps.get(name))
        && let Some(report) = app.recent_crashes(event.at).find(|report| report.crash == *crash)
    {
        return words::late_crash_note(state, app, report).line();
    }
    let rollout = event.rollout.and_then(|id| state.rollout(id).ok());
    let Some(rollout) = rollout else { return words::event(event, state) };
    let outcome = match &rollout.phase {
        _ if Topic::of(event) == Some(Topic::RolloutStarted) => {
            let commit =
                state.commit_of(&rollout.plan.to).map(|commit| format!(": {}", words::commit(commit)));
            format!("started{}", commit.unwrap_or_default())
        }
        Phase::Reverted { reason } => format!("was rolled back: {}", words::halt_reason(reason, state)),
        Phase::Held { reason, .. } | Phase::NeedsOperator { reason: Some(reason), .. } => {
            format!("needs an operator: {}", words::halt_reason(reason, state))
        }
        Phase::NeedsOperator { .. } => "needs an operator".to_owned(),
        Phase::Refused { reasons } => format!("was refused{}", refusals(state, reasons)),
        Phase::Completed => "completed".to_owned(),
        // It has continued since the event.
        Phase::Preparing
        | Phase::Rolling
        | Phase::Committing { .. }
        | Phase::Halted { .. }
        | Phase::Reverting { .. } => {
            return words::event(event, state);
        }
    };
    format!(
        "{} {} of {} to {} {outcome}",
        kind(rollout),
        rollout.id,
        rollout.plan.app,
        rollout.plan.to.version
    )
}

/// Most nodes refuse for the same reason, so the first one stands for the others.
fn refusals(state: &ClusterState, reasons: &[Refusal]) -> String {
    let [first, others @ ..] = reasons else { return String::new() };
    let node = first.node.map(|node| format!("{}: ", state.of(node))).unwrap_or_default();
    let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
    format!(": {node}{}: {}{more}", CheckName::from(first.check.as_str()).label(), words::refusal(first))
}

fn kind(rollout: &Rollout) -> &'static str {
    match rollout.plan.purpose {
        Purpose::Roll => "rollout",
        Purpose::Rollback => "rollback",
        Purpose::CatchUp => "catch-up",
    }
}

/// Slack's mentions and links need `<`. Other chats act on a plain `@name` and on Markdown's `[text](url)`, which a
/// zero-width space prevents.
fn chat_line(text: &str) -> String {
    let text = text.replace(words::is_display_control, " ").replace("](", "]\u{200b}(");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_mention_anybody_or_fake_another_line() {
        assert_eq!(chat_line("<!channel> &lt; @here\nx"), "&lt;!channel&gt; &amp;lt; @\u{200b}here x");
    }

    #[test]
    fn text_cannot_hide_a_link_or_reorder_a_line() {
        assert_eq!(chat_line("![a](http://b) c\u{202e}d\u{2067}e"), "![a]\u{200b}(http://b) c d e");
    }

    #[test]
    fn a_cut_is_marked_and_splits_no_character() {
        assert_eq!([8, 7, 6].map(|bytes| cut("üüüü".to_owned(), bytes)), ["üüüü", "üü…", "ü…"]);
    }
}
