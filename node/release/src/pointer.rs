//! The boot pointers: the files that decide which version a host boots. These are `releases/RELEASES`,
//! `releases/start_erl.data`, and the version that relx writes into the start script `bin/NAME`.

use crate::ids::{ErtsVersion, InvalidReleaseText, ReleaseName, ReleaseVersion};
use crate::rel::Application;
use crate::terms::{FormatError, Term, TermReader};
use std::fmt;

const READER: TermReader = TermReader { file: "RELEASES" };

/// The content of `releases/RELEASES`, where the release handler records which releases are unpacked and which one is
/// permanent. relupd writes the file itself, so that the handler never has to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Releases {
    /// In the file's order; the handler puts the newest first.
    pub entries: Vec<ReleasesEntry>,
}

/// One release in `RELEASES`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleasesEntry {
    pub name: ReleaseName,
    pub version: ReleaseVersion,
    /// `None` if the handler synthesized the entry.
    pub erts: Option<ErtsVersion>,
    pub applications: Vec<InstalledApplication>,
    pub status: ReleaseStatus,
}

/// An application and the directory that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstalledApplication {
    pub application: Application,
    /// Absolute, or relative to the release root.
    pub directory: String,
}

/// The handler's status for a release. `current` and `tmp_current` normally exist only in its memory; on disk, they
/// are left over from a restart requested by a relup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReleaseStatus {
    Unpacked,
    Current,
    Permanent,
    Old,
    TmpCurrent,
}

impl ReleaseStatus {
    const ALL: [Self; 5] = [Self::Unpacked, Self::Current, Self::Permanent, Self::Old, Self::TmpCurrent];

    /// The handler's own atom for it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unpacked => "unpacked",
            Self::Current => "current",
            Self::Permanent => "permanent",
            Self::Old => "old",
            Self::TmpCurrent => "tmp_current",
        }
    }
}

impl Releases {
    /// Parses `[{release,Name,Vsn,Erts,[{App,Vsn,Dir}],Status}]`. An empty file is an error, because the handler
    /// would silently synthesize an entry.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        let term = READER.only_term(bytes)?;
        let entries = READER.list(&term, "a list of releases")?;
        Ok(Self { entries: entries.iter().map(entry).collect::<Result<_, _>>()? })
    }

    #[must_use]
    pub fn entry(&self, version: &ReleaseVersion) -> Option<&ReleasesEntry> {
        self.entries.iter().find(|entry| entry.version == *version)
    }

    /// The permanent entry, if there is exactly one.
    #[must_use]
    pub fn permanent(&self) -> Option<&ReleasesEntry> {
        let mut permanent = self.entries.iter().filter(|entry| entry.status == ReleaseStatus::Permanent);
        let first = permanent.next();
        if permanent.next().is_some() { None } else { first }
    }

    /// A copy in which `version` is permanent and the former permanent version is `old`, as `make_permanent`
    /// leaves the file. `None` if there is no such version.
    #[must_use]
    pub fn with_permanent(&self, version: &ReleaseVersion) -> Option<Self> {
        self.entry(version)?;
        let mut next = self.clone();
        for entry in &mut next.entries {
            entry.status = match (entry.version == *version, entry.status) {
                (true, _) => ReleaseStatus::Permanent,
                (false, ReleaseStatus::Permanent) => ReleaseStatus::Old,
                (false, status) => status,
            };
        }
        Some(next)
    }
}

/// The file's content, formatted like OTP's, with a final newline.
impl fmt::Display for Releases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("%% coding: utf-8\n[")?;
        for (index, entry) in self.entries.iter().enumerate() {
            let separator = if index == 0 { "" } else { ",\n " };
            write!(f, "{separator}{entry}")?;
        }
        f.write_str("].\n")
    }
}

impl fmt::Display for ReleasesEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Term::string(self.name.as_str());
        let version = Term::string(self.version.as_str());
        let erts = self.erts.as_ref().map_or_else(|| Term::atom("undefined"), |v| Term::string(v.as_str()));
        write!(f, "{{release,{name},{version},{erts},\n          [")?;
        for (index, installed) in self.applications.iter().enumerate() {
            let separator = if index == 0 { "" } else { ",\n           " };
            write!(f, "{separator}{}", installed.to_term())?;
        }
        write!(f, "],\n          {}}}", self.status.as_str())
    }
}

