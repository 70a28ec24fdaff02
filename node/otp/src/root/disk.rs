//! Reads and writes the bookkeeping files in the release root: RELEASES, the pointers, and the script in `bin/`.

use crate::root::layout::{Layout, PointerFile, SCRIPT_IS_OURS, read_pointer};
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_core::{Message, chain, ensure};
use relupd_host::files::{AtPath, PathError, directories, read_optional, remove_tree};
use relupd_release::pointer::{self, InstalledApplication, ReleaseStatus, Releases, ReleasesEntry, StartErl};
use relupd_release::rel::{Application, Rel};
use relupd_release::{ApplicationName, ApplicationVersion, ErtsVersion};
use relupd_sys::durable;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RegisteredReleases {
    entries: BTreeMap<ReleaseVersion, RegisteredRelease>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RegisteredRelease {
    pub(crate) name: ReleaseName,
    pub(crate) erts: ErtsVersion,
    /// Each is stored in `lib/NAME-VSN`.
    pub(crate) applications: BTreeMap<ApplicationName, ApplicationVersion>,
    status: ReleaseStatus,
}

impl RegisteredRelease {
    /// A release that has just been placed.
    pub(crate) fn unpacked(rel: &Rel) -> Self {
        let applications = rel.applications.iter().map(|a| (a.name.clone(), a.version.clone())).collect();
        Self { name: rel.name.clone(), erts: rel.erts.clone(), applications, status: ReleaseStatus::Unpacked }
    }

    /// The names of its directories under `lib/`.
    pub(crate) fn directories(&self) -> impl Iterator<Item = String> {
        self.applications.iter().map(|(name, version)| format!("{name}-{version}"))
    }

    pub(crate) fn is_permanent(&self) -> bool {
        self.status == ReleaseStatus::Permanent
    }

    pub(crate) fn is_unpacked(&self) -> bool {
        self.status == ReleaseStatus::Unpacked
    }

    fn to_file(&self, version: &ReleaseVersion, libraries: &Path) -> ReleasesEntry {
        let installed = |(name, version): (&ApplicationName, &ApplicationVersion)| {
            let application = Application { name: name.clone(), version: version.clone() };
            let directory = libraries.join(application.to_string()).to_string_lossy().into_owned();
            InstalledApplication { application, directory }
        };
        ReleasesEntry {
            name: self.name.clone(),
            version: version.clone(),
            erts: Some(self.erts.clone()),
            applications: self.applications.iter().map(installed).collect(),
            status: self.status,
        }
    }
}

impl RegisteredReleases {
    pub(crate) fn parse(bytes: &[u8], name: &ReleaseName) -> Result<Self, Message> {
        let releases = Releases::parse(bytes).map_err(|error| Message::of(&error))?;
        let mut entries = BTreeMap::new();
        for entry in releases.entries {
            ensure!(
                &entry.name == name,
                "version {} belongs to release {}, not {name}",
                entry.version,
                entry.name
            );
            let erts = entry
                .erts
                .ok_or("an entry has no ERTS version, so it is the release handler's placeholder")?;
            let applications = entry.applications.into_iter().map(|installed| installed.application);
            let known = RegisteredRelease {
                name: entry.name,
                erts,
                applications: applications.map(|a| (a.name, a.version)).collect(),
                status: entry.status,
            };
            entries.insert(entry.version, known);
        }
        Ok(Self { entries })
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&ReleaseVersion, &RegisteredRelease)> {
        self.entries.iter()
    }

    pub(crate) fn entry(&self, version: &ReleaseVersion) -> Option<&RegisteredRelease> {
        self.entries.get(version)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// If there are several, the error holds the first two.
    pub(crate) fn permanent(&self) -> Result<Option<&ReleaseVersion>, [&ReleaseVersion; 2]> {
        let mut permanent = self.entries.iter().filter(|(_, entry)| entry.is_permanent());
        match (permanent.next(), permanent.next()) {
            (None, _) => Ok(None),
            (Some((version, _)), None) => Ok(Some(version)),
            (Some((first, _)), Some((second, _))) => Err([first, second]),
        }
    }

    /// Adds this release. If it is already registered, it keeps its status.
    #[must_use]
    pub(crate) fn with(&self, version: &ReleaseVersion, entry: RegisteredRelease) -> Self {
        let mut registered = self.clone();
        let status = self.entry(version).map_or(entry.status, |known| known.status);
        registered.entries.insert(version.clone(), RegisteredRelease { status, ..entry });
        registered
    }

    #[must_use]
    pub(crate) fn without(&self, version: &ReleaseVersion) -> Self {
        let mut registered = self.clone();
        registered.entries.remove(version);
        registered
    }

    /// Makes this release the only permanent one.
    #[must_use]
    pub(crate) fn with_permanent(&self, permanent: &ReleaseVersion) -> Self {
        let mut registered = self.clone();
        for (version, entry) in &mut registered.entries {
            entry.status = match entry.status {
                _ if version == permanent => ReleaseStatus::Permanent,
                ReleaseStatus::Permanent => ReleaseStatus::Old,
                // Left by an interrupted installation. The release handler also treats such a release as unpacked.
                ReleaseStatus::Current | ReleaseStatus::TmpCurrent => ReleaseStatus::Unpacked,
                status @ (ReleaseStatus::Unpacked | ReleaseStatus::Old) => status,
            };
        }
        registered
    }

    /// Makes every release look as if it had just been placed.
    #[must_use]
    pub(crate) fn all_unpacked(mut self) -> Self {
        self.entries.values_mut().for_each(|entry| entry.status = ReleaseStatus::Unpacked);
        self
    }

    /// The content of RELEASES. The permanent release comes first, as OTP writes it. `libraries` gives the directory
    /// that holds a release's applications.
    pub(crate) fn render(&self, libraries: impl Fn(&ReleaseVersion) -> PathBuf) -> String {
        let mut entries: Vec<_> = self.entries.iter().collect();
        entries.sort_by_key(|(_, entry)| !entry.is_permanent());
        let entries =
            entries.into_iter().map(|(version, entry)| entry.to_file(version, &libraries(version))).collect();
        Releases { entries }.to_string()
    }
}

pub(crate) fn read(layout: &Layout, name: &ReleaseName) -> Result<DiskState, PathError> {
    let path = layout.releases_file();
    let registered = ReleasesFile::parse(read_optional(&path).at(&path)?.as_deref(), name);
    // Without a readable RELEASES, the registered releases are unknown.
    let unregistered = registered.releases().map_or(Ok(Vec::new()), |known| unregistered(layout, &known))?;
    let permanent = layout.read_permanent().at(&layout.current())?;
    let placed = permanent.target().map(|pointer| layout.script_of(name, &pointer.release));
    Ok(DiskState {
        trial: read_pointer(&layout.trial()).at(&layout.trial())?,
        script: script_file(&layout.script(name), placed.as_deref())?,
        permanent,
        registered,
        unregistered,
    })
}

/// Compares the script in `bin/` with the one placed with the permanent version. A commit copies it last. If the placed
/// script exists, the copy must exist too, and must be identical unless it names a version.
fn script_file(script: &Path, placed: Option<&Path>) -> Result<ScriptFile, PathError> {
    let placed = match placed {
        Some(placed) => read_optional(placed).at(placed)?,
        None => None,
    };
    let torn = |what: &str| ScriptFile::Torn { reason: format!("{} {what}", script.display()) };
    let Some(bytes) = read_optional(script).at(script)? else {
        return Ok(if placed.is_some() { torn("is missing") } else { ScriptFile::Follows });
    };
    if is_ours(&bytes) {
        return Ok(ScriptFile::Follows);
    }
    Ok(match pointer::script_version(&bytes) {
        Ok(None) if placed.is_some_and(|placed| placed != bytes) => torn("is from another version"),
        Ok(None) => ScriptFile::Follows,
        Ok(Some(version)) => ScriptFile::Names(version),
        Err(error) => ScriptFile::Torn { reason: chain(&error) },
    })
}

/// relupd's script delegates to whichever version is running.
fn is_ours(script: &[u8]) -> bool {
    script.split(|byte| *byte == b'\n').nth(1) == Some(SCRIPT_IS_OURS.as_bytes())
}

fn unregistered(layout: &Layout, registered: &RegisteredReleases) -> Result<Vec<String>, PathError> {
    let releases: BTreeSet<_> = registered.entries().map(|(version, _)| version.to_string()).collect();
    let libraries: BTreeSet<_> = registered.entries().flat_map(|(_, entry)| entry.directories()).collect();
    let mut found = Vec::new();
    let mut places = vec![(layout.releases(), &releases), (layout.versions(), &releases)];
    // Once every release has a directory of its own, a `lib` in the root belongs to the app.
    if registered.is_empty()
        || registered.entries().any(|(version, _)| !layout.tree(version).is_standalone(layout))
    {
        let shared = layout.shared().libraries();
        // The app may have a directory or a link of that name.
        if shared.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            places.push((shared, &libraries));
        }
    }
    for (directory, known) in places {
        for name in directories(&directory)? {
            let is_library = !directory.ends_with("lib") || directory.join(&name).join("ebin").is_dir();
            if !known.contains(&name) && is_library {
                found.push(directory.join(name).to_string_lossy().into_owned());
            }
        }
    }
    Ok(found)
}

pub(crate) fn write_releases_file(layout: &Layout, registered: &RegisteredReleases) -> Result<(), PathError> {
    let path = layout.releases_file();
    durable::replace(&path, registered.render(|version| layout.tree(version).libraries()).as_bytes(), 0o644)
        .at(&path)
}

/// Makes `version` permanent in RELEASES and in the pointers. An interruption leaves them inconsistent, which an
/// observation detects and a repair fixes. The script is written last, because only people use it.
pub(crate) fn point_at(
    layout: &Layout,
    registered: &RegisteredReleases,
    name: &ReleaseName,
    version: &ReleaseVersion,
) -> Result<(), PathError> {
    write_releases_file(layout, &registered.with_permanent(version))?;
    let (current, start_erl) = (layout.current(), layout.start_erl());
    if layout.tree(version).is_standalone(layout) {
        durable::link(&current, &Path::new("versions").join(version.as_str())).at(&current)?;
        return durable::remove(&start_erl).at(&start_erl);
    }
    if let Some(entry) = registered.entry(version) {
        let pointer = StartErl { erts: entry.erts.clone(), release: version.clone() };
        durable::replace(&start_erl, pointer.to_string().as_bytes(), 0o644).at(&start_erl)?;
        durable::remove(&current).at(&current)?;
    }
    let (script, path) = (layout.script_of(name, version), layout.script(name));
    let is_ours = read_optional(&path).at(&path)?.is_some_and(|content| is_ours(&content));
    if let Some(content) = read_optional(&script).at(&script)?
        && !is_ours
    {
        durable::replace(&path, &content, 0o755).at(&path)?;
    }
    Ok(())
}

pub(crate) fn write_trial(layout: &Layout, pointer: &StartErl) -> Result<(), PathError> {
    let path = layout.trial();
    durable::replace(&path, format!("{pointer}\n").as_bytes(), 0o644).at(&path)
}

/// Removes unregistered directories, and the pointers if no release is left.
pub(crate) fn unplace(
    layout: &Layout,
    registered: &RegisteredReleases,
    name: &ReleaseName,
) -> Result<(), PathError> {
    if registered.is_empty() {
        // Remove the pointers first: they must never name a version that cannot boot.
        for path in [layout.current(), layout.start_erl(), layout.releases_file(), layout.script(name)] {
            if has_entry(&path)? {
                durable::remove(&path).at(&path)?;
            }
        }
    } else {
        write_releases_file(layout, registered)?;
    }
    remove_all(&unregistered(layout, registered)?)
}

/// Whether anything is at this path, even a dangling link.
pub(crate) fn has_entry(path: &Path) -> Result<bool, PathError> {
    match path.symlink_metadata() {
        Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => Ok(false),
        found => found.map(|_| true).at(path),
    }
}

pub(crate) fn remove_all(directories: &[String]) -> Result<(), PathError> {
    directories.iter().map(Path::new).try_for_each(remove_tree)
}

/// Identifies the content of an `ebin` directory. Its path does not, because a version's name can be used again.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Ebin {
    pub(crate) path: PathBuf,
    /// The inode, which the file system may reuse, and when it was created. A file that is lost or damaged later must not
    /// change the digests, which say what the release should have.
    stamp: Option<(u64, Option<SystemTime>)>,
}

