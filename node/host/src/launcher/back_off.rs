//! Slows down systemd's restarts of an app that keeps crashing. systemd can do that itself only from version 254.
//!
//! Nothing here can fail: without its record, an app just restarts sooner.

use crate::service::slots::SLOT_VARIABLE;
use crate::service::systemd::STARTING;
use jiff::{SignedDuration, Timestamp};
use relupd_sys::clock::wall;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, thread};

/// An app that stays up for this long has started successfully.
const STAYS_UP: SignedDuration = SignedDuration::from_secs(30);
const MAX_DELAY: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct LastStart {
    at: Timestamp,
    delay: Duration,
}

/// `relupd back-off`, the unit's `ExecStartPre=`. The daemon has its own back-off, so its starts never wait here.
pub fn wait(run: &Path) {
    let Some(path) = record() else { return };
    let last = fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let delay = next_delay(last.as_ref(), wall());
    let mut waited = Duration::ZERO;
    while waited < delay && !run.join(STARTING).exists() {
        thread::sleep(POLL_INTERVAL);
        waited += POLL_INTERVAL;
    }
    let json =
        serde_json::to_vec(&LastStart { at: wall(), delay }).expect("it contains only strings and numbers");
    let _unrecorded = fs::write(path, json);
}

/// Runs in the unit's `ExecStopPost=`. A start after a regular stop is never delayed.
pub fn reset_after_clean_stop() {
    if env::var("SERVICE_RESULT").is_ok_and(|result| result == "success")
        && let Some(path) = record()
    {
        let _absent = fs::remove_file(path);
    }
}

fn record() -> Option<PathBuf> {
    let slot = env::var(SLOT_VARIABLE).unwrap_or_else(|_| "a".to_owned());
    let state = env::split_paths(&env::var_os("STATE_DIRECTORY")?).next()?;
    Some(state.join(format!(".relupd-back-off-{slot}")))
}

fn next_delay(last: Option<&LastStart>, now: Timestamp) -> Duration {
    match last {
        Some(last) if now.duration_since(last.at).abs() < STAYS_UP => {
            last.delay.saturating_mul(2).clamp(Duration::from_secs(1), MAX_DELAY)
        }
        Some(_) | None => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_a_minute_until_the_app_stays_up() {
        for (delay, ran, expected) in [(0, 3, 1), (1, 3, 2), (32, 29, 60), (60, 3, 60), (60, 30, 0)] {
            let last = LastStart { at: Timestamp::UNIX_EPOCH, delay: Duration::from_secs(delay) };
            assert_eq!(next_delay(Some(&last), Timestamp::from_second(ran).unwrap()).as_secs(), expected);
        }
        assert_eq!(next_delay(None, Timestamp::UNIX_EPOCH), Duration::ZERO);
    }
}
