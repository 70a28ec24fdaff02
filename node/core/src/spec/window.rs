//! Deploy windows: the times of the week at which rollouts may start.

use crate::{Message, message};
use jiff::civil::DateTime;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const DAY_MINUTES: u16 = 24 * 60;

/// Such as `Mon-Thu 09:00-16:00 Europe/Berlin`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub text: String,
    /// The days on which it opens, from Monday.
    days: [bool; 7],
    /// In minutes after midnight. A window that ends before it begins closes on the next day.
    from: u16,
    until: u16,
    /// An IANA name. Its rules are a host's, so the state machine never evaluates it.
    pub zone: String,
}

impl Window {
    /// `local` is the time in the window's zone.
    #[must_use]
    pub fn is_open(&self, local: DateTime) -> bool {
        let day = usize::from(local.weekday().to_monday_zero_offset().unsigned_abs());
        let minute = u16::from(local.hour().unsigned_abs()) * 60 + u16::from(local.minute().unsigned_abs());
        if self.from < self.until {
            self.days[day] && (self.from..self.until).contains(&minute)
        } else {
            (self.days[day] && minute >= self.from) || (self.days[(day + 6) % 7] && minute < self.until)
        }
    }

    /// Refuses `9:00-5:00`, which lasts overnight but was probably meant to end in the afternoon. Parsing accepts it,
    /// because clusters have stored such windows.
    pub fn check_unambiguous(&self) -> Result<(), Message> {
        let times = self.text.rsplit(' ').nth(1).and_then(|times| times.split_once('-'));
        let Some((from, until)) = times else { return Ok(()) };
        let fits_12_hours = until.len() == "5:00".len() && self.until >= 60 && self.from < 13 * 60;
        if self.from < self.until || !fits_12_hours {
            return Ok(());
        }
        Err(message!(
            "{:?} is ambiguous: times use the 24-hour clock", self.text;
            hint: "write {from}-{}:{:02} to end in the afternoon, or {from}-0{until} to end on the next morning",
            self.until / 60 + 12, self.until % 60
        ))
    }
}

impl FromStr for Window {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |what: &str| format!("{text:?}: {what}, as in \"Mon-Thu 09:00-16:00 Europe/Berlin\"");
        let words: Vec<&str> = text.split_whitespace().collect();
        let [days @ .., times, zone] = &words[..] else {
            return Err(invalid("expected days, times and a zone"));
        };
        let is_zone = |c: char| c.is_ascii_alphanumeric() || "/_+-".contains(c);
        if !zone.starts_with(|c: char| c.is_ascii_alphabetic()) || !zone.chars().all(is_zone) {
            return Err(invalid("expected a time zone at the end"));
        }
        let times = times.split_once('-').and_then(|(from, until)| minutes(from).zip(minutes(until)));
        let (from, until) = times
            .filter(|(from, until)| from != until && *from < DAY_MINUTES)
            .ok_or_else(|| invalid("expected two different times from 00:00 to 24:00"))?;
        let days = parse_days(&days.concat()).ok_or_else(|| invalid("expected days from Mon to Sun"))?;
        Ok(Self { text: words.join(" "), days, from, until, zone: (*zone).to_owned() })
    }
}

fn minutes(time: &str) -> Option<u16> {
    let (hour, minute) = time.split_once(':').filter(|(_, minute)| minute.len() == 2)?;
    let (hour, minute): (u8, u8) = (hour.parse().ok()?, minute.parse().ok()?);
    Some(u16::from(hour) * 60 + u16::from(minute)).filter(|total| minute < 60 && *total <= DAY_MINUTES)
}

fn parse_days(text: &str) -> Option<[bool; 7]> {
    let number = |name: &str| DAYS.iter().position(|day| day.eq_ignore_ascii_case(name));
    let mut days = [false; 7];
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (number(first)?, number(last)?);
        (0..=(last + 7 - first) % 7).for_each(|offset| days[(first + offset) % 7] = true);
    }
    Some(days)
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::civil::date;

    #[test]
    fn a_window_includes_its_start_and_may_span_midnight_and_the_weekend() {
        // 1 June 2026 is a Monday.
        for (window, day, hour, minute, is_open) in [
            ("Mon-Thu 09:00-16:00 UTC", 1, 9, 0, true),
            ("Mon-Thu 09:00-16:00 UTC", 4, 16, 0, false),
            ("Mon-Thu 09:00-16:00 UTC", 5, 10, 0, false),
            ("sun 22:00-2:00 UTC", 1, 1, 59, true),
            ("sun 22:00-2:00 UTC", 7, 1, 0, false),
            ("Wed, Sat-Mon 00:00-24:00 UTC", 7, 23, 59, true),
            ("Wed, Sat-Mon 00:00-24:00 UTC", 2, 0, 0, false),
        ] {
            let local = date(2026, 6, day).at(hour, minute, 0, 0);
            assert_eq!(window.parse::<Window>().unwrap().is_open(local), is_open, "{window} at {local}");
        }
    }

    #[test]
    fn only_times_that_read_like_a_12_hour_clock_are_ambiguous() {
        let check =
            |times: &str| format!("Mon-Fri {times} UTC").parse::<Window>().unwrap().check_unambiguous();
        for times in ["9:00-5:00", "09:00-5:30", "12:30-1:00"] {
            assert!(check(times).is_err(), "{times}");
        }
        for times in ["22:00-06:00", "13:00-2:00", "9:00-05:00", "9:00-17:00", "1:00-5:00", "9:00-0:30"] {
            assert_eq!(check(times), Ok(()), "{times}");
        }
        let problem = check("9:00-5:30").unwrap_err().line();
        assert!(problem.contains("9:00-17:30") && problem.contains("9:00-05:30"), "{problem}");
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, expected) in [
            ("", "days, times and a zone"),
            ("Mon 09:00-16:00", "time zone"),
            ("09:00-16:00 UTC", "days from"),
            ("Mon–Thu 09:00-16:00 UTC", "days from"),
            ("Mon 9-16 UTC", "two different times"),
            ("Mon 09:00-24:01 UTC", "two different times"),
            ("Mon 09:00-16:00 ../etc", "time zone"),
        ] {
            assert!(text.parse::<Window>().unwrap_err().contains(expected), "{text}");
        }
    }
}
