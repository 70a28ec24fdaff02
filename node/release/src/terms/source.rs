//! The input of the parser: its limits, its encoding, and errors with a position in it.

use erl_tokenize::{ErrorKind, Position};
use std::borrow::Cow;

/// The deepest nesting that is read. Real files stay below 20. Each level costs a stack frame here, and
/// another one in whatever walks the term later.
pub(super) const MAX_DEPTH: usize = 200;

/// The most terms that are read. A file of 2 MB hardly has that many; each takes some 100 bytes of memory.
pub(super) const MAX_TERMS: usize = 1_000_000;

/// The longest integer that is read, in digits: the time to parse it grows with their square. Keys of 16,384
/// bits have fewer than 5,000.
pub(super) const MAX_DIGITS: usize = 20_000;

pub(super) const END_OF_FILE: &str = "the end of the file";

/// A text is not valid Erlang terms. Columns count bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {problem}")]
pub struct TermError {
    /// From 1.
    pub line: usize,
    /// From 1.
    pub column: usize,
    pub problem: TermProblem,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TermProblem {
    #[error("the file has {bytes} bytes, more than the {limit} that are read")]
    TooLarge { bytes: usize, limit: usize },
    #[error("the file has {escapes} escaped characters, more than are read in one of its size")]
    TooManyEscapes { escapes: usize },
    #[error("UTF-16, which Erlang does not read: save the file as UTF-8")]
    Utf16,
    #[error("not UTF-8; a Latin-1 file must say so in its first line: %% coding: latin-1")]
    NotUtf8,
    #[error("{0}")]
    Token(ErrorKind),
    #[error("{0}")]
    Misleading(String),
    #[error("expected {expected}, found {found}")]
    Unexpected { expected: &'static str, found: String },
    #[error("nested deeper than {MAX_DEPTH} levels")]
    TooDeep,
    #[error("more than {MAX_TERMS} terms")]
    TooManyTerms,
    #[error("an integer of more than {MAX_DIGITS} digits")]
    TooManyDigits,
    #[error("a binary segment that cannot be read")]
    BinarySegment,
    #[error("expected a number")]
    NotANumber,
    #[error("a sigil other than ~, ~b, ~B, ~s, ~S")]
    UnknownSigil,
    #[error("expected exactly one term, found {found}")]
    NotOneTerm { found: usize },
}

impl TermProblem {
    /// The message, if it quotes nothing from the file: values there may be secrets. `None` for other
    /// problems.
    #[must_use]
    pub fn without_values(&self) -> Option<String> {
        match self {
            Self::TooLarge { .. }
            | Self::TooManyEscapes { .. }
            | Self::TooDeep
            | Self::TooManyTerms
            | Self::TooManyDigits
            | Self::Utf16
            | Self::NotUtf8
            | Self::Misleading(_)
            | Self::NotOneTerm { .. } => Some(self.to_string()),
            Self::Unexpected { expected, found } => {
                let is_sign = found == END_OF_FILE || found.bytes().all(|byte| byte.is_ascii_punctuation());
                Some(if is_sign { self.to_string() } else { format!("expected {expected}") })
            }
            _ => None,
        }
    }
}

impl TermError {
    pub(super) const fn at_start(problem: TermProblem) -> Self {
        Self { line: 1, column: 1, problem }
    }

    pub(super) fn at(position: Position, problem: TermProblem) -> Self {
        Self { line: position.line().get(), column: position.column().get(), problem }
    }
}

/// The largest file that is read, in bytes. Real relups of hundreds of modules stay below 200 kB.
pub const MAX_BYTES: usize = 16 * 1024 * 1024;

/// The limit for the file's length times the number of its escapes. The tokenizer scans from the start of a
/// quoted text to each of its escapes, and 8 GiB of `memchr` take less than a second. A file of 200 kB may
/// have 40,000 escapes, which is many times more than a certificate has lines.
const MAX_STEPS: usize = 8 << 30;

/// Decodes a file like `epp:read_encoding`: it is UTF-8, unless it says `latin-1`.
pub(super) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TermError> {
    if bytes.len() > MAX_BYTES {
        return Err(TermError::at_start(TermProblem::TooLarge { bytes: bytes.len(), limit: MAX_BYTES }));
    }
    let escapes = bytes.iter().filter(|&&byte| byte == b'\\').count();
    if bytes.len().saturating_mul(escapes) > MAX_STEPS {
        return Err(TermError::at_start(TermProblem::TooManyEscapes { escapes }));
    }
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [_, 0, ..] | [0, _, ..]) {
        return Err(TermError::at_start(TermProblem::Utf16));
    }
    if says_latin1(bytes) {
        return Ok(Cow::Owned(bytes.iter().map(|&byte| char::from(byte)).collect()));
    }
    std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
        let valid = &bytes[..error.valid_up_to()];
        let line_start = valid.iter().rposition(|&byte| byte == b'\n').map_or(0, |newline| newline + 1);
        TermError {
            line: valid.iter().filter(|&&byte| byte == b'\n').count() + 1,
            column: valid.len() - line_start + 1,
            problem: TermProblem::NotUtf8,
        }
    })
}

/// Whether one of the first two lines is a comment with `coding: latin-1`.
fn says_latin1(bytes: &[u8]) -> bool {
    bytes.split(|&byte| byte == b'\n').take(2).filter(|line| line.trim_ascii_start().starts_with(b"%")).any(
        |line| {
            let line = String::from_utf8_lossy(line).to_ascii_lowercase();
            line.split_once("coding").is_some_and(|(_, rest)| {
                let rest = rest.trim_start();
                rest.strip_prefix([':', '=']).is_some_and(|name| name.trim_start().starts_with("latin-1"))
            })
        },
    )
}
