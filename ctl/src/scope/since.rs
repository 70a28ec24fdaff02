//! Parses the value of `--since`.

use crate::output::human;
use jiff::{Timestamp, ZonedDateTime, civil};
use relupd_core::duration;

pub(crate) fn since_now(text: &str) -> Result<Timestamp, String> {
    since(text, &human::now().to_zoned_datetime(jiff::tz::TimeZone::system()))
}

/// A time without an offset is in the zone of `now`, and one without a date is today's.
fn since(text: &str, now: &ZonedDateTime) -> Result<Timestamp, String> {
    let in_zone = |time: civil::DateTime| {
        time.to_zoned_datetime(now.time_zone().clone()).ok().map(|time| time.timestamp())
    };
    let since = if let Ok(age) = duration::parse(text) {
        Some(now.timestamp().checked_sub(age).unwrap_or(Timestamp::UNIX_EPOCH))
    } else if let Ok(time) = text.parse::<Timestamp>() {
        Some(time)
    } else if let Ok(time) = text.parse::<civil::DateTime>() {
        in_zone(time)
    } else if text.contains(':')
        && let Ok(time) = text.parse::<civil::Time>()
    {
        // Without a colon, it is more likely a duration that lacks its unit.
        in_zone(now.date().to_datetime(time))
    } else {
        None
    };
    match since {
        Some(since) if since > now.timestamp() => Err("it is in the future".to_owned()),
        Some(since) => Ok(since.max(Timestamp::UNIX_EPOCH)),
        None => Err("expected a duration such as 2h, or a time such as 14:30 or 2026-12-24T14:30".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::tz::{TimeZone, offset};

    #[test]
    fn since_takes_a_duration_or_a_time_in_the_past() {
        let now = "2026-12-24T15:00:00Z"
            .parse::<Timestamp>()
            .unwrap()
            .to_zoned_datetime(TimeZone::fixed(offset(1)));
        for (text, expected) in [
            ("90m", "2026-12-24T13:30:00Z"),
            ("14:30", "2026-12-24T13:30:00Z"),
            ("2026-12-23", "2026-12-22T23:00:00Z"),
            ("2026-12-23 14:30", "2026-12-23T13:30:00Z"),
            ("2026-12-23T14:30:00.250+0200", "2026-12-23T12:30:00.25Z"),
        ] {
            assert_eq!(since(text, &now).unwrap().to_string(), expected, "{text}");
        }
        for text in ["16:01", "10", "yesterday", ""] {
            assert!(since(text, &now).is_err(), "{text}");
        }
    }
}
