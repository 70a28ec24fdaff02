//! Stores the requests that the proxy has logged, in a rotated log for each app. Each line starts with its time.

use super::file;
use jiff::{SignedDuration, Timestamp};
use relupd_core::ids::AppName;
use relupd_sys::durable::{blocking, if_found};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The log has the addresses of visitors, so even a quiet site keeps no line for longer.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(14 * 24);

#[derive(Clone, Debug)]
pub struct RequestLogs {
    directory: PathBuf,
}

impl RequestLogs {
    #[must_use]
    pub fn new(state_dir: &Path) -> Self {
        Self { directory: state_dir.join("requests") }
    }

    pub(super) fn path(&self, app: &AppName) -> PathBuf {
        self.directory.join(format!("{app}.log"))
    }

    /// Each text consists of whole lines.
    pub async fn append(&self, texts: BTreeMap<AppName, String>) -> io::Result<()> {
        let logs = self.clone();
        blocking(move || {
            DirBuilder::new().recursive(true).mode(0o700).create(&logs.directory)?;
            texts.iter().try_for_each(|(app, text)| file::open(&logs.path(app))?.write_all(text.as_bytes()))
        })
        .await
    }

    /// Drops old lines, also those of apps that were removed.
    pub async fn expire(&self, now: Timestamp) -> io::Result<()> {
        let Some(entries) = if_found(fs::read_dir(&self.directory))? else { return Ok(()) };
        blocking(move || {
            let paths =
                entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()?;
            let logs = paths.iter().filter(|path| path.extension() == Some("log".as_ref()));
            // One log that fails must not keep the others from expiring.
            logs.map(|log| expire_log(log, now)).fold(Ok(()), io::Result::and)
        })
        .await
    }
}

fn expire_log(log: &Path, now: Timestamp) -> io::Result<()> {
    // Each of the two files covers half of the time.
    while starts_before(log, now - MAX_AGE / 2)? || starts_before(&file::older(log), now - MAX_AGE)? {
        file::start_anew(log)?;
    }
    // Without this time, a search only starts earlier.
    let _lost = file::record_time(log);
    Ok(())
}

fn starts_before(path: &Path, time: Timestamp) -> io::Result<bool> {
    let Some(file) = if_found(File::open(path))? else { return Ok(false) };
    // A rotation or a full disk may cut a line in the middle of a character.
    for line in BufReader::new(file).split(b'\n') {
        if let Some(first) = time_of(&String::from_utf8_lossy(&line?)) {
            return Ok(first < time);
        }
    }
    Ok(false)
}

fn time_of(line: &str) -> Option<Timestamp> {
    line.split_once(' ')?.0.parse().ok()
}

/// The lines from this time on.
pub(super) fn since(text: &str, time: Timestamp) -> String {
    text.split_inclusive('\n').skip_while(|line| time_of(line).is_none_or(|at| at < time)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::logs::search_requests;
    use relupd_proto::peer::v1::LogSearch;

    fn day(number: i64) -> Timestamp {
        Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * number)
    }

    #[tokio::test]
    async fn lines_are_kept_for_one_to_two_weeks() {
        let state = tempfile::tempdir().unwrap();
        let logs = RequestLogs::new(state.path());
        let app: AppName = "shop".parse().unwrap();
        let oldest = async |since: Timestamp| {
            let search = LogSearch { since_second: Some(since.as_second()), ..LogSearch::default() };
            time_of(&search_requests(state.path(), &app, search).await.unwrap().text)
        };
        for today in 0..40 {
            logs.append([(app.clone(), format!("{} 200\n", day(today)))].into()).await.unwrap();
            logs.expire(day(today)).await.unwrap();
            let kept = day(today - 14)..=day((today - 6).max(0));
            assert!(kept.contains(&oldest(day(0)).await.unwrap()), "day {today}");
        }
        assert_eq!(oldest(day(38)).await, Some(day(38)));
        logs.expire(day(54)).await.unwrap();
        assert_eq!(oldest(day(0)).await, None);
    }

    #[tokio::test]
    async fn neither_a_cut_character_nor_an_unreadable_log_keeps_old_lines() {
        let state = tempfile::tempdir().unwrap();
        let logs = RequestLogs::new(state.path());
        fs::create_dir_all(logs.directory.join("blog.log")).unwrap();
        let log = logs.directory.join("shop.log");
        let mut bytes = b"\xa4\n".to_vec();
        bytes.extend_from_slice(format!("{} 200\n", day(0)).as_bytes());
        fs::write(&log, bytes).unwrap();
        assert!(logs.expire(day(20)).await.is_err());
        assert!(fs::read(&log).unwrap().is_empty());
        assert!(fs::read(file::older(&log)).unwrap().is_empty());
    }
}
