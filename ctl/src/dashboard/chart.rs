//! Draws the canary's signals against those of the other nodes.

use super::timeline::{Axis, seconds};
use relupd_proto::api::v1::Sample;
use std::collections::BTreeMap;

const COLUMNS: f64 = 48.0;

/// `None` if a sample says nothing about the signal.
type Signal = fn(&Sample) -> Option<f64>;

fn per_second(count: u64, sample: &Sample) -> Option<f64> {
    (sample.span_ms > 0).then(|| count as f64 * 1e3 / sample.span_ms as f64)
}

const SIGNALS: [(&str, &str, Signal); 5] = [
    ("Requests", "/s", |sample| if sample.requests > 0 { per_second(sample.requests, sample) } else { None }),
    ("5xx responses", "%", |sample| {
        (sample.requests > 0).then(|| sample.server_errors as f64 * 100.0 / sample.requests as f64)
    }),
    ("Latency, p95", " ms", |sample| (sample.p95_ms > 0).then_some(sample.p95_ms as f64)),
    ("Logged errors", "/s", |sample| per_second(sample.error_logs, sample)),
    ("Memory", " MB", |sample| Some(sample.memory_bytes as f64 / 1e6)),
];

pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) top: String,
    /// The canary, then the others.
    pub(super) lines: [Line; 2],
}

pub(super) struct Line {
    /// An SVG path in a square of 100.
    pub(super) path: String,
    pub(super) latest: String,
}

/// Leaves out the signals that the app does not report.
pub(super) fn all(axis: Axis, groups: &[Vec<Sample>; 2]) -> Vec<Chart> {
    let chart = |(title, unit, signal): (&'static str, &str, Signal)| {
        let points = groups.each_ref().map(|samples| means(axis, samples, signal));
        let highest = points.iter().flatten().map(|(_, value)| *value).reduce(f64::max)?;
        let top = if highest > 0.0 { highest * 1.15 } else { 1.0 };
        let text =
            |value: f64| if value < 10.0 { format!("{value:.1}{unit}") } else { format!("{value:.0}{unit}") };
        let lines = points.map(|points| {
            let steps = points.iter().map(|(x, value)| format!("{x:.1} {:.1}", 98.0 - value / top * 96.0));
            // The last step makes a single point visible.
            let path = steps.reduce(|path, step| format!("{path}L{step}")).map(|path| format!("M{path}h0.1"));
            Line {
                path: path.unwrap_or_default(),
                latest: points.last().map_or_else(|| "no data".to_owned(), |(_, value)| text(*value)),
            }
        });
        Some(Chart { title, top: text(top), lines })
    };
    SIGNALS.into_iter().filter_map(chart).collect()
}

/// The mean of each column that has samples, with its position in percent.
fn means(axis: Axis, samples: &[Sample], signal: Signal) -> Vec<(f64, f64)> {
    let mut columns: BTreeMap<u8, Vec<f64>> = BTreeMap::new();
    for sample in samples.iter().filter(|sample| (axis.from..=axis.until).contains(&seconds(sample.until))) {
        let column = (axis.percent(seconds(sample.until)) / 100.0 * COLUMNS).round() as u8;
        signal(sample).into_iter().for_each(|value| columns.entry(column).or_default().push(value));
    }
    let mean = |(column, values): (u8, Vec<f64>)| {
        (f64::from(column) * 100.0 / COLUMNS, values.iter().sum::<f64>() / values.len() as f64)
    };
    columns.into_iter().map(mean).collect()
}
