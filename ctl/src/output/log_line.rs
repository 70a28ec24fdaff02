//! Shortens a line of an app's log for people. JSON keeps the whole line.

use regex::Regex;
use std::sync::LazyLock;

/// The journal's time, the source, and the time that the app's logger has written.
static TWO_TIMES: LazyLock<Regex> = LazyLock::new(|| {
    let journal = r"\d{4}-\d\d-\d\dT\d\d:(\d\d):(\d\d)\.\d{3}[+-]\d{4} (?:slot b: )?";
    let logger = r"(?:\d{4}-\d\d-\d\d[T ])?\d\d:(\d\d):(\d\d)(?:[.,]\d+)?(?:Z|[+-]\d\d:?\d\d)? ";
    Regex::new(&format!("(?-u)^({journal}){logger}")).expect("it is valid")
});

/// Removes the logger's time if it only repeats the journal's.
pub(crate) fn with_one_time(line: &str) -> String {
    let Some(found) = TWO_TIMES.captures(line) else { return line.to_owned() };
    let (both, [journal, minute, second, own_minute, own_second]) = found.extract();
    let number = |digits: &str| digits.parse::<i64>().unwrap_or_default();
    let difference = (number(minute) - number(own_minute)) * 60 + number(second) - number(own_second);
    // The app may use another time zone. Zones differ by multiples of 15 minutes.
    if difference.rem_euclid(15 * 60) > 1 {
        return line.to_owned();
    }
    format!("{journal}{}", &line[both.len()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_time_is_removed() {
        let journal = "1970-01-01T00:01:00.250+0000";
        for (message, expected) in [
            ("00:00:59.998 [info] up", "[info] up"),
            ("slot b: 1970-01-01T05:31:00.249+05:30 notice: up", "slot b: notice: up"),
            ("00:05:00 is booked", "00:05:00 is booked"),
        ] {
            assert_eq!(with_one_time(&format!("{journal} {message}")), format!("{journal} {expected}"));
        }
    }
}
