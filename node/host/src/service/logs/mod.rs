//! Reads the output of apps on this host, in parts that fit in a message. Apps that the daemon starts write to a log
//! file; the others write to systemd's journal.

pub(super) mod file;
pub(super) mod journal;
pub(crate) mod part;
pub mod requests;

use super::slots::{instance, second_unit};
use crate::redact::Redactor;
use file::Log;
use jiff::Timestamp;
use part::{LogError, PART, Start, text};
use regex::Regex;
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_core::spec::{AppSpec, ServiceKind};
use relupd_core::words::without_colours;
use relupd_proto::peer::v1::{LogPart, LogSearch};
use relupd_sys::durable::blocking;
use requests::RequestLogs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A last line without a newline is shown once its log has not changed for this long.
const SETTLED: Duration = Duration::from_secs(1);

/// The first part of the newest lines of an app, or the part after an earlier one.
pub async fn read(state_dir: &Path, app: &AppSpec, lines: u32, after: &str) -> Result<LogPart, LogError> {
    read_matching(state_dir, app, Start::Newest(lines), after, None).await
}

/// The lines that match in the next part. There may be none, although more parts follow.
pub async fn search(state_dir: &Path, app: &AppSpec, asked: LogSearch) -> Result<LogPart, LogError> {
    read_matching(state_dir, app, start_of(&asked)?, &asked.after, pattern_of(&asked)?).await
}

/// The same for the requests that the proxy has logged.
pub async fn search_requests(state_dir: &Path, app: &AppName, asked: LogSearch) -> Result<LogPart, LogError> {
    let start = start_of(&asked)?;
    let pattern = pattern_of(&asked)?;
    let redactor = Redactor::of(app.as_str());
    // The requests of both slots are in one log.
    let paths = [RequestLogs::new(state_dir).path(app), PathBuf::new()];
    blocking(move || {
        let mut part = read_slots(&paths, start, &asked.after)?;
        if let Start::Since(since) = start {
            part.text = requests::since(&part.text, since);
        }
        Ok(LogPart { text: shown(&part.text, &redactor, pattern.as_ref()), ..part })
    })
    .await
}

fn start_of(asked: &LogSearch) -> Result<Start, LogError> {
    let Some(second) = asked.since_second else { return Ok(Start::Newest(asked.lines)) };
    Timestamp::from_second(second).map(Start::Since).map_err(|error| LogError::Search(error.to_string()))
}

fn pattern_of(asked: &LogSearch) -> Result<Option<Regex>, LogError> {
    let pattern = (!asked.pattern.is_empty()).then(|| Regex::new(&asked.pattern)).transpose();
    pattern.map_err(|error| LogError::Search(error.to_string()))
}

async fn read_matching(
    state_dir: &Path,
    app: &AppSpec,
    start: Start,
    after: &str,
    pattern: Option<Regex>,
) -> Result<LogPart, LogError> {
    let part = match &app.service {
        ServiceKind::Systemd { unit } => {
            journal::read(&[unit, &second_unit(&app.name)], start, after).await?
        }
        ServiceKind::Child => {
            let log =
                |slot| state_dir.join("apps").join(format!("{}.log", instance(app.name.as_str(), slot)));
            let (paths, after) = (Slot::BOTH.map(log), after.to_owned());
            blocking(move || read_slots(&paths, start, &after)).await?
        }
    };
    let redactor = Redactor::of(app.name.as_str());
    blocking(move || Ok(LogPart { text: shown(&part.text, &redactor, pattern.as_ref()), ..part })).await
}

/// Masks secrets before it applies the pattern. Otherwise, which lines match would reveal them.
fn shown(text: &str, redactor: &Redactor, pattern: Option<&Regex>) -> String {
    let text = redactor.mask_secrets(&without_colours(text));
    match pattern {
        Some(pattern) => {
            text.lines().filter(|line| pattern.is_match(line)).flat_map(|line| [line, "\n"]).collect()
        }
        None => text,
    }
}

/// The unread range of one log. The end stays fixed until it is reached, so that a reader of a busy app can finish.
#[derive(Clone, Copy, Default)]
struct Cursor {
    at: u64,
    end: u64,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let (at, end) = text.split_once('-')?;
        Some(Self { at: at.parse().ok()?, end: end.parse().ok()? })
    }

    const fn has_more(self) -> bool {
        self.at < self.end
    }
}

