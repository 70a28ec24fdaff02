//! What `relupd render --try` reports to the daemon. The lines are mixed with the output of the release's scripts.
//! While relupd is upgraded the two programs may differ in version, so the tags must stay as they are.

use relupd_core::message::escaped;
use std::fmt;

const ONLY_AT_BOOT: &str = "only at boot: ";
const NOT_STORABLE: &str = "relupd-not-storable";
const KEPT: &str = "relupd-kept";
const SKIPPED_CALL: &str = "relupd-skipped-call";
const STARTS: &str = "the VM starts";
const DOES_NOT_START: &str = "the VM does not start: ";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RenderLine {
    /// Why the configuration cannot be written to a file.
    OnlyAtBoot(String),
    /// Follows `OnlyAtBoot` if the providers succeeded, but returned a value that no file can hold.
    NotStorable,
    /// The completed configuration is kept for `relupd render --reuse`.
    Kept,
    /// The start script tried to evaluate something, which a check does not allow.
    SkippedCall,
    Starts,
    DoesNotStart(String),
}

impl RenderLine {
    /// Returns `None` for any other line.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let after = |tag: &str| line.strip_prefix(tag).map(escaped);
        match line {
            NOT_STORABLE => Some(Self::NotStorable),
            KEPT => Some(Self::Kept),
            SKIPPED_CALL => Some(Self::SkippedCall),
            STARTS => Some(Self::Starts),
            _ => after(ONLY_AT_BOOT)
                .map(Self::OnlyAtBoot)
                .or_else(|| after(DOES_NOT_START).map(Self::DoesNotStart)),
        }
    }
}

impl fmt::Display for RenderLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OnlyAtBoot(reason) => write!(f, "{ONLY_AT_BOOT}{reason}"),
            Self::NotStorable => f.write_str(NOT_STORABLE),
            Self::Kept => f.write_str(KEPT),
            Self::SkippedCall => f.write_str(SKIPPED_CALL),
            Self::Starts => f.write_str(STARTS),
            Self::DoesNotStart(reason) => write!(f, "{DOES_NOT_START}{reason}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_read_as_it_was_written() {
        for (reported, line) in [
            (RenderLine::OnlyAtBoot("a fun".to_owned()), "only at boot: a fun"),
            (RenderLine::NotStorable, "relupd-not-storable"),
            (RenderLine::Kept, "relupd-kept"),
            (RenderLine::SkippedCall, "relupd-skipped-call"),
            (RenderLine::Starts, "the VM starts"),
            (RenderLine::DoesNotStart("a flag".to_owned()), "the VM does not start: a flag"),
        ] {
            assert_eq!(reported.to_string(), line);
            assert_eq!(RenderLine::parse(line), Some(reported));
        }
        assert_eq!(RenderLine::parse("Exec: erlexec"), None);
    }
}
