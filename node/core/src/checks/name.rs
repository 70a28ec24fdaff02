//! The titles of the preflight checks. A check may have several parts, each with its own title.

use super::id::CheckId::{self, *};
use crate::ids::ReleaseVersion;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;

/// A check and its title, stored and sent as `P7 TITLE`. Released daemons compare that text, so a title never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct CheckName {
    /// `None` for a step that failed before the checks, and for a check of a newer daemon.
    pub id: Option<CheckId>,
    title: Cow<'static, str>,
}

impl CheckName {
    pub const PLACED: Self = Self::of(ReleasePresent, "release is placed");
    pub const OWN_FILES: Self = Self::of(ReleasePresent, "files in the working directory");
    pub const SAME_ERTS: Self = Self::of(SameErts, "same ERTS");
    pub const RELUP_UP: Self = Self::of(Relup, "relup can upgrade");
    pub const RELUP_BOTH_WAYS: Self = Self::of(Relup, "relup can upgrade and downgrade");
    pub const RELUP_DOWN: Self = Self::of(RelupDown, "relup can downgrade");
    pub const PROTOCOLS: Self = Self::of(RelupModules, "consolidated protocols are unchanged");
    pub const RELUP_COVERS: Self = Self::of(RelupModules, "relup covers every changed module");
    pub const RELUP_COMPLETE: Self = Self::of(RelupModules, "the relup applies every change of code");
    pub const STARTUP: Self = Self::of(RelupModules, "the relup applies changes to start-up code");
    pub const STATE_CONVERTED: Self = Self::of(RelupModules, "relup converts every changed state");
    pub const NO_LEFTOVERS: Self = Self::of(RelupModules, "the VM runs the code of its release");
    pub const SAME_LIBRARIES: Self =
        Self::of(LibraryVersions, "libraries with the same version have the same code");
    pub const CHILDREN: Self = Self::of(RelupChildren, "the relup starts and stops the changed children");
    pub const KEEPS_STATE: Self = Self::of(ApplicationRestarts, "the relup does not restart an application");
    pub const ARGUMENTS: Self = Self::of(Configuration, "VM arguments");
    pub const ONE_CONFIGURATION: Self = Self::of(Configuration, "the VM has one configuration file");
    pub const SAME_CONFIGURATION: Self = Self::of(Configuration, "the configuration is unchanged");
    pub const AFTER_LOAD: Self = Self::of(Configuration, "`after_load` can be parsed");
    pub const POINTERS_AGREE: Self = Self::of(CurrentVersion, "pointers and release handler agree");
    pub const RUNS_SOURCE: Self =
        Self::of(CurrentVersion, "the node runs the version that the plan starts from");
    pub const CAN_BE_STOPPED: Self = Self::of(CurrentVersion, "relupd can stop the running process");
    pub const LIBRARIES: Self =
        Self::of(NativeLibraries, "host has the required libraries and symbol versions");
    pub const NATIVE: Self = Self::of(NativeModules, "relup replaces no module with native code");
    pub const PERMISSIONS: Self = Self::of(Permissions, "ownership, permissions and disk space");
    pub const HANDLER: Self = Self::of(ReleaseHandler, "release handler");
    pub const WOULD_INSTALL: Self = Self::of(RelupAccepted, "release handler accepts the relup");
    pub const SUSPENDABLE: Self = Self::of(SuspendableProcesses, "processes can be suspended");
    pub const OLD_CODE: Self = Self::of(OldCode, "no process runs old code");
    pub const CLEAN_STATE: Self = Self::of(CleanState, "nothing is partially installed");
    pub const SMOKE_BOOT: Self = Self::of(Boot, "the runtime system starts on this host");
    pub const STARTS: Self = Self::of(Boot, "the start script starts the VM");
    pub const EVALUATES: Self = Self::of(Boot, "the runtime configuration can be evaluated");
    pub const ONLY_STARTS: Self = Self::of(Boot, "the start script only starts the VM");
    pub const TLS: Self = Self::of(Boot, "TLS distribution works with this OTP");
    pub const HARDENED: Self = Self::of(Hardening, "programs and NIFs are hardened");
    pub const CLOSED: Self = Self::of(Exposure, "distribution is closed to strangers");
    pub const PRIVATE: Self = Self::of(Exposure, "secrets are closed to other users");
    pub const KEEPS_NAME: Self = Self::of(NodeName, "the VM keeps its node name");
    pub const NEW_VM_NAME: Self = Self::of(NodeName, "name and reach of the VM");
    pub const MEMORY: Self = Self::of(Memory, "memory for a second life");
    pub const SECOND_INSTANCE: Self = Self::of(SecondSlot, "a port and a name for a second life");
    pub const REDIRECT: Self = Self::of(SecondSlot, "root has set up the redirect");
    pub const SHARES_NO_FILES: Self = Self::of(DataFiles, "no data files are open for writing");
    pub const CERTIFICATE: Self = Self::of(Certificate, "the VM has its certificate");
    pub const VARIABLES: Self = Self::of(HostVariables, "host variables can be read");
    pub const KEEPS_VARIABLES: Self = Self::of(AdoptedVariables, "the adopted VM keeps its variables");
    pub const DERIVED: Self = Self::of(DerivedRelup, "the VM can be upgraded hot");
    pub const SET_UP: Self = Self::of(HostSetup, "the host is set up for the app");
    pub const PROXY: Self = Self::of(Proxy, "the proxy can serve the app");
    pub const OWN_PORT: Self = Self::of(Proxy, "the own port of a private site is closed");
    pub const PACKAGES: Self = Self::of(Packages, "the host has the packages that the spec lists");