/// Reads both slots' logs, the most recently written one last. If there are two, each line is prefixed with its slot.
fn read_slots(paths: &[PathBuf; 2], mut start: Start, after: &str) -> Result<LogPart, LogError> {
    let unread = |slot: Slot| move |source| LogError::File { path: paths[slot as usize].clone(), source };
    let mut slots = Slot::BOTH;
    slots.sort_by_key(|slot| paths[*slot as usize].metadata().and_then(|found| found.modified()).ok());
    let known = after.split_once(' ').and_then(|(a, b)| Some([Cursor::parse(a)?, Cursor::parse(b)?]));
    let (mut cursors, mut part) = (known.unwrap_or_default(), LogPart::default());
    if !cursors.iter().any(|cursor| cursor.has_more()) {
        for slot in slots.into_iter().rev() {
            let (log, cursor) =
                (Log::open(&paths[slot as usize]).map_err(unread(slot))?, &mut cursors[slot as usize]);
            cursor.end = log.end;
            if known.is_none() {
                let wants_more = match &mut start {
                    Start::Newest(lines) => {
                        (cursor.at, *lines) = log.find_newest(*lines).map_err(unread(slot))?;
                        *lines > 0
                    }
                    Start::Since(since) => {
                        cursor.at = log.find_since(&paths[slot as usize], *since).map_err(unread(slot))?;
                        cursor.at == log.start
                    }
                };
                if wants_more && log.start > 0 {
                    "older lines were removed by log rotation".clone_into(&mut part.notice);
                }
            } else if cursor.at > log.end {
                "lines may be missing because the log was emptied".clone_into(&mut part.notice);
                cursor.at = log.start;
            }
        }
    }
    if let Some(slot) = slots.into_iter().find(|slot| cursors[*slot as usize].has_more()) {
        let text = read_next(&paths[slot as usize], &mut cursors[slot as usize], &mut part.notice)
            .map_err(unread(slot))?;
        part.text = match paths[Slot::B as usize].exists() {
            true => {
                text.lines().flat_map(|line| ["slot ", ["a", "b"][slot as usize], ": ", line, "\n"]).collect()
            }
            false => text,
        };
    }
    let next = cursors.map(|Cursor { at, end }| format!("{at}-{end}")).join(" ");
    Ok(LogPart { next, more: cursors.iter().any(|cursor| cursor.has_more()), ..part })
}

