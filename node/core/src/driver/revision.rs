//! A release plus its settings.

use crate::ids::{ReleaseVersion, SettingsId};
use crate::{Message, message};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A release version plus its settings. Stored as a string: just the version if the settings have no number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Revision {
    pub version: ReleaseVersion,
    pub settings: SettingsId,
}

/// Separates the version from the settings. Cannot occur in a version.
const BEFORE_SETTINGS: char = '@';

impl From<ReleaseVersion> for Revision {
    fn from(version: ReleaseVersion) -> Self {
        Self { version, settings: SettingsId::UNNUMBERED }
    }
}

impl From<Revision> for String {
    fn from(revision: Revision) -> Self {
        let Revision { version, settings } = revision;
        if settings == SettingsId::UNNUMBERED {
            version.into()
        } else {
            format!("{version}{BEFORE_SETTINGS}{settings}")
        }
    }
}

impl TryFrom<String> for Revision {
    type Error = Message;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let (version, settings) = match text.split_once(BEFORE_SETTINGS) {
            Some((version, settings)) => (version, settings.parse().ok()),
            None => (text.as_str(), Some(SettingsId::UNNUMBERED)),
        };
        match (version.parse(), settings) {
            (Ok(version), Some(settings)) => Ok(Self { version, settings }),
            (Err(_), _) | (_, None) => Err(message!("invalid revision: {text:?}")),
        }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.settings {
            SettingsId::UNNUMBERED => self.version.fmt(f),
            settings => write!(f, "{} with settings {settings}", self.version),
        }
    }
}
