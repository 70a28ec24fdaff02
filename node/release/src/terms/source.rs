//! The parser's input: limits, encoding, and errors with a position.

use erl_tokenize::{ErrorKind, Position};
use std::borrow::Cow;

/// The nesting limit. Real files stay below 20. Each level costs a stack frame here, and another in any code that
/// walks the term later.
pub(super) const MAX_DEPTH: usize = 200;

/// The limit on the number of terms. Even a 2 MB file rarely has this many; each takes about 100 bytes of memory.
pub(super) const MAX_TERMS: usize = 1_000_000;

/// The length limit for an integer, in digits, because parsing time is quadratic. A 16,384-bit key has fewer than
/// 5,000.
pub(super) const MAX_DIGITS: usize = 20_000;

/// The limit for the keys of all maps together, in bytes. A key within another key is compared, and counted, once for
/// each level.
pub(super) const MAX_KEY_BYTES: usize = MAX_BYTES;

pub(super) const END_OF_FILE: &str = "the end of the file";

/// A syntax error in a file of Erlang terms. Columns count bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
#[error("line {line}, column {column}: {problem}")]
pub struct TermError {
    /// 1-based.
    pub line: usize,
    /// 1-based.
    pub column: usize,
    pub problem: TermProblem,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub enum TermProblem {
    #[error("the file is {bytes} bytes, over the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("the file has {escapes} escaped characters, too many for its size")]
    TooManyEscapes { escapes: usize },
    #[error("the file contains a NUL byte, as UTF-16 does: save it as UTF-8")]
    Nul,
    #[error("invalid UTF-8 (a Latin-1 file must start with `%% coding: latin-1`)")]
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
    #[error("the keys of maps take more than {MAX_KEY_BYTES} bytes")]
    KeysTooLarge,
    #[error("invalid binary segment")]
    BinarySegment,
    #[error("expected a number")]
    NotANumber,
    #[error("a sigil other than ~, ~b, ~B, ~s, ~S")]
    UnknownSigil,
    #[error("expected exactly one term, found {found}")]
    NotOneTerm { found: usize },
}

impl TermProblem {
    /// The message without any values from the file, which may be secrets. `None` if there is no such message.
    #[must_use]
    pub fn without_values(&self) -> Option<String> {
        match self {
            Self::TooLarge { .. }
            | Self::TooManyEscapes { .. }
            | Self::TooDeep
            | Self::TooManyTerms
            | Self::TooManyDigits
            | Self::KeysTooLarge
            | Self::Nul
            | Self::NotUtf8
            | Self::Misleading(_)
            | Self::NotOneTerm { .. } => Some(self.to_string()),
            Self::Unexpected { expected, found } => {
                let is_symbol = found == END_OF_FILE || found.bytes().all(|byte| byte.is_ascii_punctuation());
                Some(if is_symbol { self.to_string() } else { format!("expected {expected}") })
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

/// The size limit for a file, in bytes. Real relups with hundreds of modules stay below 200 kB.
pub const MAX_BYTES: usize = 16 * 1024 * 1024;

/// The limit on the file's length times its number of escapes. The tokenizer rescans quoted text from its start for
/// each escape, and `memchr` covers 8 GiB in under a second. This allows 40,000 escapes in a 200 kB file, far more
/// than a certificate has lines.
const MAX_STEPS: usize = 8 << 30;

/// Decodes a file like `epp:read_encoding`: as UTF-8, unless it declares `latin-1`.
pub(super) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TermError> {
    if bytes.len() > MAX_BYTES {
        return Err(TermError::at_start(TermProblem::TooLarge { bytes: bytes.len(), limit: MAX_BYTES }));
    }
    let escapes = bytes.iter().filter(|&&byte| byte == b'\\').count();
    if bytes.len().saturating_mul(escapes) > MAX_STEPS {
        return Err(TermError::at_start(TermProblem::TooManyEscapes { escapes }));
    }
    if declares_latin1(bytes) {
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

/// Replaces a syntax error with its likely cause if the file contains a NUL byte. Erlang reads that as whitespace, so it
/// is no error in itself.
pub(super) fn blame_nul(error: TermError, bytes: &[u8]) -> TermError {
    let is_syntax = matches!(
        error.problem,
        TermProblem::NotUtf8 | TermProblem::Token(_) | TermProblem::Unexpected { .. }
    );
    if is_syntax && bytes.contains(&0) { TermError::at_start(TermProblem::Nul) } else { error }
}

/// Whether one of the first two lines is a comment with `coding: latin-1`.
fn declares_latin1(bytes: &[u8]) -> bool {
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
