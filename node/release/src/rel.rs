//! The `.rel` file: the ERTS and the applications of a release.

use crate::ids::{ApplicationName, ApplicationVersion, ErtsVersion, ReleaseName, ReleaseVersion};
use crate::terms::{FormatError, Term, TermReader};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

const READER: TermReader = TermReader { file: ".rel file" };

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Application {
    pub name: ApplicationName,
    pub version: ApplicationVersion,
}

/// `NAME-VERSION`, which is also its directory under `lib`.
impl fmt::Display for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.name, self.version)
    }
}

/// The content of a `.rel` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rel {
    pub name: ReleaseName,
    pub version: ReleaseVersion,
    pub erts: ErtsVersion,
    /// In the file's order.
    pub applications: Vec<Application>,
    /// The applications that the boot script starts as `permanent`, which is the default.
    pub permanent: BTreeSet<ApplicationName>,
}

impl Rel {
    /// Parses `{release, {Name,Vsn}, {erts,Vsn}, [{App,Vsn,...}]}`.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        const EXPECTED: &str = "{release, {Name,Vsn}, {erts,Vsn}, Applications}";
        let term = READER.only_term(bytes)?;
        let Some([tag, Term::Tuple(release), Term::Tuple(erts), applications]) = term.as_tuple() else {
            return READER.mismatch(EXPECTED, &term);
        };
        let (Some("release"), [name, version], [erts_tag, erts_version]) =
            (tag.as_atom(), release.as_slice(), erts.as_slice())
        else {
            return READER.mismatch(EXPECTED, &term);
        };
        if erts_tag.as_atom() != Some("erts") {
            return READER.mismatch("{erts, Vsn}", erts_tag);
        }
        let listed = READER.list(applications, "a list of applications")?;
        let applications = listed.iter().map(application).collect::<Result<Vec<_>, _>>()?;
        let permanent = listed.iter().zip(&applications).filter(|(term, _)| is_permanent(term));
        Ok(Self {
            permanent: permanent.map(|(_, application)| application.name.clone()).collect(),
            applications,
            name: READER.text(name, "the release's name, a string")?,
            version: READER.text(version, "the release's version, a string")?,
            erts: READER.text(erts_version, "the ERTS version, a string")?,
        })
    }

    #[must_use]
    pub fn application(&self, name: &str) -> Option<&Application> {
        self.applications.iter().find(|application| application.name.as_str() == name)
    }
}

/// The third element is the start type or, if there is none, the list of included applications.
fn is_permanent(term: &Term) -> bool {
    let kind = term.as_tuple().and_then(|parts| parts.get(2)).and_then(Term::as_atom);
    kind.is_none_or(|kind| kind == "permanent")
}

/// Parses `{App,Vsn}`, optionally followed by a start type, included applications, or both.
fn application(term: &Term) -> Result<Application, FormatError> {
    match term.as_tuple() {
        Some([name, version] | [name, version, _] | [name, version, _, _]) => Ok(Application {
            name: READER.name(name, "an application's name, an atom")?,
            version: READER.text(version, "an application's version, a string")?,
        }),
        _ => READER.mismatch("{Application, Version}", term),
    }
}
