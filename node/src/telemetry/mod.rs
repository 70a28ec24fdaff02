//! The daemon's log and its metrics.

mod apps;
mod cluster;
pub mod metrics;

pub use metrics::Metrics;

use crate::config::{LogFormat, LogSettings, directives};
use std::io::{self, IsTerminal};
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};

/// Overrides `log.level`.
pub const LEVEL_VARIABLE: &str = "RELUPD_LOG";

/// Hides raft-rs's messages below warning level; relupd-raft logs what operators need. Add `raft=debug` to see them.
const QUIET: &str = "raft=warn";

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum LoggingError {
    #[error("{LEVEL_VARIABLE}={level:?} is not a log level")]
    #[diagnostic(help("use e.g. \"debug\" or \"info,relupd::agent=debug\""))]
    Level {
        level: String,
        #[source]
        source: ParseError,
    },
    #[error("cannot connect to journald")]
    #[diagnostic(help("without systemd, set `log.format` to \"human\" or \"json\""))]
    Journald(#[source] io::Error),
    #[error("cannot initialize logging")]
    Init(#[from] TryInitError),
}

/// Initializes logging. Call it once per process.
pub fn init_logging(settings: &LogSettings) -> Result<(), LoggingError> {
    let level = std::env::var(LEVEL_VARIABLE)
        .ok()
        .filter(|level| !level.trim().is_empty())
        .unwrap_or_else(|| settings.level.clone());
    let read = directives(&level);
    let filter = EnvFilter::try_new(format!("{QUIET},{}", read.text))
        .map_err(|source| LoggingError::Level { level: level.clone(), source })?;
    let layer: Box<dyn Layer<Registry> + Send + Sync> = match settings.format {
        LogFormat::Human => {
            fmt::layer().with_writer(io::stderr).with_ansi(io::stderr().is_terminal()).boxed()
        }
        LogFormat::Json => fmt::layer().json().with_writer(io::stderr).boxed(),
        LogFormat::Journald => tracing_journald::layer().map_err(LoggingError::Journald)?.boxed(),
    };
    tracing_subscriber::registry().with(layer.with_filter(filter)).try_init()?;
    if let Some(word) = read.unknown {
        tracing::warn!(word, "unknown log level, using info (valid: error, warn, info, debug, trace)");
    }
    Ok(())
}
