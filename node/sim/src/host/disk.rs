//! The files of one app on a host: RELEASES, the pointers, the placed releases, and the trial files, which a reboot
//! removes. Files are replaced atomically. They can contradict each other after an interrupted step, or be torn by
//! other programs.

use relupd_core::driver::Revision;
use relupd_core::ids::{Digest, ReleaseName, ReleaseVersion, SettingsId};
use relupd_host::settings::pointers::Pointers;
use relupd_otp::simulated::Files;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum FileContent<T> {
    #[default]
    Absent,
    Torn,
    Whole(T),
}

impl<T> FileContent<T> {
    pub(super) fn whole(&self) -> Option<&T> {
        match self {
            Self::Whole(content) => Some(content),
            Self::Absent | Self::Torn => None,
        }
    }
}

/// The content of RELEASES.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RegisteredVersions {
    pub registered: BTreeMap<ReleaseVersion, ()>,
    pub permanent: Option<ReleaseVersion>,
}

impl RegisteredVersions {
    pub(super) fn has(&self, version: &ReleaseVersion) -> bool {
        self.registered.contains_key(version)
    }

    #[must_use]
    pub(super) fn with(&self, version: &ReleaseVersion) -> Self {
        let mut versions = self.clone();
        versions.registered.insert(version.clone(), ());
        versions
    }

    #[must_use]
    pub(super) fn without(&self, version: &ReleaseVersion) -> Self {
        let mut versions = self.clone();
        versions.registered.remove(version);
        versions.permanent.take_if(|permanent| permanent == version);
        versions
    }

    #[must_use]
    pub(super) fn with_permanent(&self, version: &ReleaseVersion) -> Self {
        Self { permanent: Some(version.clone()), ..self.clone() }
    }
}

/// The files that determine the permanent revision.
#[derive(Clone, Debug)]
pub(super) struct VersionFiles {
    releases: FileContent<RegisteredVersions>,
    pointer: FileContent<ReleaseVersion>,
    script: FileContent<ReleaseVersion>,
    settings: Pointers,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub releases: FileContent<RegisteredVersions>,
    /// `start_erl.data`.
    pub pointer: FileContent<ReleaseVersion>,
    /// `bin/REL`; absent if the release's script reads `start_erl.data`, as those of mix do.
    pub script: FileContent<ReleaseVersion>,
    /// In `/run`.
    pub trial: FileContent<ReleaseVersion>,
    /// `versions/.settings`, which never has a trial.
    pub settings: Pointers,
    /// In `/run`.
    pub settings_trial: Option<Revision>,
    /// The marker that keeps the app stopped when its host boots.
    pub is_stopped: bool,
    /// Complete releases, with the digests of their manifests.
    pub placed: BTreeMap<ReleaseVersion, Digest>,
    /// Directories that belong to no registered release.
    pub debris: Vec<String>,
    /// Writing under the release root fails with this error.
    pub refuses: Option<io::ErrorKind>,
    /// Whether the releases of this app have a start script that names a version.
    pub has_script: bool,
}

impl Disk {
    pub(super) fn version_files(&self) -> VersionFiles {
        VersionFiles {
            releases: self.releases.clone(),
            pointer: self.pointer.clone(),
            script: self.script.clone(),
            settings: self.settings.clone(),
        }
    }

    /// Undoes a rename that was not synced.
    pub(super) fn restore(&mut self, before: VersionFiles) {
        let VersionFiles { releases, pointer, script, settings } = before;
        (self.releases, self.pointer, self.script, self.settings) = (releases, pointer, script, settings);
    }

    /// Maps versions to their settings, including the trial.
    pub(super) fn pointers(&self) -> Pointers {
        Pointers { trial: self.settings_trial.clone(), ..self.settings.clone() }
    }

    /// The revision that the host boots when there is no trial.
    pub(super) fn permanent(&self) -> Option<Revision> {
        let version = self.pointer.whole()?.clone();
        let settings = self.settings.permanent.get(&version).copied().unwrap_or(SettingsId::UNNUMBERED);
        Some(Revision { version, settings })
    }

    /// Empties the release root, including the stop marker.
    pub(super) fn purge(&mut self) {
        *self = Self { refuses: self.refuses, has_script: self.has_script, ..Self::default() };
    }

    /// The version that `relupd launch` boots: the one on trial, or else the permanent one. A torn trial file
    /// is ignored.
    pub(super) fn boots_into(&self) -> Option<&ReleaseVersion> {
        let target = self.trial.whole().or_else(|| self.pointer.whole())?;
        self.placed.contains_key(target).then_some(target)
    }

    /// Whether RELEASES, `start_erl.data` and script name the same version.
    pub(super) fn agrees(&self) -> bool {
        let pointer = match &self.pointer {
            FileContent::Torn => return false,
            FileContent::Absent => None,
            FileContent::Whole(version) => Some(version),
        };
        let permanent = match &self.releases {
            FileContent::Torn => return false,
            FileContent::Absent => None,
            FileContent::Whole(versions) => versions.permanent.as_ref(),
        };
        let script = match &self.script {
            FileContent::Torn => false,
            FileContent::Absent => true,
            FileContent::Whole(version) => pointer.is_none_or(|pointer| pointer == version),
        };
        pointer == permanent && script
    }

    /// The content that the daemon would read.
    pub(super) fn files(&self, name: &ReleaseName) -> Files {
        let pointer = |file: &FileContent<ReleaseVersion>| bytes(file, |version| format!("13.1.5 {version}"));
        Files {
            releases: bytes(&self.releases, |versions| render(name, versions)),
            permanent: pointer(&self.pointer),
            script: bytes(&self.script, |version| format!("#!/bin/sh\nREL_VSN=\"{version}\"\n")),
            trial: pointer(&self.trial),
            unregistered: self.debris.clone(),
        }
    }
}

fn bytes<T>(file: &FileContent<T>, render: impl Fn(&T) -> String) -> Option<Vec<u8>> {
    match file {
        FileContent::Absent => None,
        // OTP truncates a file when it opens it to write. A script keeps a line that names no version.
        FileContent::Torn => Some(b"REL_VSN=\"".to_vec()),
        FileContent::Whole(content) => Some(render(content).into_bytes()),
    }
}

fn render(name: &ReleaseName, versions: &RegisteredVersions) -> String {
    let mut text = "%% coding: utf-8\n[".to_owned();
    for (index, version) in versions.registered.keys().enumerate() {
        let comma = if index == 0 { "" } else { ",\n" };
        let status = if versions.permanent.as_ref() == Some(version) { "permanent" } else { "unpacked" };
        let _written = write!(
            text,
            "{comma}{{release,\"{name}\",\"{version}\",\"13.1.5\",[{{{name},\"{version}\",\"lib/{name}-{version}\"}}],{status}}}"
        );
    }
    text.push_str("].\n");
    text
}
