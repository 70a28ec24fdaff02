//! `service.memory_max`.

use crate::{Message, ensure, message};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// As in systemd and Docker, a single letter is a binary unit.
const UNITS: [(&str, u64); 7] = [
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("B", 1),
    ("G", 1 << 30),
    ("M", 1 << 20),
];

/// No VM boots with less.
pub const SMALLEST_MEMORY_LIMIT: u64 = 64_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemoryMax {
    Bytes(u64),
    /// Of the host's memory.
    Percent(u8),
}

impl MemoryMax {
    /// The limit on a host with this much memory. Both are in bytes.
    #[must_use]
    pub fn on_host_with(self, memory: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => (memory / 100 * u64::from(percent)).max(SMALLEST_MEMORY_LIMIT),
        }
    }
}

impl FromStr for MemoryMax {
    type Err = Message;

    fn from_str(text: &str) -> Result<Self, Message> {
        let invalid = || {
            message!("{text:?} is not a size or a whole percentage; use e.g. \"1500MB\", \"2GiB\" or \"60%\"")
        };
        let trimmed = text.trim();
        let (number, unit) =
            trimmed.split_at(trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(invalid)?);
        if unit.trim() == "%" {
            let number: u64 = number.parse().map_err(|_| invalid())?;
            let percent = u8::try_from(number).ok().filter(|percent| (1..=100).contains(percent));
            return percent
                .map(Self::Percent)
                .ok_or_else(|| message!("{text:?} is out of range: it must be from 1% to 100%"));
        }
        let found = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit.trim()));
        let bytes = found.and_then(|(_, size)| multiply(number, *size)).ok_or_else(invalid)?;
        ensure!(
            bytes >= SMALLEST_MEMORY_LIMIT,
            "{text:?} is too small: it must be at least {}",
            Self::Bytes(SMALLEST_MEMORY_LIMIT)
        );
        Ok(Self::Bytes(bytes))
    }
}

/// Multiplies a decimal number without the rounding errors of floating point.
fn multiply(number: &str, factor: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u64.checked_pow(fraction.len().try_into().ok()?)?;
    Some(digits.checked_mul(factor)? / scale)
}

impl fmt::Display for MemoryMax {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Percent(percent) => write!(f, "{percent}%"),
            Self::Bytes(bytes) => {
                let (name, size) =
                    UNITS.into_iter().find(|(_, size)| bytes.is_multiple_of(*size)).unwrap_or(("B", 1));
                write!(f, "{}{name}", bytes / size)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_printed_as_text_that_means_the_same() {
        for (text, printed, bytes) in [
            ("60 %", "60%", 600_000_000),
            ("1%", "1%", SMALLEST_MEMORY_LIMIT),
            ("1.1GB", "1100MB", 1_100_000_000),
            ("2g", "2GiB", 2 << 30),
            ("1500 MB", "1500MB", 1_500_000_000),
            ("100000001B", "100000001B", 100_000_001),
        ] {
            let limit: MemoryMax = text.parse().unwrap();
            assert_eq!(limit.to_string(), printed);
            assert_eq!(printed.parse(), Ok(limit));
            assert_eq!(limit.on_host_with(1_000_000_000), bytes);
        }
        for text in
            ["", "60", "0%", "356%", "60MB", "1.5.1GB", "0.6%", "-1GB", "99999999999999GB", "infinity"]
        {
            assert!(text.parse::<MemoryMax>().is_err(), "{text}");
        }
    }
}