    // The steps around the checks. They have no number, and are listed only if they fail.
    pub const MANAGE_APP: Self = Self::step("this node can manage the app");
    pub const CONSISTENCY: Self = Self::step("consistency");
    pub const START_VERSION: Self = Self::step("current version");
    pub const PLACE_RELEASE: Self = Self::step("placed");
    pub const RUN_CHECKS: Self = Self::step("preflight");
    pub const RESOLVE_SETTINGS: Self = Self::step("settings work on this node");

    // These only warn. They have no number, because no policy applies to them.
    pub const COOKIE: Self = Self::step("cookie");
    pub const TESTED_VERSIONS: Self = Self::step("tested-versions");

    const fn step(title: &'static str) -> Self {
        Self { id: None, title: Cow::Borrowed(title) }
    }

    const fn of(id: CheckId, title: &'static str) -> Self {
        Self { id: Some(id), title: Cow::Borrowed(title) }
    }

    #[must_use]
    pub fn program_placed(version: &ReleaseVersion) -> Self {
        Self {
            id: Some(ReleasePresent),
            title: format!("{version} is placed and contains its program").into(),
        }
    }

    #[must_use]
    pub fn unmodified(version: &ReleaseVersion) -> Self {
        Self { id: Some(ReleaseIntact), title: format!("files of {version} are unmodified").into() }
    }

    #[must_use]
    pub fn boot_files(version: &ReleaseVersion) -> Self {
        Self { id: Some(Configuration), title: format!("boot files and configuration of {version}").into() }
    }

    #[must_use]
    pub fn completed(version: &ReleaseVersion) -> Self {
        Self {
            id: Some(Configuration),
            title: format!("configuration of {version} can be completed as at boot").into(),
        }
    }

    /// The check's number, or else the first word. The state keeps only this for a check that passed.
    #[must_use]
    pub fn key(&self) -> &str {
        self.id.map_or_else(|| self.title.split(' ').next().unwrap_or_default(), |id| id.number())
    }

    #[must_use]
    pub fn is_about_overlap(&self) -> bool {
        [Self::MEMORY, Self::SECOND_INSTANCE, Self::SHARES_NO_FILES].contains(self)
    }

