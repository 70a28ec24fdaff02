//! Prints results to stdout, as text or JSON. Everything else goes to stderr.
//!
//! The formats of single values, such as times and sizes, belong here too. The text of a whole answer is in `view`.

pub(crate) mod human;
pub(crate) mod log_line;
pub(crate) mod progress;

use crate::error::describe;
use crate::error::suggestions::on_this_cluster;
use comfy_table::{Cell, ColumnConstraint, ContentArrangement, LineStyle, TableStyle, Width};
use relupd_core::Message;
use relupd_core::words::is_display_control;
use relupd_proto::api::v1;
use serde::Serialize;
use std::io::{self, Write};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// Human-readable text and tables
    Table,
    /// JSON: a single value, or one value per line for streams
    Json,
}

impl OutputFormat {
    /// Prints a result; `render` produces the human-readable form. Like notes, it keeps suggested commands on this cluster.
    pub(crate) fn print<T: Serialize>(
        self,
        answer: &T,
        render: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        match self {
            Self::Table => line(&printable(&on_this_cluster(render(answer).trim_end()))),
            Self::Json => line(&serde_json::to_string_pretty(answer)?),
        }
    }

    /// Prints one item of a stream. In JSON, each item takes one line.
    pub(crate) fn print_next<T: Serialize>(
        self,
        answer: &T,
        render: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        if self == Self::Json { line(&serde_json::to_string(answer)?) } else { self.print(answer, render) }
    }

    pub(crate) fn note_unanswered(self, nodes: &[v1::Unanswered]) {
        for v1::Unanswered { node_name, reason, .. } in nodes {
            self.note(Message::from_line(reason).context(format!("no response from {node_name}")));
        }
    }

    /// Prints a note or a next step to stderr, unless the output is JSON.
    pub(crate) fn note(self, note: impl Into<Message>) {
        self.progress(&on_this_cluster(&note.into().lines("")));
    }

    /// Like `.ok()`, but warns of the error. `what` says what failed, as in "cannot list the peers".
    pub(crate) fn ok_or_warn<T>(self, result: Result<T, impl Into<anyhow::Error>>, what: &str) -> Option<T> {
        let warn = |error: &anyhow::Error| self.note(describe(error).context(format!("warning: {what}")));
        result.map_err(Into::into).inspect_err(warn).ok()
    }

    /// Like [`Self::note`], but leaves the text as it is.
    pub(crate) fn progress(self, text: &str) {
        if self == Self::Table {
            eprintln!("{}", printable(text));
        }
    }
}

/// Escapes control characters. Text from specs, labels and archives is untrusted, and a terminal would interpret any
/// escape sequences or changes of direction in it.
pub(crate) fn printable(text: &str) -> String {
    escaped_except(text, |rest| rest.starts_with('\n'))
}

/// Escapes control characters, except those that `is_kept` accepts. It gets the text from a control character on.
fn escaped_except(text: &str, is_kept: impl Fn(&str) -> bool) -> String {
    let mut shown = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        if is_display_control(c) && !is_kept(&text[at..]) {
            shown.extend(c.escape_debug());
        } else {
            shown.push(c);
        }
    }
    shown
}

/// A daemon's message as part of a result: its hints go on indented lines below it.
pub(crate) fn with_hints(line: &str) -> String {
    on_this_cluster(&Message::from_line(line).lines("  "))
}

/// Like [`printable`], but also escapes newlines.
pub(crate) fn one_line(text: &str) -> String {
    printable(text).trim_end().replace('\n', "\\n")
}

pub(crate) fn line(text: &str) -> anyhow::Result<()> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{text}")?;
    stdout.flush()?;
    Ok(())
}

const STYLE: TableStyle = TableStyle::new().header_separator(LineStyle::none().fill('─').junction('─'));

/// A table with newlines escaped in its cells. Keep commands out of tables: a narrow terminal would wrap them.
pub(crate) struct Table(comfy_table::Table);

pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = comfy_table::Table::new();
    table.load_style(STYLE).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(header.iter().copied());
    Table(table)
}

impl Table {
    pub(crate) fn add_row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.0.add_row(cells.into_iter().map(|cell| one_line(&cell)));
    }

    /// Renders the table. Cells wrap only between words, so that names and IDs can be copied from a narrow terminal.
    pub(crate) fn text(&self) -> String {
        let mut table = self.0.clone();
        for (index, column) in table.column_iter_mut().enumerate() {
            let cells = self.0.column_cells_with_header_iter(index).flatten().map(Cell::content);
            let longest =
                cells.filter_map(|cell| cell.split(' ').map(|word| word.chars().count()).max()).max();
            let width = u16::try_from(longest.unwrap_or_default()).unwrap_or(u16::MAX);
            column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(
                width.saturating_add(column.padding_width()),
            )));
        }
        table.trim_fmt()
    }
}

/// Aligned names and values, one pair per line.
pub(crate) fn fields(fields: &[(&str, String)]) -> String {
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    let lines: Vec<String> = fields.iter().map(|(name, value)| format!("{name:<width$}  {value}")).collect();
    lines.join("\n")
}

/// Like [`printable`], but keeps tabs and colours, for shell output.
pub(crate) fn with_colours(text: &str) -> String {
    let is_colour = |rest: &str| {
        rest.strip_prefix("\x1b[").is_some_and(|rest| {
            rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').starts_with('m')
        })
    };
    escaped_except(text, |rest| rest.starts_with(['\n', '\t']) || rest.starts_with("\r\n") || is_colour(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_reorder_a_line() {
        for c in ['\u{61c}', '\u{200f}', '\u{202a}', '\u{202e}', '\u{2066}', '\u{2069}'] {
            let (text, escaped) = (format!("für {c}שלום"), format!("für {}שלום", c.escape_unicode()));
            assert_eq!(printable(&text), escaped);
            assert_eq!(with_colours(&text), escaped);
        }
    }
}
