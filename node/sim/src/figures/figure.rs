//! One measured value, and the bound that it must keep.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Decides which runs judge a figure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FigureKind {
    /// Holds in any build on any machine, so every run judges it. A figure without a bound has this kind, too.
    #[default]
    Count,
    /// Depends on the build, so only a run with `--measure` judges it.
    Memory,
    /// A time that timers determine. Only a run with `--measure` judges it.
    Wait,
    /// Depends on the processor, and lower is better. `make bench` compares it with the previous release, and its bound
    /// is only a target.
    Cost,
    /// Like a cost, but higher is better.
    Speed,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figure {
    pub(super) name: String,
    pub(super) value: f64,
    unit: String,
    bound: Option<f64>,
    pub(super) ok: bool,
    #[serde(default)]
    kind: FigureKind,
    /// How the bound was calculated, if it differs from run to run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    formula: Option<String>,
}

impl Figure {
    /// Must equal `bound`.
    #[must_use]
    pub fn exactly(name: &str, value: u64, bound: u64) -> Self {
        Self::new(name, value as f64, "count", Some(bound as f64), value == bound)
    }

    /// Must be at least one.
    #[must_use]
    pub fn some(name: &str, value: u64) -> Self {
        Self::new(name, value as f64, "count", None, value > 0)
    }

    #[must_use]
    pub fn at_least(name: &str, value: u64, bound: u64) -> Self {
        Self::new(name, value as f64, "count", Some(bound as f64), value >= bound)
    }

    /// Has no bound.
    #[must_use]
    pub fn counted(name: &str, value: u64) -> Self {
        Self::new(name, value as f64, "", None, true)
    }

    /// Has no bound.
    #[must_use]
    pub fn measured(name: &str, value: f64, unit: &str) -> Self {
        Self::new(name, value, unit, None, true)
    }

    /// Has no bound.
    #[must_use]
    pub fn seconds(name: &str, value: Duration) -> Self {
        Self::measured(name, value.as_secs_f64(), "s")
    }

    /// A count or a share, which every run judges.
    #[must_use]
    pub fn at_most(name: &str, value: f64, unit: &str, bound: f64) -> Self {
        Self::new(name, value, unit, Some(bound), value <= bound)
    }

    #[must_use]
    pub fn memory(name: &str, value: f64, unit: &str, bound: f64) -> Self {
        Self { kind: FigureKind::Memory, ..Self::at_most(name, value, unit, bound) }
    }

    /// The figure is in milliseconds if its name ends in `_ms`, and otherwise in seconds.
    #[must_use]
    pub fn wait(name: &str, value: Duration, bound: Duration, formula: String) -> Self {
        let (unit, scale) = if name.ends_with("_ms") { ("ms", 1000.0) } else { ("s", 1.0) };
        let bound = (bound.as_secs_f64() * scale * 100.0).round() / 100.0;
        let figure = Self::at_most(name, value.as_secs_f64() * scale, unit, bound);
        Self { kind: FigureKind::Wait, formula: Some(formula), ..figure }
    }

    /// A time, or another cost that depends on the processor.
    #[must_use]
    pub fn cost(name: &str, value: f64, unit: &str) -> Self {
        Self { kind: FigureKind::Cost, ..Self::measured(name, value, unit) }
    }

    /// A throughput, or its ratio to a control.
    #[must_use]
    pub fn speed(name: &str, value: f64, unit: &str) -> Self {
        Self { kind: FigureKind::Speed, ..Self::measured(name, value, unit) }
    }

    /// For a cost or a speed. The report shows a miss, but the run does not fail.
    #[must_use]
    pub fn with_target(self, target: f64) -> Self {
        let ok = if self.kind == FigureKind::Speed { self.value >= target } else { self.value <= target };
        Self { bound: Some(target), ok, ..self }
    }

    #[must_use]
    pub fn with_suffix(self, suffix: &str) -> Self {
        Self { name: self.name + suffix, ..self }
    }

    pub(super) fn passes(&self, measure: bool) -> bool {
        match self.kind {
            FigureKind::Count => self.ok,
            FigureKind::Memory | FigureKind::Wait => self.ok || !measure,
            FigureKind::Cost | FigureKind::Speed => true,
        }
    }

    /// Name, value, bound and result.
    pub(super) fn row(&self) -> [String; 4] {
        let value = match self.unit.as_str() {
            "count" => self.value.to_string(),
            "ratio" => format!("{:.3}", self.value),
            unit if self.value.fract() != 0.0 && self.value < 2.0 => format!("{:.2} {unit}", self.value),
            unit => format!("{:.1} {unit}", self.value),
        };
        let mut bound = match (self.bound, self.unit.as_str()) {
            (Some(bound), "count") => bound.to_string(),
            (Some(bound), _) if self.kind == FigureKind::Speed => format!(">= {bound}"),
            (Some(bound), unit) => format!("<= {bound} {unit}"),
            (None, "count") => "> 0".to_owned(),
            (None, _) => String::new(),
        };
        if let Some(formula) = &self.formula {
            bound += &format!(" ({formula})");
        }
        let result = match self.kind {
            _ if self.ok => "ok",
            FigureKind::Count => "NO",
            FigureKind::Memory | FigureKind::Wait => "MISSED",
            FigureKind::Cost | FigureKind::Speed => "misses its target",
        };
        [self.name.clone(), value, bound, result.to_owned()]
    }

    /// Adds up the same count over two parts of a run. Its bound is zero, or a minimum.
    pub(super) fn plus(&self, more: &Self) -> Self {
        let value = self.value + more.value;
        let ok = match self.bound {
            Some(0.0) => value == 0.0,
            Some(least) => value >= least,
            None => self.ok || more.ok,
        };
        Self { value, ok, ..self.clone() }
    }

    fn new(name: &str, value: f64, unit: &str, bound: Option<f64>, ok: bool) -> Self {
        Self {
            name: name.to_owned(),
            value,
            unit: unit.to_owned(),
            bound,
            ok,
            kind: FigureKind::Count,
            formula: None,
        }
    }
}
