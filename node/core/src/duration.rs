//! Durations as users write and read them, such as `1m 30s`.
//!
//! jiff's syntax would refuse `1.5d`, `2M` and `30s 1m`, which specs and scripts may contain. The printed form is
//! frozen, because 0.1.0 stored it in messages.

use std::time::Duration;

const SECOND: u128 = 1_000_000_000;
const DAY: u128 = 86_400 * SECOND;

/// Each unit's length in nanoseconds, and its names. The first name is the printed one.
const UNITS: [(u128, &[&str]); 9] = [
    (DAY * 36_525 / 100, &["year", "years", "yr", "yrs", "y"]),
    (DAY * 3_044 / 100, &["month", "months", "M"]),
    (DAY, &["day", "days", "d"]),
    (3_600 * SECOND, &["h", "hr", "hrs", "hour", "hours"]),
    (60 * SECOND, &["m", "min", "mins", "minute", "minutes"]),
    (SECOND, &["s", "sec", "secs", "second", "seconds"]),
    (1_000_000, &["ms", "msec", "millis"]),
    (1_000, &["us", "usec", "µs"]),
    (1, &["ns", "nsec", "nanos"]),
];

/// Weeks are accepted, but printed as days.
const WEEK: (u128, &[&str]) = (7 * DAY, &["week", "weeks", "wk", "wks", "w"]);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a duration such as 500ms, 30s, \"1m 30s\", 2h or 7d")]
pub struct InvalidDuration;

/// Parses a sum of numbers with units, in any order. Only `0` needs no unit.
pub fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let nanoseconds = sum_of_terms(text.trim()).ok_or(InvalidDuration)?;
    if nanoseconds > Duration::MAX.as_nanos() {
        return Err(InvalidDuration);
    }
    Ok(Duration::from_nanos_u128(nanoseconds))
}

/// Returns the nanoseconds in a text of one or more terms.
fn sum_of_terms(mut text: &str) -> Option<u128> {
    let mut sum = 0u128;
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        let (name, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
        let (unit, _) = UNITS.iter().chain([&WEEK]).find(|(_, names)| names.contains(&name))?;
        sum = sum.checked_add(times(number.trim(), *unit)?)?;
        if rest.is_empty() {
            return Some(sum);
        }
        text = rest;
    }
}

/// Multiplies a decimal number by `unit` in integers, so that `0.1s` is exact.
fn times(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let scaled: u128 = format!("{whole}{fraction}").parse().ok()?;
    Some(scaled.checked_mul(unit)? / 10u128.checked_pow(fraction.len().try_into().ok()?)?)
}

/// Prints a duration exactly, as in `2days 1h 500ms`.
#[must_use]
pub fn format(duration: Duration) -> String {
    let (mut rest, mut terms) = (duration.as_nanos(), Vec::new());
    for (unit, names) in UNITS {
        let count = rest / unit;
        rest %= unit;
        if count > 0 {
            let plural = if count > 1 && unit >= DAY { "s" } else { "" };
            terms.push(format!("{count}{}{plural}", names[0]));
        }
    }
    if terms.is_empty() { "0s".to_owned() } else { terms.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_that_released_versions_took_keeps_its_length() {
        for (text, milliseconds) in [
            ("0", 0),
            ("500ms", 500),
            ("0.1s", 100),
            (" 1m 30s ", 90_000),
            ("1m30s", 90_000),
            ("30s 1m", 90_000),
            ("1 minute 30 seconds", 90_000),
            ("1.5d", 129_600_000),
            ("2w", 1_209_600_000),
            ("1M", 2_630_016_000),
            ("1y", 31_557_600_000),
            ("2000µs", 2),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(milliseconds)), "{text}");
        }
    }

    #[test]
    fn anything_else_is_refused() {
        let too_long = format!("{}y", "9".repeat(50));
        for text in [
            "",
            "30",
            "s",
            "1m 30",
            "1 30s",
            "-1s",
            "+1s",
            "1.s",
            ".5s",
            "1,5s",
            "1H",
            "1e3s",
            "999999999999y",
            &too_long,
        ] {
            assert_eq!(parse(text), Err(InvalidDuration), "{text}");
        }
    }

    #[test]
    fn a_printed_duration_has_the_released_form_and_parses_back() {
        for text in ["0s", "1m 30s", "1day 2h", "8days", "1year 2months 3days 4h 5m 6s 7ms 8us 9ns"] {
            assert_eq!(format(parse(text).unwrap()), text);
        }
        assert_eq!(parse(&format(Duration::MAX)), Ok(Duration::MAX));
    }
}
