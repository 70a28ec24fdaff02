//! The daemon's log and its metrics.

mod apps;
mod cluster;
pub mod metrics;
mod sites;

pub use metrics::Metrics;

use crate::config::{LogFormat, LogSettings, directives};
use relupd_core::{Message, causes};
use std::io::{self, IsTerminal};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};

/// Overrides `log.level`.
pub const LEVEL_VARIABLE: &str = "RELUPD_LOG";

/// Hides raft-rs's messages below warning level; relupd-raft logs what operators need. Add `raft=debug` to see them.
const QUIET: &str = "raft=warn";

/// Initializes logging. Call it once per process.
pub fn init_logging(settings: &LogSettings) -> Result<(), Message> {
    let level = std::env::var(LEVEL_VARIABLE)
        .ok()
        .filter(|level| !level.trim().is_empty())
        .unwrap_or_else(|| settings.level.clone());
    let read = directives(&level);
    let filter = EnvFilter::try_new(format!("{QUIET},{}", read.text)).map_err(|error| {
        let hint = "use e.g. \"debug\" or \"info,relupd::agent=debug\"";
        causes(&error).context(format!("{LEVEL_VARIABLE}={level:?} is not a log level")).with_hint(hint)
    })?;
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
    let subscriber = tracing_subscriber::registry().with(layer.with_filter(filter));
    subscriber.try_init().map_err(|error| causes(&error).context("cannot initialize logging"))?;
    if let Some(word) = read.unknown {
        tracing::warn!(word, "unknown log level, using info (valid: error, warn, info, debug, trace)");
    }
    Ok(())
}
