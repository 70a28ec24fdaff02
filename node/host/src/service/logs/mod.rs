//! What apps have printed on this host, in parts that fit a message. The daemon's own apps print into a log file; systemd
//! keeps the output of the others in its journal.

pub(super) mod file;
pub(super) mod journal;
pub(crate) mod part;

use super::slots::{instance, second_unit};
use crate::redact::Redactor;
use file::Log;
use part::{LogError, PART, text};
use relupd_core::slots::Slot;
use relupd_core::spec::{AppSpec, ServiceKind};
use relupd_proto::peer::v1::LogPart;
use relupd_sys::durable::blocking;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A last line without a newline is shown once its log has not changed for this long.
const SETTLED: Duration = Duration::from_secs(1);

/// The first part of the newest lines of an app, or the part after an earlier one.
pub async fn read(state_dir: &Path, app: &AppSpec, lines: u32, after: &str) -> Result<LogPart, LogError> {
    let part = match &app.service {
        ServiceKind::Systemd { unit } => {
            journal::read(&[unit, &second_unit(&app.name)], lines, after).await?
        }
        ServiceKind::Child => {
            let log =
                |slot| state_dir.join("apps").join(format!("{}.log", instance(app.name.as_str(), slot)));
            let (paths, after) = (Slot::BOTH.map(log), after.to_owned());
            blocking(move || read_slots(&paths, lines, &after)).await?
        }
    };
    let redactor = Redactor::of(app.name.as_str());
    blocking(move || Ok(LogPart { text: redactor.mask_secrets(&part.text), ..part })).await
}

/// What is left to read of one log. The end is fixed until it is reached, so that a busy app cannot keep a reader forever.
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

/// The logs of both lives, the one that was written last at the end. Lines say whose they are, if there are two.
fn read_slots(paths: &[PathBuf; 2], mut lines: u32, after: &str) -> Result<LogPart, LogError> {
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
                (cursor.at, lines) = log.find_newest(lines).map_err(unread(slot))?;
                if lines > 0 && log.start > 0 {
                    "older lines are gone, because the log was rotated".clone_into(&mut part.notice);
                }
            } else if cursor.at > log.end {
                "lines may be missing, because the log was emptied".clone_into(&mut part.notice);
                cursor.at = log.start;
            }
        }
    }
    if let Some(slot) = slots.into_iter().find(|slot| cursors[*slot as usize].has_more()) {
        let text = read_on(&paths[slot as usize], &mut cursors[slot as usize], &mut part.notice)
            .map_err(unread(slot))?;
        part.text = match paths[Slot::B as usize].exists() {
            true => {
                text.lines().flat_map(|line| ["life ", ["a", "b"][slot as usize], ": ", line, "\n"]).collect()
            }
            false => text,
        };
    }
    let next = cursors.map(|Cursor { at, end }| format!("{at}-{end}")).join(" ");
    Ok(LogPart { next, more: cursors.iter().any(|cursor| cursor.has_more()), ..part })
}

/// The next whole lines. A line that is longer than a part is split.
fn read_on(path: &Path, cursor: &mut Cursor, notice: &mut String) -> io::Result<String> {
    let log = Log::open(path)?;
    if cursor.at < log.start {
        *notice =
            format!("{} bytes of output were rotated away before they could be read", log.start - cursor.at);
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
        // Not within a character.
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

    /// A running app, and somebody who reads its log.
    struct Scene {
        _directory: tempfile::TempDir,
        paths: [PathBuf; 2],
        app: File,
        next: String,
    }

    impl Scene {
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
                let part = read_slots(&self.paths, lines, &self.next).unwrap();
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
        let mut scene = Scene::new();
        scene.print(0..6000);
        assert_eq!(scene.numbers(4000), ((2000..6000).collect(), String::new()));
        for numbers in [6000..9000, 9000..12000] {
            scene.print(numbers.clone());
            file::rotate(&scene.paths[0]).unwrap();
            assert_eq!(scene.numbers(4000), (numbers.collect(), String::new()));
        }
        scene.next.clear();
        assert_eq!(scene.numbers(2500), ((9500..12000).collect(), String::new()));
    }

    #[test]
    fn lines_that_were_rotated_away_are_reported() {
        let mut scene = Scene::new();
        assert_eq!(scene.read(10), (String::new(), String::new()));
        for numbers in [0..2000, 2000..4000] {
            scene.print(numbers);
            file::rotate(&scene.paths[0]).unwrap();
        }
        assert!(scene.read(10).1.contains("bytes of output were rotated away"));
        scene.next.clear();
        assert!(scene.read(9000).1.contains("older lines are gone"));
    }

    #[test]
    fn a_huge_line_and_last_words_without_a_newline_are_shown_whole() {
        let mut scene = Scene::new();
        let printed = format!("before\na{}\n", "ü".repeat(PART));
        scene.app.write_all(&[printed.as_bytes(), b"gr\xfc\xdfe"].concat()).unwrap();
        scene.app.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(scene.read(3).0 == printed + "grüße");
    }
}