    /// The form for the API: `native-libraries TITLE`.
    #[must_use]
    pub fn api_name(&self) -> String {
        let words = self
            .id
            .map(CheckId::name)
            .into_iter()
            .chain(Some(self.shown_title()).filter(|title| !title.is_empty()));
        Vec::from_iter(words).join(" ")
    }

    /// Reads an [`api_name`](Self::api_name), or the stored form, which the API of 0.6.0 has instead.
    #[must_use]
    pub fn from_api(text: &str) -> Self {
        let (name, title) = text.split_once(' ').unwrap_or((text, ""));
        match CheckId::with_name(name) {
            Some(id) => Self { id: Some(id), title: title.to_owned().into() },
            None => text.into(),
        }
    }

    /// The form for people: `native-libraries (TITLE)`.
    #[must_use]
    pub fn label(&self) -> String {
        match (self.id, self.shown_title()) {
            (None, title) => title.to_owned(),
            (Some(id), "") => id.name().to_owned(),
            (Some(id), title) => format!("{} ({title})", id.name()),
        }
    }

    fn shown_title(&self) -> &str {
        let reworded = [
            (Self::CLOSED, "distribution is not exposed"),
            (Self::MEMORY, "memory for a second instance"),
            (Self::SECOND_INSTANCE, "a port and a name for a second instance"),
        ];
        reworded.iter().find(|(name, _)| name == self).map_or(&*self.title, |(_, title)| title)
    }
}

impl fmt::Display for CheckName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            None => f.write_str(&self.title),
            Some(id) if self.title.is_empty() => f.write_str(id.number()),
            Some(id) => write!(f, "{} {}", id.number(), self.title),
        }
    }
}

impl From<&str> for CheckName {
    fn from(text: &str) -> Self {
        let (number, title) =
            text.split_once(' ').filter(|(_, title)| !title.is_empty()).unwrap_or((text, ""));
        let id = CheckId::with_number(number);
        Self { id, title: (if id.is_some() { title } else { text }).to_owned().into() }
    }
}

impl From<String> for CheckName {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<CheckName> for String {
    fn from(name: CheckName) -> Self {
        name.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_the_name_and_the_title() {
        let label = |text| CheckName::from(text).label();
        assert_eq!(label("P18 memory for a second life"), "memory (memory for a second instance)");
        assert_eq!(label("P7"), "native-libraries");
        assert_eq!(label("P99 from a newer daemon"), "P99 from a newer daemon");
    }

    #[test]
    fn the_api_names_a_check_and_its_number_is_still_read() {
        assert_eq!(CheckName::SAME_ERTS.api_name(), "same-erts same ERTS");
        assert_eq!(CheckName::from("P3").api_name(), "relup");
        for text in ["same-erts same ERTS", "P2 same ERTS"] {
            assert_eq!(CheckName::from_api(text), CheckName::SAME_ERTS);
        }
        assert_eq!(CheckName::from_api(&CheckName::CONSISTENCY.api_name()), CheckName::CONSISTENCY);
    }

    #[test]
    fn any_stored_name_is_written_back_unchanged() {
        for text in [
            "P7",
            "P7 ",
            "P7  x",
            "P1b files of 1.0 are unmodified",
            "P99 new",
            "memory",
            "current version",
            "",
        ] {
            assert_eq!(CheckName::from(text).to_string(), text);
        }
        assert_eq!(CheckName::from("P16 distribution is closed to strangers"), CheckName::CLOSED);
        assert_eq!(CheckName::from("memory").id, None);
    }

    #[test]
    fn a_failed_step_keeps_its_released_name() {
        for (name, text) in [
            (CheckName::MANAGE_APP, "this node can manage the app"),
            (CheckName::CONSISTENCY, "consistency"),
            (CheckName::START_VERSION, "current version"),
            (CheckName::PLACE_RELEASE, "placed"),
            (CheckName::RUN_CHECKS, "preflight"),
            (CheckName::RESOLVE_SETTINGS, "settings work on this node"),
        ] {
            assert_eq!(CheckName::from(text), name);
            assert_eq!(String::from(name), text);
        }
    }
}
