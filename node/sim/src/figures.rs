//! The report that every suite writes: figures with their bounds, and notes.
//!
//! `chaos-tests` compiles this file too, because depending on the simulator would slow down the build of the demo. So
//! it must import nothing from this crate.

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

/// Figures in these units depend on the build or the machine, so their bounds apply only with `--measure`. Any other
/// unit counts things, so a misspelled one cannot switch a bound off.
const MEASURED_UNITS: [&str; 5] = ["ms", "s", "MB", "times", "ratio"];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figure {
    name: String,
    value: f64,
    unit: String,
    bound: Option<f64>,
    ok: bool,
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

    #[must_use]
    pub fn seconds(name: &str, value: Duration, bound: Option<Duration>) -> Self {
        let ok = bound.is_none_or(|bound| value <= bound);
        Self::new(name, value.as_secs_f64(), "s", bound.map(|bound| bound.as_secs_f64()), ok)
    }

    #[must_use]
    pub fn at_most_ms(name: &str, value: f64, bound: f64) -> Self {
        Self::at_most(name, value, "ms", bound)
    }

    /// The unit decides where the bound applies: see `MEASURED_UNITS`.
    #[must_use]
    pub fn at_most(name: &str, value: f64, unit: &str, bound: f64) -> Self {
        Self::new(name, value, unit, Some(bound), value <= bound)
    }

    /// A speed, relative to a control from the same run.
    #[must_use]
    pub fn at_least_ratio(name: &str, value: f64, bound: f64) -> Self {
        Self::new(name, value, "ratio", Some(bound), value >= bound)
    }

    #[must_use]
    pub fn with_suffix(self, suffix: &str) -> Self {
        Self { name: self.name + suffix, ..self }
    }

    fn is_a_wrong_count(&self) -> bool {
        !self.ok && !MEASURED_UNITS.contains(&self.unit.as_str())
    }

    /// Name, value, bound and result.
    fn row(&self) -> [String; 4] {
        let value = match self.unit.as_str() {
            "count" => self.value.to_string(),
            "ratio" => format!("{:.3}", self.value),
            unit if self.value.fract() != 0.0 && self.value < 2.0 => format!("{:.2} {unit}", self.value),
            unit => format!("{:.1} {unit}", self.value),
        };
        let bound = match (self.bound, self.unit.as_str()) {
            (Some(bound), "count") => bound.to_string(),
            (Some(bound), "ratio") => format!(">= {bound}"),
            (Some(bound), unit) => format!("<= {bound} {unit}"),
            (None, "count") => "> 0".to_owned(),
            (None, _) => String::new(),
        };
        let result = match (self.ok, self.is_a_wrong_count()) {
            (true, _) => "ok",
            (false, false) => "MISSED",
            (false, true) => "NO",
        };
        [self.name.clone(), value, bound, result.to_owned()]
    }

    /// Adds up the same count over two parts of a run. Its bound is zero, or a minimum.
    fn plus(&self, more: &Self) -> Self {
        let value = self.value + more.value;
        let ok = match self.bound {
            Some(0.0) => value == 0.0,
            Some(least) => value >= least,
            None => self.ok || more.ok,
        };
        Self { value, ok, ..self.clone() }
    }

    fn new(name: &str, value: f64, unit: &str, bound: Option<f64>, ok: bool) -> Self {
        Self { name: name.to_owned(), value, unit: unit.to_owned(), bound, ok }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunReport {
    figures: Vec<Figure>,
    /// How and where the figures were measured.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
}

impl RunReport {
    pub fn push(&mut self, figure: Figure) {
        self.figures.push(figure);
    }

    pub fn extend(&mut self, figures: impl IntoIterator<Item = Figure>) {
        self.figures.extend(figures);
    }

    pub fn append(&mut self, other: Self) {
        self.figures.extend(other.figures);
        self.notes.extend(other.notes);
    }

    /// Adds up the counts of two parts of a run.
    #[must_use]
    pub fn plus(mut self, more: &Self) -> Self {
        for figure in &more.figures {
            match self.figures.iter_mut().find(|mine| mine.name == figure.name) {
                Some(mine) => *mine = mine.plus(figure),
                None => self.figures.push(figure.clone()),
            }
        }
        self.notes
            .extend(more.notes.iter().filter(|note| !self.notes.contains(note)).cloned().collect::<Vec<_>>());
        self
    }

    /// A note begins with its subject and a colon: later runs replace notes on the same subject.
    pub fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    /// Notes all failures, or that there are none, which replaces those of an earlier run.
    pub fn failures(&mut self, what: &str, failures: &[String]) {
        self.notes.extend(failures.iter().map(|failure| format!("{what}: {failure}")));
        if failures.is_empty() {
            self.note(format!("{what}: nothing"));
        }
    }

    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    #[must_use]
    pub fn value(&self, name: &str) -> Option<f64> {
        self.figures.iter().find(|figure| figure.name == name).map(|figure| figure.value)
    }

    #[must_use]
    pub fn within_bounds(&self) -> bool {
        self.figures.iter().all(|figure| figure.ok)
    }

    /// Judges only the counts, which hold in any build on any machine.
    #[must_use]
    pub fn observed(&self) -> bool {
        !self.figures.iter().any(Figure::is_a_wrong_count)
    }

    /// A run that measures also judges times, memory and ratios.
    #[must_use]
    pub fn passes(&self, measure: bool) -> bool {
        if measure { self.within_bounds() } else { self.observed() }
    }

    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        }
        let text = serde_json::to_string_pretty(self)?;
        fs::write(path, text + "\n").with_context(|| format!("cannot write {}", path.display()))
    }

    /// Merges into the report of earlier runs: replaces figures of the same names, and notes on the same
    /// subjects.
    pub fn write_into(mut self, path: &Path) -> anyhow::Result<()> {
        self.take_over(Self::read(path)?);
        self.write(path)
    }

    /// Empty if there is no such file.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        match fs::read_to_string(path) {
            Ok(text) => {
                serde_json::from_str(&text).with_context(|| format!("{} is not a report", path.display()))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    fn take_over(&mut self, before: Self) {
        let is_mine = |other: &Figure| self.figures.iter().any(|figure| figure.name == other.name);
        let mut figures: Vec<Figure> = before.figures.into_iter().filter(|other| !is_mine(other)).collect();
        figures.append(&mut self.figures);
        self.figures = figures;
        let is_mine = |other: &str| self.notes.iter().any(|note| subject(note) == subject(other));
        let mut notes: Vec<String> = before.notes.into_iter().filter(|other| !is_mine(other)).collect();
        notes.append(&mut self.notes);
        self.notes = notes;
    }

    #[must_use]
    pub fn table(&self) -> String {
        let mut rows = vec![["figure", "value", "must be", ""].map(str::to_owned)];
        rows.extend(self.figures.iter().map(Figure::row));
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        let [names, values, bounds] = [0, 1, 2].map(width);
        let line = |[name, value, bound, result]: &[String; 4]| {
            format!("{name:names$}  {value:values$}  {bound:bounds$}  {result}").trim_end().to_owned()
        };
        rows.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

fn subject(note: &str) -> &str {
    note.split(':').next().unwrap_or(note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_run_replaces_its_own_figures_and_keeps_those_of_others() {
        let mut first = RunReport::default();
        first.extend([Figure::counted("cells_run", 13), Figure::counted("random_walk_minutes", 5)]);
        let mut second = RunReport::default();
        second.push(Figure::counted("random_walk_minutes", 10));
        first.notes = ["cells ended: completed 1", "walk: seed 7"].map(str::to_owned).to_vec();
        first.failures("wrong", &["a cell".to_owned(), "another".to_owned()]);
        second.note("cells ended: completed 2");
        second.failures("wrong", &[]);
        second.take_over(first);
        assert_eq!(second.notes(), ["walk: seed 7", "cells ended: completed 2", "wrong: nothing"]);
        let figures: Vec<(&str, f64)> =
            second.figures.iter().map(|figure| (figure.name.as_str(), figure.value)).collect();
        assert_eq!(figures, [("cells_run", 13.0), ("random_walk_minutes", 10.0)]);
    }

    #[test]
    fn a_wrong_count_fails_a_report_and_a_slow_machine_does_not() {
        let mut report = RunReport::default();
        report.push(Figure::at_most_ms("outage", 120.0, 100.0));
        assert!(report.passes(false) && !report.passes(true));
        report.push(Figure::exactly("failed", 1, 0));
        assert!(!report.passes(false));
    }

    /// Whether a report with this figure passes without `--measure`, and with it.
    fn passes_with(figure: &Figure) -> [bool; 2] {
        let mut report = RunReport::default();
        report.push(figure.clone());
        [report.passes(false), report.passes(true)]
    }

    #[test]
    fn counts_fail_every_run() {
        for figure in [
            Figure::exactly("hot_percent", 99, 100),
            Figure::at_least("caught_percent", 97, 98),
            Figure::some("cells", 0),
            Figure::at_most("wrong_percent", 2.0, "%", 1.0),
            Figure::at_most("uploaded", 101.0, "kB", 100.0),
            Figure::at_most("disk", 9.0, "releases", 8.0),
            Figure::at_most("hosts_down", 2.0, "", 1.0),
        ] {
            assert_eq!(passes_with(&figure), [false; 2], "{figure:?}");
        }
    }

    #[test]
    fn times_memory_and_ratios_fail_only_a_run_that_measures() {
        for figure in [
            Figure::at_most("rss", 31.0, "MB", 30.0),
            Figure::at_most("latency", 1.4, "times", 1.3),
            Figure::at_most("without_samples", f64::NAN, "times", 1.3),
            Figure::at_least_ratio("throughput", 0.8, 0.9),
            Figure::seconds("rollback", Duration::from_secs(19), Some(Duration::from_secs(18))),
            Figure::at_most_ms("commit", 3.0, 2.0),
        ] {
            assert_eq!(passes_with(&figure), [true, false], "{figure:?}");
        }
    }

    #[test]
    fn the_table_tells_a_missed_target_from_a_failure() {
        let mut report = RunReport::default();
        report.push(Figure::at_most("deploy", 300.0, "s", 25.0));
        report.push(Figure::exactly("violations", 1, 0));
        let expected = [
            "figure      value    must be",
            "deploy      300.0 s  <= 25 s  MISSED",
            "violations  1        0        NO",
        ];
        assert_eq!(report.table(), expected.join("\n"));
    }
}
