//! Small files that record each started instance. They are written before relupd relies on the process, so that a
//! restarted daemon can find it. If the host's address has changed since, it is replaced in the recorded settings.

use crate::files::read_optional;
use crate::service::{Launch, PreviousLaunch};
use relupd_core::driver::ServiceError;
use relupd_sys::durable;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

/// The process of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessRecord {
    /// The host boot during which it was started.
    pub(super) boot_id: String,
    pub(super) stage: StartStage,
}

/// The settings that an instance was started with. Its processes carry the mark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LaunchRecord {
    pub(super) mark: String,
    pub(super) launch: Launch,
    /// The length of the log before this start, in bytes.
    pub(super) log_begins: u64,
    /// This host's address at that time.
    #[serde(default)]
    pub(super) address: Option<IpAddr>,
}

/// A record with one file per instance. An older relupd knows only [`ProcessRecord`] and ignores the other files.
pub(super) trait Record: Serialize + DeserializeOwned {
    const EXTENSION: &str;
}

impl Record for ProcessRecord {
    const EXTENSION: &str = "process";
}

impl Record for LaunchRecord {
    const EXTENSION: &str = "launched";
}

impl Record for PreviousLaunch {
    const EXTENSION: &str = "earlier";
}

/// The progress of a start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StartStage {
    /// The process may or may not have started. If it did, its environment contains the mark.
    Starting { mark: String },
    /// The process has started, and its pid is known.
    Started { pid: u32, start_time: u64 },
}

#[derive(Clone, Debug)]
pub(super) struct Records {
    directory: PathBuf,
}

impl Records {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    pub(super) fn read<T: Record>(&self, instance: &str) -> Result<Option<T>, ServiceError> {
        let path = self.path::<T>(instance);
        let parse = |text: Vec<u8>| serde_json::from_slice::<T>(&text).map_err(io::Error::other);
        let record = read_optional(&path).and_then(|text| text.map(parse).transpose());
        record.map_err(|source| ServiceError::Io { path, source })
    }

    pub(super) fn write<T: Record>(&self, instance: &str, record: &T) -> Result<(), ServiceError> {
        let path = self.path::<T>(instance);
        let text = serde_json::to_vec(record).expect("it contains only strings and numbers");
        durable::replace(&path, &text, 0o600).map_err(|source| ServiceError::Io { path, source })
    }

    pub(super) fn remove<T: Record>(&self, instance: &str) -> Result<(), ServiceError> {
        let path = self.path::<T>(instance);
        durable::remove(&path).map_err(|source| ServiceError::Io { path, source })
    }

    fn path<T: Record>(&self, instance: &str) -> PathBuf {
        self.directory.join(format!("{instance}.{}", T::EXTENSION))
    }
}

/// Whether the settings contain this address.
pub(super) fn contains_address(launch: &Launch, address: IpAddr) -> bool {
    with_address(launch.clone(), address, IpAddr::from([0, 0, 0, 0])) != *launch
}

/// The same settings, with `from` replaced by `to`.
pub(super) fn with_address(mut launch: Launch, from: IpAddr, to: IpAddr) -> Launch {
    let (from, to) = (from.to_string(), to.to_string());
    for text in launch.environment.values_mut().chain(&mut launch.arguments) {
        *text = replaced(text, &from, &to);
    }
    launch
}

/// Replaces only whole addresses: `10.0.0.1` does not match in `10.0.0.15`, nor `fd00::1` in `fd00::15` or `fd00::1:5`.
fn replaced(text: &str, from: &str, to: &str) -> String {
    let is_v6 = from.contains(':');
    let part_before = |before: &str| match before.strip_suffix(':') {
        // `fd00:` is part of an address, but `node:` is not.
        Some(group) if is_v6 => {
            let word = group.rsplit(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default();
            group.ends_with(':') || (!word.is_empty() && word.bytes().all(|byte| byte.is_ascii_hexdigit()))
        }
        Some(_) | None => before.ends_with(|c: char| c.is_ascii_hexdigit() || c == '.'),
    };
    let part_after = |after: &str| {
        let next = if is_v6 { after.strip_prefix(':').unwrap_or(after) } else { after };
        next.starts_with(|c: char| c.is_ascii_hexdigit())
    };
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(from) {
        result.extend([before, if part_before(before) || part_after(after) { from } else { to }]);
        rest = after;
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_addresses_are_replaced() {
        let at = |text| replaced(text, "10.0.0.1", "10.0.0.7");
        assert_eq!(at("10.0.0.1:80 shop@10.0.0.1"), "10.0.0.7:80 shop@10.0.0.7");
        assert_eq!(at("http://10.0.0.1/."), "http://10.0.0.7/.");
        for other in ["10.0.0.15:80", "110.0.0.1", "db.example:1", ""] {
            assert_eq!(at(other), other);
        }
        let at = |text| replaced(text, "fd00::1", "fd00::7");
        assert_eq!(at("http://[fd00::1]:80 node:fd00::1"), "http://[fd00::7]:80 node:fd00::7");
        for other in ["fd00::1:5", "fd00::15", "2001:fd00::1"] {
            assert_eq!(at(other), other);
        }
    }
}
