//! The daemon's log and its metrics.

mod apps;
mod cluster;
pub mod metrics;
mod renamed;
mod sites;

pub use metrics::Metrics;

use crate::config::{LogFormat, LogSettings, directives};
use crate::trail;
use relupd_core::{Message, causes};
use std::io::{self, IsTerminal};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};

/// Overrides `log.level`.
pub const LEVEL_VARIABLE: &str = "RELUPD_LOG";

/// Hides raft-rs's messages below warning level; relupd-raft logs what operators need. Add `raft=debug` to see them.
const QUIET: &str = "raft=warn";

/// The target of errors in the filter itself, which no filter can hide.
const FILTER_TARGET: &str = "relupd::log_filter";

/// Initializes logging. Call it once per process.
pub fn init_logging(settings: &LogSettings) -> Result<(), Message> {
    let level = std::env::var(LEVEL_VARIABLE)
        .ok()
        .filter(|level| !level.trim().is_empty())
        .unwrap_or_else(|| settings.level.clone());
    let read = directives(&level);
    // journald stores a line on stderr as plain text, so the audit trail goes to its socket instead.
    let needs_fields = settings.format == LogFormat::Human && is_stderr_the_journal();
    let journal = if needs_fields { tracing_journald::layer().ok() } else { None };
    // The last directive for a target wins, so no configured level can hide the audit trail.
    let audit = format!("{}={}", trail::TARGET, if journal.is_some() { "off" } else { "info" });
    let filter = EnvFilter::try_new(format!("{QUIET},{},{audit},{FILTER_TARGET}=error", read.text)).map_err(
        |error| {
            let hint = "use e.g. \"debug\" or \"info,relupd::agent=debug\"";
            causes(&error).context(format!("{LEVEL_VARIABLE}={level:?} is not a log level")).with_hint(hint)
        },
    )?;
    let layer: Box<dyn Layer<Registry> + Send + Sync> = match settings.format {
        LogFormat::Human => {
            fmt::layer().with_writer(io::stderr).with_ansi(io::stderr().is_terminal()).boxed()
        }
        LogFormat::Json => fmt::layer().json().with_writer(io::stderr).boxed(),
        LogFormat::Journald => {
            let hint = "without systemd, set `log.format` to \"human\" or \"json\"";
            let failed =
                |error: io::Error| causes(&error).context("cannot connect to journald").with_hint(hint);
            tracing_journald::layer().map_err(failed)?.boxed()
        }
    };
    let mut layers: Vec<Box<dyn Layer<Registry> + Send + Sync>> = vec![layer.with_filter(filter).boxed()];
    if let Some(journal) = journal {
        layers.push(journal.with_filter(Targets::new().with_target(trail::TARGET, Level::INFO)).boxed());
    }
    let subscriber = tracing_subscriber::registry().with(layers);
    subscriber.try_init().map_err(|error| causes(&error).context("cannot initialize logging"))?;
    if let Some(word) = read.unknown {
        tracing::warn!(word, "unknown log level, using info (valid: error, warn, info, debug, trace)");
    }
    // Refusing to start would leave the host's apps unmanaged, or fail its upgrade, for the sake of a debug log.
    for (old, new) in renamed::renamed_targets(&read.text) {
        tracing::error!(target: FILTER_TARGET, "the log filter names {old}, which no longer exists; write {new} instead");
    }
    Ok(())
}

/// Whether stderr is the journal. It compares device and inode, as a process with another stderr can inherit the variable.
fn is_stderr_the_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(io::stderr())
        .is_ok_and(|stderr| stream == format!("{}:{}", stderr.st_dev, stderr.st_ino))
}
