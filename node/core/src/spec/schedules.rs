//! Reads `[[schedule]]`: commands that run on one host at the times of a cron expression.

use super::check;
use crate::toml_reader::Section;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The state keeps the output of each schedule's last runs, so their number is limited.
const MAX_SCHEDULES: usize = 20;
const MAX_NAME: usize = 40;
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(7 * 24);
const DEFAULT_TIMEOUT: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Also names a directory on the hosts.
    pub name: String,
    pub times: Times,
    /// As the arguments of `relupctl run`.
    pub run: Vec<String>,
    pub timeout: Duration,
}

/// When a schedule fires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Times {
    pub cron: String,
    /// An IANA name. Its rules are a host's, so the state machine never evaluates it.
    pub time_zone: String,
}

/// A cron expression with the rules of its time zone.
///
/// An expression with fixed times fires once when the clocks change: at the end of a skipped hour, and in the first pass
/// of a repeated one. An expression with `*` or `/` in its minutes or hours keeps its interval.
#[derive(Clone, Debug)]
pub struct Calendar {
    cron: Cron,
    zone: TimeZone,
}

impl Calendar {
    /// Fails if `cron` is not an expression with five fields, or a name such as `@daily`.
    pub fn new(cron: &str, zone: TimeZone) -> Result<Self, String> {
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        Ok(Self { cron: parser.parse(cron).map_err(|error| error.to_string())?, zone })
    }

    /// The first firing after this time.
    #[must_use]
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        let after = Timestamp::from_second(after.as_second()).ok()?.to_zoned_datetime(self.zone.clone());
        Some(self.cron.find_next_occurrence(&after, false).ok()?.timestamp())
    }
}

pub(super) fn schedules(root: &mut Section<'_, '_>) -> Vec<Schedule> {
    let mut schedules: Vec<Schedule> = Vec::new();
    for mut section in root.sections("schedule") {
        let name = name(&mut section, &schedules);
        let cron = cron(&mut section);
        let time_zone =
            section.string("time_zone").map_or_else(|| "UTC".to_owned(), |zone| zone.trim().to_owned());
        let run = run(&mut section);
        let timeout = section.duration("timeout", TIMEOUTS, DEFAULT_TIMEOUT);
        if let (Some(name), Some(cron)) = (name, cron) {
            schedules.push(Schedule { name, times: Times { cron, time_zone }, run, timeout });
        }
        section.finish();
    }
    if schedules.len() > MAX_SCHEDULES {
        root.reject("schedule", format_args!("an app can have at most {MAX_SCHEDULES} schedules"));
    }
    schedules
}

fn name(section: &mut Section<'_, '_>, earlier: &[Schedule]) -> Option<String> {
    let name = section.required("name", "\"nightly-report\"")?;
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '_';
    if name.len() > MAX_NAME
        || !name.starts_with(|c: char| c.is_ascii_alphanumeric())
        || !name.chars().all(is_allowed)
    {
        let allowed = "lower-case letters, digits, `-` and `_`, starting with a letter or digit";
        section.reject("name", format_args!("{name:?} is not a name; use up to {MAX_NAME} {allowed}"));
    } else if earlier.iter().any(|other| other.name == name) {
        section.reject("name", format_args!("{name:?} is taken; give each schedule a unique name"));
    }
    Some(name)
}

fn cron(section: &mut Section<'_, '_>) -> Option<String> {
    let cron = Vec::from_iter(section.required("cron", "\"30 2 * * *\"")?.split_whitespace()).join(" ");
    match Calendar::new(&cron, TimeZone::UTC) {
        Ok(calendar) if calendar.next(Timestamp::UNIX_EPOCH).is_some() => {}
        Ok(_) => section.reject("cron", format_args!("{cron:?} never fires; check its day and month")),
        Err(error) => section.reject(
            "cron",
            format_args!(
                "{cron:?}: {}; write minute, hour, day, month and weekday, as in \"30 2 * * *\"",
                error.trim_end_matches('.')
            ),
        ),
    }
    Some(cron)
}

fn run(section: &mut Section<'_, '_>) -> Vec<String> {
    const EXAMPLES: &str = "[\"eval\", \"Shop.Reports.send()\"] or [\"bin/report\"]";
    let is_set = section.has("run");
    let Some(run) = section.strings("run") else {
        if !is_set {
            section.reject("run", format_args!("missing; add e.g. {EXAMPLES}"));
        }
        return Vec::new();
    };
    match Vec::from_iter(run.iter().map(String::as_str))[..] {
        ["eval", _, ..] => {}
        [program, ..] if program.contains('/') && !program.contains(' ') => {
            if let Err(error) = check::is_plain(program).and_then(|()| check::relative_program(program)) {
                section.reject("run", error);
            }
        }
        _ => section.reject(
            "run",
            format_args!("expected `eval` or a program in the release, then each argument, as in {EXAMPLES}"),
        ),
    }
    run
}