impl Ebin {
    pub(crate) fn at(path: &Path) -> Self {
        let stamp = path.metadata().ok().map(|found| (found.ino(), found.created().ok()));
        Self { path: path.to_owned(), stamp }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct DiskState {
    pub(crate) permanent: PointerFile,
    /// The trial file, which takes precedence when the app is launched.
    pub(crate) trial: PointerFile,
    pub(crate) registered: ReleasesFile,
    /// The version in `bin/REL`, if there is such a script.
    pub(crate) script: ScriptFile,
    /// Library and release directories that belong to no registered release.
    pub(crate) unregistered: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) enum ReleasesFile {
    Absent,
    Torn { reason: String },
    Read(RegisteredReleases),
}

impl ReleasesFile {
    pub(crate) fn parse(bytes: Option<&[u8]>, name: &ReleaseName) -> Self {
        match bytes.map(|bytes| RegisteredReleases::parse(bytes, name)) {
            None => Self::Absent,
            Some(Ok(registered)) => Self::Read(registered),
            Some(Err(error)) => Self::Torn { reason: error.line() },
        }
    }

    /// A missing file registers no release. The error says why the file cannot be read.
    pub(crate) fn releases(&self) -> Result<RegisteredReleases, String> {
        match self {
            Self::Read(registered) => Ok(registered.clone()),
            Self::Absent => Ok(RegisteredReleases::default()),
            Self::Torn { reason } => Err(format!("cannot read RELEASES: {reason}")),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum ScriptFile {
    /// There is no script, or it follows `start_erl.data`.
    Follows,
    Names(ReleaseVersion),
    Torn {
        reason: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_cannot_be_checked_is_not_absent() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("loop");
        assert!(!has_entry(&link).unwrap());
        std::os::unix::fs::symlink("loop", &link).unwrap();
        assert!(has_entry(&link).unwrap());
        assert!(has_entry(&link.join("below")).is_err());
    }
}
