//! Appup files, which describe how to upgrade one application between versions. OTP's `systools` consumes them;
//! relupd only validates them.

use crate::ids::ApplicationVersion;
use crate::terms::{FormatError, Term, TermReader};

const READER: TermReader = TermReader { file: "appup" };

/// Checks that an `.appup` file starts with `{Vsn, [{UpFrom, Instructions}], [{DownTo, Instructions}]}` for this
/// version. More terms may follow: Ranch ships the appups of earlier versions there, and OTP ignores them.
pub fn check(content: &[u8], version: &ApplicationVersion) -> Result<(), AppupError> {
    let term = READER.first_term(content)?;
    let Some([own, Term::List(_), Term::List(_)]) = term.as_tuple() else {
        return Ok(READER.mismatch("{Version, UpFrom, DownTo}", &term)?);
    };
    match own.as_text() {
        Some(text) if text == version.as_str() => Ok(()),
        Some(text) => Err(AppupError::Version { found: text.into_owned(), expected: version.clone() }),
        None => Ok(READER.mismatch("a version, a string", own)?),
    }
}

/// Whether the appup has an upgrade from this version. Only OTP evaluates patterns, so any pattern counts if
/// `accepts_patterns` is set.
#[must_use]
pub fn may_cover(content: &[u8], from: &str, accepts_patterns: bool) -> bool {
    let Ok(term) = READER.first_term(content) else { return false };
    let upgrades = term.as_tuple().and_then(|parts| parts.get(1)?.as_list()).unwrap_or_default();
    let mut versions = upgrades.iter().filter_map(|entry| entry.as_tuple()?.first());
    versions.any(|version| {
        version.as_text().as_deref() == Some(from) || (accepts_patterns && version.as_bytes().is_some())
    })
}

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum AppupError {
    #[error(transparent)]
    #[diagnostic(transparent)]
    Format(#[from] FormatError),
    #[error("the appup is for version {found}, but the release has {expected}")]
    #[diagnostic(help("fix its first element"))]
    Version { found: String, expected: ApplicationVersion },
}
