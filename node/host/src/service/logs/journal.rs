//! The output of apps that systemd starts.

use super::part::{JOURNAL_TIMEOUT, LogError, PART, text};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use relupd_proto::peer::v1::LogPart;
use serde::Deserialize;
use std::ops::ControlFlow;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

/// The journal lags behind the process that prints.
const LAG: Duration = Duration::from_millis(250);

/// Enough entries to reach from the end of a stack trace back to its exception.
const LAST_ENTRIES: u32 = 60;
const LAST_BYTES: usize = 32 << 10;

/// A record of journalctl's `--output=json` (systemd.journal-fields(7)).
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Entry {
    #[serde(rename = "__CURSOR")]
    cursor: String,
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    microseconds: String,
    #[serde(rename = "_HOSTNAME")]
    host: String,
    #[serde(rename = "SYSLOG_IDENTIFIER")]
    program: String,
    #[serde(rename = "_PID")]
    pid: String,
    #[serde(rename = "_SYSTEMD_INVOCATION_ID")]
    invocation: Option<String>,
    #[serde(rename = "MESSAGE")]
    message: Option<Message>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Message {
    Text(String),
    /// It is not printable UTF-8.
    Bytes(Vec<u8>),
}

impl Entry {
    fn message(&self) -> String {
        match &self.message {
            Some(Message::Text(message)) => message.clone(),
            Some(Message::Bytes(bytes)) => text(bytes),
            None => String::new(),
        }
    }

    /// Formatted like `--output=short-iso`.
    fn line(&self, zone: &TimeZone) -> String {
        let at = self.microseconds.parse().ok().and_then(|at| Timestamp::from_microsecond(at).ok());
        let at = at.unwrap_or_default().to_zoned(zone.clone());
        format!(
            "{} {} {}[{}]: {}\n",
            at.strftime("%FT%T%z"),
            self.host,
            self.program,
            self.pid,
            self.message()
        )
    }
}

/// The first part of the newest lines, or the part after the cursor.
pub(super) async fn read(units: &[&str], lines: u32, after: &str) -> Result<LogPart, LogError> {
    // `--lines=0` prints no entry, and so no cursor to follow from.
    let is_skipped = lines == 0 && after.is_empty();
    let from = if after.is_empty() {
        format!("--lines={}", lines.max(1))
    } else {
        format!("--after-cursor={after}")
    };
    let (mut part, zone) = (LogPart { next: after.to_owned(), ..LogPart::default() }, TimeZone::system());
    let take = |entry: Entry| {
        if !is_skipped {
            part.text += &entry.line(&zone);
        }
        (part.next, part.more) = (entry.cursor, part.text.len() >= PART);
        if part.more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    entries(units, &from, take).await?;
    Ok(part)
}

/// The last output of the unit's latest process, without systemd's own messages.
pub(crate) async fn last_run(unit: &str) -> Result<String, LogError> {
    tokio::time::sleep(LAG).await;
    let (mut printed, mut invocation) = (String::new(), None);
    let take = |entry: Entry| {
        if entry.pid != "1" {
            if entry.invocation.is_some()
                && std::mem::replace(&mut invocation, entry.invocation.clone()) != invocation
            {
                printed.clear();
            }
            printed += &(entry.message() + "\n");
        }
        ControlFlow::Continue(())
    };
    entries(&[unit], &format!("--lines={LAST_ENTRIES}"), take).await?;
    Ok(printed.split_off(printed.ceil_char_boundary(printed.len().saturating_sub(LAST_BYTES))))
}

async fn entries(
    units: &[&str],
    from: &str,
    mut take: impl FnMut(Entry) -> ControlFlow<()>,
) -> Result<(), LogError> {
    let mut command = Command::new("journalctl");
    command.args(["--quiet", "--no-pager", "--all", "--output=json", from]);
    command.arg("--output-fields=MESSAGE,SYSLOG_IDENTIFIER,_HOSTNAME,_PID,_SYSTEMD_INVOCATION_ID");
    command.args(units.iter().map(|unit| format!("--unit={unit}")));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let reading = async {
        let mut child = command.spawn()?;
        let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        while let Some(line) = lines.next_line().await? {
            if take(parse(&line)).is_break() {
                return Ok(());
            }
        }
        let ended = child.wait_with_output().await?;
        match ended.status.success() {
            true => Ok(()),
            false => Err(LogError::Ended(format!("{}: {}", ended.status, text(&ended.stderr).trim()))),
        }
    };
    tokio::time::timeout(JOURNAL_TIMEOUT, reading).await.map_err(|_| LogError::TimedOut)?
}

/// A program may send a field twice, which makes it a list. Such an entry is shown as journalctl prints it.
fn parse(line: &str) -> Entry {
    serde_json::from_str(line).unwrap_or_else(|_| {
        let fields: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
        let cursor = fields["__CURSOR"].as_str().unwrap_or_default().to_owned();
        Entry { cursor, message: Some(Message::Text(line.to_owned())), ..Entry::default() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_with_invalid_utf_8_or_a_repeated_field_is_shown() {
        let entry = r#"{"__CURSOR":"s=1","__REALTIME_TIMESTAMP":"60000000","_HOSTNAME":"web-1","_PID":"7",
            "SYSLOG_IDENTIFIER":"relupd","MESSAGE":[102,252,114]}"#;
        assert_eq!(parse(entry).line(&TimeZone::UTC), "1970-01-01T00:01:00+0000 web-1 relupd[7]: für\n");
        let twice = parse(r#"{"__CURSOR":"s=2","MESSAGE":["one","two"]}"#);
        assert!(twice.cursor == "s=2" && twice.message().contains("two"));
    }
}
