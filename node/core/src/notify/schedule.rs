//! When a webhook's next message or attempt is due.

use crate::state::webhook::{DeliveryFailure, Topic, Webhook};
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::{SignedDuration, Timestamp};

/// Events that follow each other this closely share a message, which waits at most `LONGEST_GROUPING` for more.
const QUIET: SignedDuration = SignedDuration::from_secs(3);
const LONGEST_GROUPING: SignedDuration = SignedDuration::from_secs(30);

const LONGEST_BACKOFF: SignedDuration = SignedDuration::from_mins(10);

/// A receiver's mistake must not silence a webhook for longer.
const LONGEST_RETRY_AFTER: SignedDuration = SignedDuration::from_hours(24);

#[derive(Debug, PartialEq, Eq)]
pub enum Due {
    Nothing,
    NewMessage,
    Attempt,
}

#[must_use]
pub fn due(webhook: &Webhook, now: Timestamp) -> Due {
    if webhook.message.is_some() {
        let waits = webhook.failure.as_ref().is_some_and(|failure| now < failure.retry_at);
        return if waits { Due::Nothing } else { Due::Attempt };
    }
    let Some((first, last)) = webhook.pending.front().zip(webhook.pending.back()) else {
        return Due::Nothing;
    };
    // The events' times are from other clocks, which may be ahead.
    let is_complete = now.duration_since(last.at).abs() >= QUIET
        || now.duration_since(first.at).abs() >= LONGEST_GROUPING
        || Topic::of(last) == Some(Topic::Test);
    if is_complete { Due::NewMessage } else { Due::Nothing }
}

/// Counts a failed attempt, and schedules the next one. `retry_after` is the response's header.
#[must_use]
pub fn failure(
    earlier: Option<&DeliveryFailure>,
    reason: String,
    retry_after: Option<&str>,
    now: Timestamp,
) -> DeliveryFailure {
    let attempts = earlier.map_or(1, |failure| failure.attempts.saturating_add(1));
    let backoff = SignedDuration::from_secs(1 << attempts.min(16)).min(LONGEST_BACKOFF);
    let asked = retry_after.and_then(|text| self::retry_after(text, LONGEST_RETRY_AFTER, now));
    let wait = backoff.max(asked.unwrap_or_default());
    DeliveryFailure { reason, attempts, retry_at: now.saturating_add(wait).unwrap_or(now) }
}

/// Reads a `Retry-After` header: seconds, which may have a fraction, or a date.
#[must_use]
pub fn retry_after(text: &str, longest: SignedDuration, now: Timestamp) -> Option<SignedDuration> {
    let date = || Some(DateTimeParser::new().parse_timestamp(text.trim()).ok()?.duration_since(now));
    let seconds = text.trim().parse::<f64>().ok().filter(|seconds| seconds.is_finite());
    let seconds = seconds.map(|seconds| seconds.ceil().clamp(0.0, longest.as_secs_f64()));
    Some(seconds.map(SignedDuration::from_secs_f64).or_else(date)?.clamp(SignedDuration::ZERO, longest))
}

/// Schedules the next attempt a day after status 410. It asks the sender to stop, but that may be a mistake.
#[must_use]
pub fn gone(earlier: Option<&DeliveryFailure>, reason: String, now: Timestamp) -> DeliveryFailure {
    let retry_at = now.saturating_add(LONGEST_RETRY_AFTER).unwrap_or(now);
    DeliveryFailure { retry_at, ..failure(earlier, reason, None, now) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_doubles_and_the_receiver_can_extend_it() {
        let wait = |attempts, header| {
            let earlier =
                DeliveryFailure { reason: String::new(), attempts, retry_at: Timestamp::UNIX_EPOCH };
            failure(Some(&earlier), String::new(), header, Timestamp::UNIX_EPOCH).retry_at.as_second()
        };
        assert_eq!([0, 1, 5, u32::MAX].map(|attempts| wait(attempts, None)), [2, 4, 64, 600]);
        let headers = ["90", "Thu, 01 Jan 1970 00:05:00 GMT", "0", "-5", "soon", "9223372036854775807"];
        assert_eq!(headers.map(|header| wait(0, Some(header))), [90, 300, 2, 2, 2, 86_400]);
        assert_eq!(["90.5", "NaN", "1e300"].map(|header| wait(0, Some(header))), [91, 2, 86_400]);
    }
}
