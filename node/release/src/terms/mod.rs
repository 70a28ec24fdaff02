//! Erlang terms as text, as `file:consult/1` reads them. Releases are described by such files (`.rel`, `relup`,
//! `RELEASES`, `sys.config`). They are untrusted: any input yields either terms or an error with a position, using
//! bounded time, memory and stack.

mod bits;
pub mod external;
mod parse;
mod source;
pub(crate) mod term;

pub use parse::{consult, consult_one};
pub use source::{MAX_BYTES, TermError, TermProblem};

use crate::ids::InvalidReleaseText;
use std::str::FromStr;
pub use term::{Term, to_file};

/// A file that describes a release is malformed.
#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum FormatError {
    #[error("cannot parse {file} as Erlang terms")]
    #[diagnostic(help("rebuild the release"))]
    Syntax { file: &'static str, source: TermError },
    #[error("{file}: expected {expected}, found {found}")]
    #[diagnostic(help("rebuild the release"))]
    Shape {
        file: &'static str,
        expected: &'static str,
        /// Shortened.
        found: String,
    },
    #[error("{file} contains an invalid name or version")]
    #[diagnostic(help("change it and rebuild the release"))]
    Text { file: &'static str, source: InvalidReleaseText },
}

/// Reads terms of a known shape. Its errors name the kind of file.
#[derive(Clone, Copy)]
pub(crate) struct TermReader {
    pub(crate) file: &'static str,
}

impl TermReader {
    pub(crate) fn only_term(self, bytes: &[u8]) -> Result<Term, FormatError> {
        consult_one(bytes).map_err(|source| FormatError::Syntax { file: self.file, source })
    }

    pub(crate) fn first_term(self, bytes: &[u8]) -> Result<Term, FormatError> {
        let first = consult(bytes).and_then(|terms| match terms.into_iter().next() {
            Some(term) => Ok(term),
            None => consult_one(bytes),
        });
        first.map_err(|source| FormatError::Syntax { file: self.file, source })
    }

    pub(crate) fn mismatch<T>(self, expected: &'static str, found: &Term) -> Result<T, FormatError> {
        let text = found.to_string();
        let mut short: String = text.chars().take(80).collect();
        if short.len() < text.len() {
            short.push_str("...");
        }
        Err(FormatError::Shape { file: self.file, expected, found: short })
    }

    pub(crate) fn list<'t>(self, term: &'t Term, expected: &'static str) -> Result<&'t [Term], FormatError> {
        match term.as_list() {
            Some(items) => Ok(items),
            None => self.mismatch(expected, term),
        }
    }

    /// Reads a string that is a name or version.
    pub(crate) fn text<T>(self, term: &Term, expected: &'static str) -> Result<T, FormatError>
    where
        T: FromStr<Err = InvalidReleaseText>,
    {
        match term.as_text() {
            Some(text) => self.parse(&text),
            None => self.mismatch(expected, term),
        }
    }

    /// Reads an atom that is a name.
    pub(crate) fn name<T>(self, term: &Term, expected: &'static str) -> Result<T, FormatError>
    where
        T: FromStr<Err = InvalidReleaseText>,
    {
        match term.as_atom() {
            Some(name) => self.parse(name),
            None => self.mismatch(expected, term),
        }
    }

    fn parse<T: FromStr<Err = InvalidReleaseText>>(self, text: &str) -> Result<T, FormatError> {
        text.parse().map_err(|source| FormatError::Text { file: self.file, source })
    }
}
