//! Matches the modules that the VM has loaded to registered versions.

use crate::link::LinkError;
use crate::root::disk::{Ebin, RegisteredReleases};
use crate::root::release_root::ReleaseRoot;
use crate::vm::{LoadedModule, Md5, VmClient};
use relupd_core::chain;
use relupd_core::ids::ReleaseVersion;
use relupd_host::files::{PathError, blocking, entries};
use relupd_release::{ApplicationName, ApplicationVersion};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;

/// The modules in one directory, by name.
type Beams = Arc<BTreeMap<String, Md5>>;

/// The modules of one application version, by name. Two releases may ship different code under the same application
/// version. A hot upgrade between them reloads none of it, so both digests are accepted.
type Digests = BTreeMap<String, BTreeSet<Md5>>;

/// The directories that hold each application version.
type EbinDirectories = BTreeMap<(ApplicationName, ApplicationVersion), BTreeSet<PathBuf>>;

type Versions = BTreeMap<ApplicationName, BTreeSet<ApplicationVersion>>;

pub(crate) struct ModuleDigests {
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) beams: Mutex<HashMap<Ebin, Beams>>,
}

impl ModuleDigests {
    /// `expected` is the version that the release handler reports as running.
    pub(crate) async fn code(
        &self,
        registered: &RegisteredReleases,
        expected: Option<&str>,
    ) -> Result<LoadedCode, LinkError> {
        let changed = changed_applications(registered);
        let ebin_directories = self.ebin_directories(registered, &changed);
        // One directory of each version is enough, unless the loaded modules come from another one.
        let code = self.code_in(registered, &changed, &ebin_directories, 1).await?;
        let is_found =
            code.versions.iter().any(|version| expected.is_none_or(|expected| version.as_str() == expected));
        if !is_found && ebin_directories.values().any(|directories| directories.len() > 1) {
            return self.code_in(registered, &changed, &ebin_directories, usize::MAX).await;
        }
        Ok(code)
    }

    fn ebin_directories(&self, registered: &RegisteredReleases, changed: &Versions) -> EbinDirectories {
        let mut found = EbinDirectories::new();
        for (version, entry) in registered.entries() {
            let tree = self.root.layout.tree(version);
            for (name, of) in entry.applications.iter().filter(|(name, _)| changed.contains_key(*name)) {
                found.entry((name.clone(), of.clone())).or_default().insert(tree.ebin(name, of));
            }
        }
        found
    }

    async fn code_in(
        &self,
        registered: &RegisteredReleases,
        changed: &Versions,
        ebin_directories: &EbinDirectories,
        at_most: usize,
    ) -> Result<LoadedCode, LinkError> {
        let protocols = self.consolidated_protocols(registered).await?;
        let mut known = BTreeMap::new();
        for (application, directories) in ebin_directories {
            for directory in directories.iter().take(at_most) {
                match self.beams_in(directory).await {
                    Ok(beams) => {
                        let digests: &mut Digests = known.entry(application.clone()).or_default();
                        for (module, md5) in beams.iter().filter(|(module, _)| !protocols.contains(*module)) {
                            digests.entry(module.clone()).or_default().insert(*md5);
                        }
                    }
                    // Files of a registered release are missing, so no loaded module can belong to it.
                    Err(LinkError::Failed(..)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let modules: BTreeSet<_> =
            known.values().flat_map(|digests| digests.keys().map(String::as_str)).collect();
        let loaded = self.vm.loaded(modules).await?;
        Ok(match_code(registered, changed, &known, &loaded))
    }

    /// Protocols that Elixir loads from the release's directory in preference to the applications'. No relup lists
    /// them.
    pub(crate) async fn consolidated_protocols(
        &self,
        registered: &RegisteredReleases,
    ) -> Result<BTreeSet<String>, LinkError> {
        let release = |version: &ReleaseVersion| self.root.layout.tree(version).release(version);
        let releases: Vec<PathBuf> = registered.entries().map(|(version, _)| release(version)).collect();
        let read =
            move || releases.iter().map(|release| protocol_names(release)).collect::<Result<Vec<_>, _>>();
        let names = blocking("list protocols", read).await;
        Ok(names.map_err(|error| LinkError::other(chain(&error)))?.into_iter().flatten().collect())
    }

    /// Call this when the files in some directories are removed or replaced.
    pub(crate) async fn forget(&self, is_gone: impl Fn(&Path) -> bool) {
        self.beams.lock().await.retain(|ebin, _| !is_gone(&ebin.path));
    }

    /// The digests of the modules in an `ebin` directory, read once for each directory that has had this path.
    pub(crate) async fn beams_in(&self, ebin: &Path) -> Result<Beams, LinkError> {
        let key = Ebin::at(ebin);
        if let Some(digests) = self.beams.lock().await.get(&key) {
            return Ok(Arc::clone(digests));
        }
        let digests = Arc::new(self.vm.beams(ebin).await?);
        self.beams.lock().await.insert(key, Arc::clone(&digests));
        Ok(digests)
    }
}

/// Applications that are not present with the same version in every registered release.
fn changed_applications(registered: &RegisteredReleases) -> Versions {
    let mut versions = Versions::new();
    let mut releases_with: BTreeMap<ApplicationName, usize> = BTreeMap::new();
    for (_, entry) in registered.entries() {
        for (name, version) in &entry.applications {
            versions.entry(name.clone()).or_default().insert(version.clone());
            *releases_with.entry(name.clone()).or_default() += 1;
        }
    }
    let releases = registered.entries().count();
    versions.retain(|name, versions| versions.len() > 1 || releases_with.get(name) != Some(&releases));
    versions
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LoadedCode {
    pub(crate) versions: BTreeSet<ReleaseVersion>,
    pub(crate) detail: String,
}

/// Finds the registered releases that match all loaded modules.
fn match_code(
    registered: &RegisteredReleases,
    changed: &Versions,
    known: &BTreeMap<(ApplicationName, ApplicationVersion), Digests>,
    loaded: &[LoadedModule],
) -> LoadedCode {
    let mut versions = BTreeSet::new();
    let mut mismatches = Vec::new();
    for (version, entry) in registered.entries() {
        let of = |(application, of): (&ApplicationName, &ApplicationVersion)| {
            known.get(&(application.clone(), of.clone()))
        };
        let missing =
            entry.applications.iter().find(|pair| changed.contains_key(pair.0) && of(*pair).is_none());
        if let Some((application, of)) = missing {
            mismatches.push(format!("cannot read the modules of {application}-{of}"));
            continue;
        }
        let expected: BTreeMap<&str, &BTreeSet<Md5>> = entry
            .applications
            .iter()
            .filter_map(of)
            .flat_map(|digests| digests.iter().map(|(module, known)| (module.as_str(), known)))
            .collect();
        let mismatch = loaded.iter().find(|module| match &module.md5 {
            Some(md5) => expected.get(module.name.as_str()).is_none_or(|known| !known.contains(md5)),
            None => false,
        });
        match mismatch {
            None => {
                versions.insert(version.clone());
            }
            Some(module) => mismatches.push(format!("{} does not match {version}", module.name)),
        }
    }
    LoadedCode { versions, detail: mismatches.join(", ") }
}

/// The modules of a release's consolidated protocols.
fn protocol_names(release: &Path) -> Result<BTreeSet<String>, PathError> {
    let files = entries(&release.join("consolidated"))?.into_iter().map(|entry| entry.file_name());
    Ok(files.filter_map(|file| file.to_string_lossy().strip_suffix(".beam").map(str::to_owned)).collect())
}
