//! A spec in the making, and what the user must know about it.

use serde::Serialize;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Draft {
    pub(crate) spec: String,
    /// What the project must add.
    pub(crate) lacks: Vec<String>,
    /// The lines of the spec that may be wrong, each with what it is based on.
    pub(crate) guesses: Vec<String>,
    pub(crate) notes: Vec<String>,
}

impl Draft {
    pub(crate) fn section(&mut self, header: &str, lines: &[String]) {
        if !lines.is_empty() {
            self.spec += &format!("\n{header}\n{}\n", lines.join("\n"));
        }
    }

    /// Adds a line above the first section.
    pub(crate) fn top_level(&mut self, line: &str) {
        let end = self.spec.find("\n\n").map_or(self.spec.len(), |blank| blank + 1);
        self.spec.insert_str(end, &format!("{line}\n"));
    }

    /// Returns the line with a comment that marks it.
    pub(crate) fn guess(&mut self, line: &str, why: &str) -> String {
        // The reason may name a file, and a line break in that name would end the comment.
        let marked = format!("{line} # guess: {}", why.replace(char::is_control, " "));
        self.guesses.push(marked.clone());
        marked
    }

    pub(crate) fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }
}

/// A TOML string.
pub(crate) fn string(text: &str) -> String {
    toml::Value::from(text).to_string()
}
