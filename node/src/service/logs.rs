//! What apps have printed on this host. The daemon's own apps print into a log file; systemd keeps the output of the others
//! in its journal.

use super::lives::instance;
use super::systemd::second_unit;
use crate::durable::blocking;
use relupd_core::lives::Life;
use relupd_core::spec::{AppSpec, ServiceKind};
use relupd_proto::peer::v1::LogPart;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// At most this much is read at once, in bytes.
const PART: u64 = 256 << 10;

const PATIENCE: Duration = Duration::from_secs(10);

/// How journalctl begins the line that says where it has ended.
const CURSOR: &str = "-- cursor: ";

/// Why there is no output to show.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    #[error("cannot read {path}")]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot run journalctl")]
    Journal(#[source] io::Error),
    #[error("journalctl ended with {0}")]
    Ended(String),
    #[error("journalctl did not end within {}", humantime::format_duration(PATIENCE))]
    Late,
}

/// The newest lines of an app, or what has come after an earlier part.
pub(crate) async fn read(
    state_dir: &Path,
    app: &AppSpec,
    lines: u32,
    after: &str,
) -> Result<LogPart, LogError> {
    match &app.service {
        ServiceKind::Systemd { unit } => {
            read_journal(&[unit, &second_unit(&app.name)], "short-iso", lines, after).await
        }
        ServiceKind::Child => {
            let log =
                |life| state_dir.join("apps").join(format!("{}.log", instance(app.name.as_str(), life)));
            let (paths, after) = (Life::BOTH.map(log), after.to_owned());
            blocking(move || read_lives(&paths, lines, &after)).await
        }
    }
}

/// The logs of both lives, the one that was written last at the end. Lines say whose they are, if there are two.
fn read_lives(paths: &[PathBuf; 2], lines: u32, after: &str) -> Result<LogPart, LogError> {
    let cursors = after.split_once(' ').map_or([after, ""], |(a, b)| [a, b]);
    let read = |life: Life| {
        let path = life.of(paths);
        // A log that has begun since the last part is read from its beginning.
        let cursor =
            if life.of(&cursors).is_empty() && !after.is_empty() { "0:0" } else { life.of(&cursors) };
        read_file(path, lines, cursor).map_err(|source| LogError::File { path: path.clone(), source })
    };
    let parts = [read(Life::A)?, read(Life::B)?];
    let [a, b] = &parts;
    if b.next.is_empty() {
        return Ok(a.clone());
    }
    let mut lives = Life::BOTH;
    lives.sort_by_key(|life| life.of(paths).metadata().and_then(|found| found.modified()).ok());
    let marked = |life: Life| life.of(&parts).text.lines().map(move |line| format!("life {life}: {line}\n"));
    let text: String = lives.into_iter().flat_map(marked).collect();
    let text = if after.is_empty() { newest(&text, lines) } else { &text };
    Ok(LogPart { text: text.to_owned(), next: format!("{} {}", a.next, b.next) })
}

/// `after` is `INODE:POSITION`. A log that was begun anew is read from its beginning.
fn read_file(path: &Path, lines: u32, after: &str) -> io::Result<LogPart> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(LogPart::default()),
        Err(error) => return Err(error),
    };
    let found = file.metadata()?;
    let known = after.split_once(':').and_then(|(inode, at)| Some((inode.parse().ok()?, at.parse().ok()?)));
    let from = match known {
        Some((inode, at)) if (inode, at) <= (found.ino(), found.len()) && inode == found.ino() => at,
        Some(_) => 0,
        None => found.len().saturating_sub(PART),
    };
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(PART).read_to_end(&mut bytes)?;
    // A line that is still being written comes with the next part.
    let end = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    let end = if end == 0 && bytes.len() as u64 == PART { bytes.len() } else { end };
    bytes.truncate(end);
    let text = String::from_utf8_lossy(&bytes);
    let text = if known.is_some() { &text } else { newest(&text, lines) };
    Ok(LogPart { text: text.to_owned(), next: format!("{}:{}", found.ino(), from + end as u64) })
}

/// The last lines of a text.
fn newest(text: &str, lines: u32) -> &str {
    let ends = text.strip_suffix('\n').unwrap_or(text).rmatch_indices('\n');
    match usize::try_from(lines).unwrap_or(usize::MAX).checked_sub(1) {
        None => "",
        Some(before) => ends.map(|(at, _)| at + 1).nth(before).map_or(text, |begins| &text[begins..]),
    }
}

/// `style` is one of journalctl's `--output`.
pub(crate) async fn read_journal(
    units: &[&str],
    style: &str,
    lines: u32,
    after: &str,
) -> Result<LogPart, LogError> {
    let from = if after.is_empty() { format!("--lines={lines}") } else { format!("--after-cursor={after}") };
    let mut command = Command::new("journalctl");
    command.args(["--quiet", "--no-pager", "--output", style, "--show-cursor"]);
    command
        .args(units.iter().map(|unit| format!("--unit={unit}")))
        .arg(from)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let ended = tokio::time::timeout(PATIENCE, command.output()).await.map_err(|_| LogError::Late)?;
    let ended = ended.map_err(LogError::Journal)?;
    if !ended.status.success() {
        let said = String::from_utf8_lossy(&ended.stderr);
        return Err(LogError::Ended(format!("{}: {}", ended.status, said.trim())));
    }
    let text = String::from_utf8_lossy(&ended.stdout);
    Ok(match text.rfind(CURSOR) {
        Some(at) => {
            LogPart { text: text[..at].to_owned(), next: text[at + CURSOR.len()..].trim().to_owned() }
        }
        None => LogPart { text: text.into_owned(), next: after.to_owned() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_newest_lines_come_first_and_then_what_is_new() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("shop.log");
        assert_eq!(read_file(&path, 2, "").expect("there is none"), LogPart::default());
        fs::write(&path, "one\ntwo\nthree\nhal").expect("written");
        let first = read_file(&path, 2, "").expect("read");
        assert_eq!(first.text, "two\nthree\n");
        fs::write(&path, "one\ntwo\nthree\nhalf\n").expect("written");
        let second = read_file(&path, 2, &first.next).expect("read");
        assert_eq!(second.text, "half\n");
        assert_eq!(read_file(&path, 2, &second.next).expect("read").text, "");
        // At a start the daemon renames a long log.
        fs::rename(&path, directory.path().join("shop.log.1")).expect("renamed");
        fs::write(&path, "new\n").expect("written");
        assert_eq!(read_file(&path, 2, &second.next).expect("read").text, "new\n");
        assert_eq!(newest("one\ntwo\n", 0), "");
    }
}