/// The next whole lines. A line that is longer than a part is split.
fn read_next(path: &Path, cursor: &mut Cursor, notice: &mut String) -> io::Result<String> {
    let log = Log::open(path)?;
    if cursor.at < log.start {
        *notice = format!("{} bytes of output were lost to log rotation", log.start - cursor.at);
        cursor.at = log.start;
    }
    cursor.end = cursor.end.clamp(cursor.at, log.end.max(cursor.at));
    let to = cursor.end.min(cursor.at + PART as u64);
    let mut bytes = log.read(cursor.at, to)?;
    let whole = bytes.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
    let is_last = to == cursor.end;
    let is_settled = || {
        path.metadata()
            .and_then(|found| found.modified())
            .is_ok_and(|at| at.elapsed().is_ok_and(|age| age > SETTLED))
    };
    let taken = match whole {
        _ if is_last && is_settled() => bytes.len(),
        Some(whole) => whole,
        None if is_last => 0,
        // Do not split a character.
        None => {
            bytes.iter().rposition(|byte| byte & 0xc0 != 0x80).filter(|at| *at > 0).unwrap_or(bytes.len())
        }
    };
    bytes.truncate(taken);
    cursor.at += taken as u64;
    if is_last {
        cursor.end = cursor.at;
    }
    Ok(text(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::io::Write as _;
    use std::ops::Range;

    /// A running app and a reader of its log.
    struct Fixture {
        _directory: tempfile::TempDir,
        paths: [PathBuf; 2],
        app: File,
        next: String,
    }

    impl Fixture {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let paths = ["shop.log", "shop.b.log"].map(|name| directory.path().join(name));
            Self { app: file::open(&paths[0]).unwrap(), _directory: directory, paths, next: String::new() }
        }

        fn print(&mut self, numbers: Range<u32>) {
            let lines = numbers.map(|number| format!("{number} {}\n", "ü".repeat(100)));
            self.app.write_all(lines.collect::<String>().as_bytes()).unwrap();
        }

        /// The text and the notices of all parts.
        fn read(&mut self, lines: u32) -> (String, String) {
            let (mut text, mut notices) = (String::new(), String::new());
            loop {
                let part = read_slots(&self.paths, Start::Newest(lines), &self.next).unwrap();
                assert!(part.text.len() <= 2 * PART);
                (text, notices, self.next) = (text + &part.text, notices + &part.notice, part.next);
                if !part.more {
                    return (text, notices);
                }
            }
        }

        fn numbers(&mut self, lines: u32) -> (Vec<u32>, String) {
            let (text, notices) = self.read(lines);
            (text.lines().filter_map(|line| line.split_once(' ')?.0.parse().ok()).collect(), notices)
        }
    }

    #[test]
    fn every_line_arrives_once_across_parts_and_rotations() {
        let mut fixture = Fixture::new();
        fixture.print(0..6000);
        assert_eq!(fixture.numbers(4000), ((2000..6000).collect(), String::new()));
        for numbers in [6000..9000, 9000..12000] {
            fixture.print(numbers.clone());
            file::rotate(&fixture.paths[0]).unwrap();
            assert_eq!(fixture.numbers(4000), (numbers.collect(), String::new()));
        }
        fixture.next.clear();
        // If the file system cannot remove the start of a file, one of the lines is the notice of the rotation.
        let log = std::fs::read(&fixture.paths[0]).unwrap();
        let notices = String::from_utf8_lossy(&log).matches("was rotated").count();
        let numbers = Vec::from_iter((9500..12000).skip(notices));
        assert_eq!(fixture.numbers(2500), (numbers, String::new()));
    }

    #[test]
    fn a_pattern_sees_neither_secrets_nor_colours() {
        let redactor = Redactor::default();
        redactor.add_secrets([("DB".to_owned(), "correct-horse".to_owned())]);
        let log = "\x1b[31merror\x1b[0m: password correct-horse\nok\n";
        let find = |pattern: &str| shown(log, &redactor, Some(&Regex::new(pattern).unwrap()));
        assert_eq!(find("^error: "), "error: password $DB\n");
        assert_eq!(find("password c"), "");
        assert_eq!(find("^ok$"), "ok\n");
    }

    #[test]
    fn a_log_file_is_read_from_a_time() {
        let mut fixture = Fixture::new();
        for (second, text) in [(100, "one\n"), (200, "two\nthr"), (300, "ee\n")] {
            fixture.app.write_all(text.as_bytes()).unwrap();
            fixture.app.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(second)).unwrap();
            file::record_time(&fixture.paths[0]).unwrap();
        }
        let since = |second| {
            read_slots(&fixture.paths, Start::Since(Timestamp::from_second(second).unwrap()), "")
                .unwrap()
                .text
        };
        assert_eq!([100, 101, 201, 301].map(since), ["one\ntwo\nthree\n", "two\nthree\n", "three\n", ""]);
    }

    #[test]
    fn lines_that_were_rotated_away_are_reported() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.read(10), (String::new(), String::new()));
        for numbers in [0..2000, 2000..4000] {
            fixture.print(numbers);
            file::rotate(&fixture.paths[0]).unwrap();
        }
        assert!(fixture.read(10).1.contains("bytes of output were lost"));
        fixture.next.clear();
        assert!(fixture.read(9000).1.contains("older lines were removed"));
    }

    #[test]
    fn a_huge_line_and_a_last_line_without_a_newline_are_shown_in_full() {
        let mut fixture = Fixture::new();
        let printed = format!("before\na{}\n", "ü".repeat(PART));
        fixture.app.write_all(&[printed.as_bytes(), b"gr\xfc\xdfe"].concat()).unwrap();
        fixture.app.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(fixture.read(3).0 == printed + "grüße");
    }
}