impl InstalledApplication {
    fn to_term(&self) -> Term {
        Term::Tuple(vec![
            Term::atom(self.application.name.as_str()),
            Term::string(self.application.version.as_str()),
            Term::string(&self.directory),
        ])
    }
}

fn entry(term: &Term) -> Result<ReleasesEntry, FormatError> {
    const EXPECTED: &str = "{release, Name, Vsn, Erts, Applications, Status}";
    let Some([tag, name, version, erts, applications, status]) = term.as_tuple() else {
        return READER.mismatch(EXPECTED, term);
    };
    if tag.as_atom() != Some("release") {
        return READER.mismatch(EXPECTED, term);
    }
    let Some(known_status) =
        ReleaseStatus::ALL.into_iter().find(|known| status.as_atom() == Some(known.as_str()))
    else {
        return READER.mismatch("a status (unpacked, current, permanent, old or tmp_current)", status);
    };
    Ok(ReleasesEntry {
        name: READER.text(name, "the release's name, a string")?,
        version: READER.text(version, "the release's version, a string")?,
        erts: match erts.as_atom() {
            Some("undefined") => None,
            _ => Some(READER.text(erts, "the ERTS version, a string")?),
        },
        applications: READER
            .list(applications, "a list of applications")?
            .iter()
            .map(installed)
            .collect::<Result<_, _>>()?,
        status: known_status,
    })
}

fn installed(term: &Term) -> Result<InstalledApplication, FormatError> {
    let Some([name, version, directory]) = term.as_tuple() else {
        return READER.mismatch("{Application, Version, Directory}", term);
    };
    let Some(path) = directory.as_text() else {
        return READER.mismatch("an application's directory, a string", directory);
    };
    Ok(InstalledApplication {
        application: Application {
            name: READER.name(name, "an application's name, an atom")?,
            version: READER.text(version, "an application's version, a string")?,
        },
        directory: path.into_owned(),
    })
}

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum PointerError {
    #[error("start_erl.data: expected \"ERTS-VERSION RELEASE-VERSION\", found {found:?}")]
    #[diagnostic(help("repair the node"))]
    StartErl { found: String },
    #[error("{file} contains an invalid version")]
    #[diagnostic(help("repair the node"))]
    Version { file: &'static str, source: InvalidReleaseText },
    /// The script sets `REL_VSN` to several versions, or to a computed one.
    #[error("the start script does not set REL_VSN to one fixed version: {found:?}")]
    #[diagnostic(help("repair the node"))]
    Script { found: String },
}

/// The content of `releases/start_erl.data`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartErl {
    pub erts: ErtsVersion,
    pub release: ReleaseVersion,
}

impl StartErl {
    /// Parses `ERTS-VERSION RELEASE-VERSION`.
    pub fn parse(bytes: &[u8]) -> Result<Self, PointerError> {
        let text = String::from_utf8_lossy(bytes);
        let words: Vec<&str> = text.split_ascii_whitespace().take(3).collect();
        let [erts, release] = words.as_slice() else {
            return Err(PointerError::StartErl { found: text.chars().take(80).collect() });
        };
        let version = |source| PointerError::Version { file: "start_erl.data", source };
        Ok(Self { erts: erts.parse().map_err(version)?, release: release.parse().map_err(version)? })
    }
}

/// The file's content, without a newline, as OTP writes it.
impl fmt::Display for StartErl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.erts, self.release)
    }
}

/// The version that a start script sets with `REL_VSN="VERSION"`, as relx writes it. `None` if there is no such line,
/// in which case the script follows `start_erl.data`, as mix's scripts do. Several versions, or a value that is not a
/// version, are an error.
pub fn script_version(script: &[u8]) -> Result<Option<ReleaseVersion>, PointerError> {
    let mut found: Option<&[u8]> = None;
    for line in script.split(|&byte| byte == b'\n') {
        let Some(value) = line.strip_prefix(b"REL_VSN=") else { continue };
        let value = value.trim_ascii_end();
        if found.is_some_and(|earlier| earlier != value) {
            return Err(PointerError::Script {
                found: String::from_utf8_lossy(line).chars().take(80).collect(),
            });
        }
        found = Some(value);
    }
    let Some(value) = found else { return Ok(None) };
    let text = String::from_utf8_lossy(value);
    if text.contains('$') || text.contains('`') {
        return Err(PointerError::Script { found: text.chars().take(80).collect() });
    }
    let bare = text.trim_matches('"');
    bare.parse().map(Some).map_err(|source| PointerError::Version { file: "the start script", source })
}
