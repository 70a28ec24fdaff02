//! Collects the problems of a TOML file, each with its line.

use std::cell::RefCell;
use std::fmt;
use std::ops::Range;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Starts at 1; `None` if a key is missing.
    pub line: Option<usize>,
    /// The full path, e.g. `health.check[1].timeout`; empty for the whole document.
    pub key: String,
    /// What is wrong, and what is allowed.
    pub message: String,
    /// Whether the key itself is wrong, and not its value.
    pub is_unknown_key: bool,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.message)
    }
}

/// Collects the errors from all sections of a document.
#[derive(Debug)]
pub struct Problems<'t> {
    text: &'t str,
    list: RefCell<Vec<Problem>>,
}

impl<'t> Problems<'t> {
    pub(super) fn new(text: &'t str) -> Self {
        Self { text, list: RefCell::default() }
    }

    pub(super) fn add(&self, span: Option<Range<usize>>, key: &str, message: String) {
        self.push(span, key, message, false);
    }

    pub(super) fn push(&self, span: Option<Range<usize>>, key: &str, message: String, is_unknown_key: bool) {
        let line = span.map(|span| line_of(self.text, span.start));
        self.list.borrow_mut().push(Problem { line, key: key.to_owned(), message, is_unknown_key });
    }

    /// Missing keys have no line and come first.
    pub(super) fn into_sorted(self) -> Vec<Problem> {
        let mut list = self.list.into_inner();
        list.sort_by_key(|problem| problem.line);
        list
    }
}

fn line_of(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}
