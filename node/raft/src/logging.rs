//! Forwards the log of raft-rs to tracing.

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};

/// Forwards raft-rs log records to tracing.
struct RaftLogDrain;

pub(crate) fn raft_logger() -> Logger {
    Logger::root(RaftLogDrain, o!())
}

impl Drain for RaftLogDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        match tracing_level(record.level()) {
            tracing::Level::ERROR => tracing::error!(target: "raft", "{}", record.msg()),
            tracing::Level::TRACE => tracing::trace!(target: "raft", "{}", record.msg()),
            _ => tracing::debug!(target: "raft", "{}", record.msg()),
        }
        Ok(())
    }
}

/// raft-rs logs every election and vote at info, and warns about a lost quorum. The member logs the part that matters
/// to operators itself, once.
pub(crate) fn tracing_level(level: Level) -> tracing::Level {
    match level {
        Level::Critical | Level::Error => tracing::Level::ERROR,
        Level::Warning | Level::Info | Level::Debug => tracing::Level::DEBUG,
        Level::Trace => tracing::Level::TRACE,
    }
}
