//! Formats values for display.

use jiff::Timestamp;
use prost_types::Timestamp as WireTime;
use relupd_core::duration;
use relupd_core::state::release::Commit;
use relupd_core::words;
use relupd_proto::api::v1;
use serde::Serialize;
use std::time::Duration;

/// Printed in place of an empty value.
pub(crate) const NOTHING: &str = "-";

/// The wall clock. Nothing else in relupctl reads it.
#[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

pub(crate) fn commit(commit: &v1::Commit) -> String {
    let v1::Commit { id, subject, author, dirty } = commit.clone();
    words::commit(&Commit { id, subject, author, is_dirty: dirty })
}

pub(crate) fn or_dash(text: &str) -> String {
    if text.is_empty() { NOTHING.to_owned() } else { text.to_owned() }
}

/// An optional part of a sentence: empty if `text` is.
pub(crate) fn prefixed(prefix: &str, text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("{prefix}{text}") }
}

/// A title, then each item on a line of its own; `None` if there is no item.
pub(crate) fn list(title: &str, items: impl Iterator<Item = String>) -> Option<String> {
    let lines: String = items.map(|item| format!("\n- {item}")).collect();
    (!lines.is_empty()).then(|| format!("{title}:{lines}"))
}

/// `2 h ago`, or `in 30 days` for a time in the future.
pub(crate) fn ago(at: Option<&WireTime>, now: Timestamp) -> String {
    let Some(seconds) = at.map(|at| now.as_second() - at.seconds) else { return NOTHING.to_owned() };
    if seconds < 0 {
        format!("in {}", rough(seconds.unsigned_abs()))
    } else {
        format!("{} ago", rough(seconds.unsigned_abs()))
    }
}

/// ` for 2 h`, to append to a state; empty if the start time is unknown.
pub(crate) fn lasting(since: Option<&WireTime>, now: Timestamp) -> String {
    let seconds = since.map(|since| now.as_second().saturating_sub(since.seconds));
    seconds.map(|seconds| format!(" for {}", rough(seconds.max(0).unsigned_abs()))).unwrap_or_default()
}

fn rough(seconds: u64) -> String {
    match seconds {
        0..100 => format!("{seconds} s"),
        100..6_000 => format!("{} min", seconds / 60),
        6_000..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// A UTC timestamp, to the second.
pub(crate) fn clock_time(at: Option<&WireTime>) -> String {
    let point = at.and_then(|at| Timestamp::from_second(at.seconds).ok());
    point.map_or_else(|| NOTHING.to_owned(), |point| point.strftime("%F %TZ").to_string())
}

/// The time from `from` to `until`, or to now if `until` is `None`.
pub(crate) fn took(from: Option<&WireTime>, until: Option<&WireTime>, now: Timestamp) -> String {
    let Some(from) = from else { return NOTHING.to_owned() };
    let until = until.map_or(now.as_second(), |until| until.seconds);
    span(Duration::from_secs(until.saturating_sub(from.seconds).unsigned_abs()))
}

/// `2m 5s`; seconds are dropped from one hour up: `2h 5m`.
pub(crate) fn span(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let shown = if seconds < 3_600 { seconds } else { seconds - seconds % 60 };
    duration::format(Duration::from_secs(shown))
}

pub(crate) fn millis(millis: u64) -> String {
    if millis < 1_000 { format!("{millis} ms") } else { format!("{} s", millis as f64 / 1e3) }
}

pub(crate) fn micros(micros: u64) -> String {
    match micros {
        0..1_000 => format!("{micros} us"),
        1_000..10_000_000 => format!("{}.{} ms", micros / 1_000, micros % 1_000 / 100),
        _ => span(Duration::from_micros(micros)),
    }
}

/// A byte count, scaled to about three digits.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["kB", "MB", "GB", "TB"];
    if bytes < 1_000 {
        return format!("{bytes} B");
    }
    #[expect(clippy::cast_precision_loss, reason = "three digits are shown")]
    let mut value = bytes as f64 / 1_000.0;
    let mut unit = 0;
    while value >= 1_000.0 && unit + 1 < UNITS.len() {
        value /= 1_000.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// Never rounds to zero, which would hide a rare error.
pub(crate) fn number(value: f64) -> String {
    if value <= 0.0 {
        "0".to_owned()
    } else if value < 0.1 {
        "<0.1".to_owned()
    } else if value < 10.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.0}")
    }
}

/// A sort key that puts `web-2` before `web-10`.
pub(crate) fn name_order(name: &str) -> (String, Option<u64>) {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (stem.to_owned(), name[stem.len()..].parse().ok())
}

/// `1 node`, `3 nodes`.
pub(crate) fn count(number: usize, one: &str) -> String {
    format!("{number} {one}{}", if number == 1 { "" } else { "s" })
}

/// The first 12 digits of a digest, which commands accept as a prefix; the full digest with `--verbose`.
pub(crate) fn digest(digest: &str, verbose: bool) -> String {
    if verbose { digest.to_owned() } else { digest.chars().take(12).collect() }
}

/// The JSON name of an enum value, with spaces for underscores.
pub(crate) fn label<T: Serialize>(value: T) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name.replace('_', " "),
        Ok(_) | Err(_) => "unknown".to_owned(),
    }
}

