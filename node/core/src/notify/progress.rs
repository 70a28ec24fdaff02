//! Decides what to post next, so that a message which the receiver refuses does not block its webhook.
//!
//! A refused message is split, and a refused event is cut and finally dropped. Nothing is lost until the receiver accepts
//! what replaces it, so a receiver that refuses everything loses nothing.
//!
//! The state records only whole messages. A new leader starts the message again, and repeats its parts with the same IDs.

use super::message::{Form, Part, WebhookMessage};
use super::schedule;
use crate::state::event::Event;
use crate::state::webhook::{DeliveryFailure, Topic};
use jiff::Timestamp;

const GONE: u16 = 410;
const TOO_MANY_REQUESTS: u16 = 429;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Post {
    pub id: String,
    pub body: String,
    /// The number of the event that is lost if the receiver accepts this.
    pub drops: Option<u64>,
}

/// Why a post was not accepted.
#[derive(Debug)]
pub struct PostFailure {
    /// Has neither the URL nor the response's body, which may repeat it.
    pub reason: String,
    /// `None` without a response.
    pub status: Option<u16>,
    pub retry_after: Option<String>,
}

impl From<String> for PostFailure {
    fn from(reason: String) -> Self {
        Self { reason, status: None, retry_after: None }
    }
}

/// How far the leader has come with one webhook's message.
#[derive(Debug, Default)]
pub struct DeliveryProgress {
    /// The message's ID, and whether it is for a chat, which has other parts.
    message: (String, bool),
    /// Those that were not accepted yet. The last is next.
    parts: Vec<Part>,
    /// Failed attempts at this message. Unlike the state's count, `notify test` does not reset it.
    failures: u32,
    /// Whether a part was accepted since the last failure.
    has_advanced: bool,
}

impl DeliveryProgress {
    /// `None` once the receiver has accepted all of the message.
    pub fn next_post(&mut self, message: &WebhookMessage<'_>) -> Option<Post> {
        let current = (message.id(&message.whole()), message.webhook.settings.is_chat);
        if self.message != current {
            *self = Self { message: current, parts: vec![message.whole()], ..Self::default() };
        }
        loop {
            let part = self.parts.last()?.clone();
            let body = message.body(&part);
            if body.len() <= message.largest_body() || !self.shrink(message) {
                let drops = message.dropped_by(&part).map(|event| event.number);
                return Some(Post { id: message.id(&part), body, drops });
            }
        }
    }

    /// Takes the result of the last post. Returns the failure to record, or `None` to continue at once.
    pub fn record(
        &mut self,
        message: &WebhookMessage<'_>,
        result: Result<(), PostFailure>,
        now: Timestamp,
    ) -> Option<DeliveryFailure> {
        let Err(PostFailure { reason, status, retry_after }) = result else {
            self.has_advanced = true;
            let dropped: &Event = message.dropped_by(&self.parts.pop()?)?;
            // Otherwise `notify test` would report that the test was accepted.
            return (Topic::of(dropped) == Some(Topic::Test)).then(|| {
                schedule::failure(None, "the receiver refused the test event".to_owned(), None, now)
            });
        };
        let can_split = self.parts.last().is_some_and(|part| part.events.len() > 1);
        let needed = failures_before_shrinking(status, can_split);
        if needed.is_some_and(|needed| self.failures >= needed) && self.shrink(message) {
            return None;
        }
        self.failures = self.failures.saturating_add(1);
        // A rate limit may allow too few requests to get this far again.
        if status != Some(TOO_MANY_REQUESTS) {
            self.undo_shrinking(message);
        }
        // A receiver that accepts some parts between its failures is not down, so the backoff starts again.
        let has_advanced = std::mem::take(&mut self.has_advanced);
        let earlier = if has_advanced { None } else { message.webhook.failure.as_ref() };
        Some(match status {
            Some(GONE) => schedule::gone(earlier, reason, now),
            _ => schedule::failure(earlier, reason, retry_after.as_deref(), now),
        })
    }

    /// Replaces the next part with something smaller, if there is anything.
    fn shrink(&mut self, message: &WebhookMessage<'_>) -> bool {
        let smaller = self.parts.last().map(|part| message.smaller(part)).unwrap_or_default();
        if smaller.is_empty() {
            return false;
        }
        self.parts.pop();
        self.parts.extend(smaller.into_iter().rev());
        true
    }

    /// The receiver may be repaired before the next attempt, and must then get everything.
    fn undo_shrinking(&mut self, message: &WebhookMessage<'_>) {
        match self.parts.last_mut() {
            Some(next) if next.events.start > 0 => next.form = Form::Full,
            _ => self.parts = vec![message.whole()],
        }
    }
}

/// How many attempts must have failed before this status is blamed on the content; `None` if it never is. Splitting loses
/// nothing, so it needs less evidence than cutting or dropping an event.
const fn failures_before_shrinking(status: Option<u16>, can_split: bool) -> Option<u32> {
    // Some servers close the connection on a large body.
    let Some(status) = status else { return if can_split { Some(5) } else { None } };
    match status {
        413 => Some(0),
        // These are about the URL, the credentials or the time.
        401 | 404 | 405 | 407 | 408 | GONE | 425 | TOO_MANY_REQUESTS => None,
        // Usually the receiver is misconfigured or broken, but a firewall or a parser can answer so to a large body.
        403 => Some(5),
        500 | 502 => Some(if can_split { 5 } else { 8 }),
        400..=499 => Some(if can_split { 0 } else { 2 }),
        _ => None,
    }
}
