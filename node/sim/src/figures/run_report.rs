//! The figures and notes of a run, as a file and as a table.

use super::figure::Figure;
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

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
        self.passes(false)
    }

    /// A run that measures also judges memory and waits.
    #[must_use]
    pub fn passes(&self, measure: bool) -> bool {
        self.figures.iter().all(|figure| figure.passes(measure))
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
    use std::time::Duration;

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

    fn late_rollback() -> Figure {
        Figure::wait(
            "rollback_s",
            Duration::from_secs(19),
            Duration::from_secs(18),
            "10 s + 8 boots".to_owned(),
        )
    }

    #[test]
    fn a_wrong_count_fails_a_report_and_a_slow_machine_does_not() {
        let mut report = RunReport::default();
        report.push(late_rollback());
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
    fn memory_and_waits_fail_only_a_run_that_measures() {
        for figure in [
            Figure::memory("rss", 31.0, "MB", 30.0),
            Figure::memory("without_samples", f64::NAN, "times", 1.3),
            late_rollback(),
        ] {
            assert_eq!(passes_with(&figure), [true, false], "{figure:?}");
        }
    }

    #[test]
    fn the_speed_of_the_processor_fails_no_run() {
        for figure in [
            Figure::cost("commit", 3.0, "ms").with_target(2.0),
            Figure::speed("throughput", 0.8, "ratio").with_target(0.9),
        ] {
            assert!(!figure.ok, "{figure:?}");
            assert_eq!(passes_with(&figure), [true; 2], "{figure:?}");
        }
    }

    #[test]
    fn the_table_tells_a_missed_target_from_a_failure() {
        let mut report = RunReport::default();
        report.push(Figure::cost("deploy", 300.0, "s").with_target(25.0));
        report.push(late_rollback());
        report.push(Figure::exactly("violations", 1, 0));
        let expected = [
            "figure      value    must be",
            "deploy      300.0 s  <= 25 s                   misses its target",
            "rollback_s  19.0 s   <= 18 s (10 s + 8 boots)  MISSED",
            "violations  1        0                         NO",
        ];
        assert_eq!(report.table(), expected.join("\n"));
    }
}