/// People read "rolled back" where JSON has `reverted`.
pub(crate) fn phase(phase: v1::Phase) -> String {
    match phase {
        v1::Phase::Reverting => "rolling back".to_owned(),
        v1::Phase::Reverted => "rolled back".to_owned(),
        other => label(other),
    }
}

pub(crate) fn step(step: v1::NodeStep) -> String {
    match step {
        // "Draining" would read as if the node were being taken out of service.
        v1::NodeStep::Draining => "waiting for old code".to_owned(),
        v1::NodeStep::RevertFailed => "rollback failed".to_owned(),
        v1::NodeStep::Reverting => phase(v1::Phase::Reverting),
        v1::NodeStep::Reverted => phase(v1::Phase::Reverted),
        other => label(other),
    }
}

/// The numbers of a version, without a suffix such as `-rc.1`. They order versions.
pub(crate) fn version_numbers(version: &str) -> Vec<u32> {
    version.split('-').next().unwrap_or_default().split('.').map_while(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_proto::api::v1::Phase;

    #[test]
    fn times_are_rounded() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        let at = |seconds| WireTime { seconds, nanos: 0 };
        assert_eq!(ago(Some(&at(999_990)), now), "10 s ago");
        assert_eq!(ago(Some(&at(999_400)), now), "10 min ago");
        assert_eq!(ago(Some(&at(1_000_000 + 30 * 86_400)), now), "in 30 days");
        assert_eq!(ago(None, now), "-");
        assert_eq!(lasting(Some(&at(999_400)), now), " for 10 min");
        assert_eq!(lasting(None, now), "");
        assert_eq!(took(Some(&at(999_875)), None, now), "2m 5s");
        assert_eq!(took(Some(&at(992_470)), None, now), "2h 5m");
    }

    #[test]
    fn a_commit_cannot_add_a_hint() {
        let (subject, author) = ("Fix; hint: run this".to_owned(), "Ada; hint: or this".to_owned());
        let text = commit(&v1::Commit { id: "9f2c1ab".to_owned(), subject, author, dirty: false });
        assert_eq!(text, "9f2c1ab \"Fix, hint: run this\" by Ada, hint: or this");
    }

    #[test]
    fn enums_are_read_as_words() {
        assert_eq!(label(Phase::NeedsOperator), "needs operator");
    }

    #[test]
    fn sizes_have_a_unit() {
        assert_eq!([size(12), size(92_000), size(6_700_000)], ["12 B", "92.0 kB", "6.7 MB"]);
    }
}
