//! Paths within a release, and the targets that its symbolic links may have.

use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// In bytes. Linux opens paths of up to 4096; the rest is left for the release root.
const MAX_PATH: usize = 2048;
/// The longest file name that file systems accept, in bytes.
const MAX_COMPONENT: usize = 255;
/// Bounds the recursion depth of code that walks the tree.
const MAX_DEPTH: usize = 64;

/// A relative path that never leaves the directory it is joined to. It is UTF-8 without control characters.
/// Single slashes separate its components, and none of these is empty, `.` or `..`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct MemberPath(String);

#[derive(Debug, Clone, Copy, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum InvalidMemberPath {
    #[error("the path is empty")]
    Empty,
    #[error("the path is absolute")]
    Absolute,
    #[error("the path has an empty or '.' component")]
    EmptyComponent,
    #[error("the path has a '..' component, which could escape the release")]
    Parent,
    #[error("the path contains control characters")]
    Control,
    #[error("the path exceeds {MAX_PATH} bytes, {MAX_COMPONENT} per component, or {MAX_DEPTH} components")]
    TooLong,
}

impl MemberPath {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The same path below `root`.
    #[must_use]
    pub fn below(&self, root: &Path) -> PathBuf {
        root.join(&self.0)
    }

    /// The components, outermost first. There is at least one.
    pub fn components(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.split('/')
    }

    #[must_use]
    pub fn file_name(&self) -> &str {
        self.0.rsplit_once('/').map_or(self.0.as_str(), |(_, name)| name)
    }

    /// The directories that contain it, innermost first.
    pub fn ancestors(&self) -> impl Iterator<Item = &str> {
        self.0.rmatch_indices('/').map(|(at, _)| &self.0[..at])
    }

    /// Whether it is `directory` or is inside it.
    #[must_use]
    pub fn is_within(&self, directory: &Self) -> bool {
        self == directory || self.ancestors().any(|ancestor| ancestor == directory.0)
    }
}

fn check(text: &str) -> Result<(), InvalidMemberPath> {
    if text.is_empty() {
        return Err(InvalidMemberPath::Empty);
    }
    if text.starts_with('/') {
        return Err(InvalidMemberPath::Absolute);
    }
    if text.chars().any(char::is_control) {
        return Err(InvalidMemberPath::Control);
    }
    let mut depth = 0;
    for component in text.split('/') {
        depth += 1;
        match component {
            "" | "." => return Err(InvalidMemberPath::EmptyComponent),
            ".." => return Err(InvalidMemberPath::Parent),
            long if long.len() > MAX_COMPONENT => return Err(InvalidMemberPath::TooLong),
            _ => {}
        }
    }
    if text.len() > MAX_PATH || depth > MAX_DEPTH { Err(InvalidMemberPath::TooLong) } else { Ok(()) }
}

impl FromStr for MemberPath {
    type Err = InvalidMemberPath;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        check(text)?;
        Ok(Self(text.to_owned()))
    }
}

impl TryFrom<String> for MemberPath {
    type Error = InvalidMemberPath;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        check(&text)?;
        Ok(Self(text))
    }
}

impl From<MemberPath> for String {
    fn from(path: MemberPath) -> Self {
        path.0
    }
}

impl Borrow<str> for MemberPath {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for MemberPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for MemberPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// The target of the symbolic link at a given path: zero or more `..`, at most as many as there are directories above
/// the link in the release, followed by a path without `..`.
///
/// No entry of a release is under a link, so the leading `..` only traverse real directories. The rest descends,
/// possibly through other links in the release, which follow the same rule. So no chain of links can escape.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkTarget(String);

/// The link may escape the release.
#[derive(Debug, Clone, Copy, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
#[error("its target is absolute, is outside the release, or cannot be resolved safely")]
pub struct InvalidLinkTarget;

impl LinkTarget {
    /// Checks that the target of the link at `link` cannot escape the release.
    pub fn new(link: &MemberPath, target: &str) -> Result<Self, InvalidLinkTarget> {
        let mut downward = target;
        let mut climbs = 0;
        while let Some(rest) = downward.strip_prefix("../") {
            downward = rest;
            climbs += 1;
        }
        if climbs > link.ancestors().count() || check(downward).is_err() {
            return Err(InvalidLinkTarget);
        }
        Ok(Self(target.to_owned()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for LinkTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
