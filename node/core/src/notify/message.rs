//! The ID and the body of a webhook's message.

use crate::state::ClusterState;
use crate::state::event::Event;
use crate::state::purpose::Purpose;
use crate::state::rollout::{Phase, Rollout};
use crate::state::webhook::{Message, Topic, Webhook};
use crate::words::{self, Names as _};
use serde_json::{Value, json};

/// The other events of a chat message are only counted.
const CHAT_LINES: usize = 10;
const CHAT_LINE_BYTES: usize = 300;

/// The same for every attempt. The time sets it apart after the cluster was restored from a backup.
#[must_use]
pub fn id(state: &ClusterState, name: &str, webhook: &Webhook) -> String {
    webhook.sending().last().map(|last| format!("{}-{name}", event_id(state, last))).unwrap_or_default()
}

fn event_id(state: &ClusterState, event: &Event) -> String {
    format!("{}-{}-{}", state.cluster, event.number, event.at.as_second())
}

#[must_use]
pub fn body(state: &ClusterState, name: &str, webhook: &Webhook) -> String {
    let dropped = webhook.message.map_or(0, |Message { dropped, .. }| dropped);
    if webhook.settings.is_chat {
        let mut events: Vec<&Event> = webhook.sending().collect();
        let more = events.len().saturating_sub(CHAT_LINES) as u64 + dropped;
        if more > 0 {
            // The lines that fit go to problems first.
            events.sort_by_key(|event| {
                matches!(Topic::of(event), Some(Topic::RolloutStarted | Topic::RolloutCompleted))
            });
        }
        let lines = events.iter().take(CHAT_LINES).map(|event| chat_line(&text(state, event)));
        let more = (more > 0).then(|| format!("and {more} more; see relupctl events"));
        return json!({ "text": lines.chain(more).collect::<Vec<_>>().join("\n"), "mrkdwn": false })
            .to_string();
    }
    let event = |event: &Event| {
        let rollout = event.rollout.and_then(|id| state.rollout(id).ok());
        json!({
            "id": event_id(state, event),
            "type": Topic::of(event).map(Topic::name),
            "at": event.at,
            "app": event.app,
            "node": event.node.map(|node| state.of(node)),
            "rollout": event.rollout.map(|id| id.to_string()),
            "kind": rollout.map(kind),
            "version": rollout.map(|rollout| rollout.plan.to.version.to_string()),
            "text": text(state, event),
        })
    };
    let events: Vec<Value> = webhook.sending().map(event).collect();
    json!({ "id": id(state, name, webhook), "cluster": state.cluster.to_string(), "events": events, "dropped": dropped }).to_string()
}

/// Unlike the list of events, a notification must make sense on its own.
fn text(state: &ClusterState, event: &Event) -> String {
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
        Phase::Refused { .. } => "was refused".to_owned(),
        _ => "completed".to_owned(),
    };
    format!(
        "{} {} of {} to {} {outcome}",
        kind(rollout),
        rollout.id,
        rollout.plan.app,
        rollout.plan.to.version
    )
}

fn kind(rollout: &Rollout) -> &'static str {
    match rollout.plan.purpose {
        Purpose::Roll => "rollout",
        Purpose::Return => "rollback",
        Purpose::CatchUp => "catch-up",
    }
}

/// Slack's mentions and links need `<`. Other chats act on a plain `@name`, which a zero-width space prevents.
fn chat_line(text: &str) -> String {
    let text = text[..text.floor_char_boundary(CHAT_LINE_BYTES)].replace(char::is_control, " ");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_mention_anybody_or_fake_another_line() {
        assert_eq!(chat_line("<!channel> &lt; @here\nx"), "&lt;!channel&gt; &amp;lt; @\u{200b}here x");
    }
}
