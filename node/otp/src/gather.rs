//! Reads the state of the disk, the process and the VM, and matches the loaded modules to registered versions.

use crate::disk::{self, DiskState, RegisteredReleases, ReleasesFile};
use crate::driver::ErlangDriver;
use crate::link::LinkError;
use crate::observe::{Sources, VmState, VmView, classify};
use crate::relup::{self, RelupProblem};
use crate::vm::{HandlerStatus, LoadedModule, Md5};
use relupd_core::chain;
use relupd_core::driver::{DriverError, Observation};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::start::foreign_vm;
use relupd_host::files::{AtPath, PathError, blocking};
use relupd_host::service::ServiceState;
use relupd_release::compare::Upgrade;
use relupd_release::relup::Scripts;
use relupd_release::{ApplicationName, ApplicationVersion};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

/// The modules in one directory, by name.
type Beams = Arc<BTreeMap<String, Md5>>;

/// The modules of one application version, by name. Two releases may ship different code under the same application
/// version. A hot upgrade between them reloads none of it, so both digests are accepted.
type Digests = BTreeMap<String, BTreeSet<Md5>>;

/// The directories that hold each application version.
type EbinDirectories = BTreeMap<(ApplicationName, ApplicationVersion), BTreeSet<PathBuf>>;

type Versions = BTreeMap<ApplicationName, BTreeSet<ApplicationVersion>>;

impl ErlangDriver {
    pub(super) async fn observation(&self) -> Result<Observation, DriverError> {
        Ok(classify(&self.sources().await?))
    }

    /// For a step that needs the VM's answer. A connected VM that is late is an error that the agent retries, and no
    /// evidence that the wrong version runs.
    pub(super) async fn answered_observation(&self, what: &'static str) -> Result<Observation, DriverError> {
        let sources = self.sources().await?;
        if matches!(sources.process, VmState::Silent { .. }) && self.link.boot_nonce().is_some() {
            return Err(DriverError::TimedOut { what, after: self.settings.timeouts.observe });
        }
        Ok(classify(&sources))
    }

    pub(super) async fn sources(&self) -> Result<Sources, DriverError> {
        let limit = self.settings.timeouts.observe;
        let disk = self.read_disk().await?;
        let process = self.process(&disk, limit).await?;
        Ok(Sources { disk, process })
    }

    pub(super) async fn read_disk(&self) -> Result<DiskState, DriverError> {
        let (layout, name) = (self.layout.clone(), self.settings.release.clone());
        blocking("read the release root", move || disk::read(&layout, &name)).await
    }

    /// Fails with a remedy if RELEASES is corrupt or missing.
    pub(super) async fn registered(&self, what: &'static str) -> Result<RegisteredReleases, DriverError> {
        let refused = |reason: String| DriverError::Refused {
            what,
            reason,
            remedy: format!("run `relupctl node repair NODE --app {}`", self.settings.app),
        };
        match self.read_disk().await?.registered {
            ReleasesFile::Read(registered) => Ok(registered),
            ReleasesFile::Absent => Err(refused("RELEASES is missing".to_owned())),
            ReleasesFile::Torn { reason } => Err(refused(format!("cannot read RELEASES: {reason}"))),
        }
    }

    async fn process(&self, disk: &DiskState, limit: Duration) -> Result<VmState, DriverError> {
        if self.link.boot_nonce().is_some() {
            return Ok(match tokio::time::timeout(limit, self.view(disk)).await {
                Ok(Ok(view)) => VmState::Answers(Box::new(view)),
                Ok(Err(error)) => VmState::Silent { reason: error.to_string() },
                Err(_) => VmState::Silent { reason: LinkError::TimedOut(limit).to_string() },
            });
        }
        let state = self.service.state(self.instance()).await?;
        if let Some(found) = foreign_vm(self.layout.root(), &state).await? {
            self.link.no_process();
            let remedy = match disk.permanent.target() {
                Some(_) => found.remedy(self.instance()),
                None => "its version is unknown, so stop it and then roll out a release".to_owned(),
            };
            let description = format!("{}; hint: {remedy}", found.reason(self.layout.root()));
            return Ok(VmState::Foreign { found, description });
        }
        Ok(match state {
            ServiceState::Stopped => {
                self.link.no_process();
                VmState::None
            }
            ServiceState::Running { pid, .. } => {
                VmState::Silent { reason: format!("process {pid} is running, but its VM has not connected") }
            }
        })
    }

    async fn view(&self, disk: &DiskState) -> Result<VmView, LinkError> {
        // Query the release handler first, because it does not respond during an installation.
        let releases = self.vm.releases().await?;
        let with = |status| releases.iter().find(|r| r.status == status).map(|r| r.version.clone());
        let current = with(HandlerStatus::Current).or_else(|| with(HandlerStatus::Permanent));
        let code = match &disk.registered {
            ReleasesFile::Read(registered) => self.code(registered, current.as_deref()).await?,
            ReleasesFile::Absent | ReleasesFile::Torn { .. } => Code::default(),
        };
        let facts = self.vm.facts().await?;
        let environment = match (&disk.registered, current, &facts.unfinished) {
            (ReleasesFile::Read(registered), Some(current), Some(begun)) => {
                self.foreign_parameters(registered, &current, begun).await?
            }
            _ => Vec::new(),
        };
        Ok(VmView {
            boot_nonce: facts.boot_nonce,
            booted: facts.booted,
            has_sasl: facts.running.iter().any(|name| name == "sasl"),
            handler_permanent: with(HandlerStatus::Permanent),
            handler_current: with(HandlerStatus::Current),
            code: code.versions,
            code_detail: code.detail,
            applications: facts.applications,
            environment,
        })
    }

    /// Parameters left by an unfinished installation: OTP changes the environment before it runs the relup. Nothing is
    /// compared otherwise, because an application may set any parameter.
    async fn foreign_parameters(
        &self,
        registered: &RegisteredReleases,
        current: &str,
        begun: &str,
    ) -> Result<Vec<String>, LinkError> {
        let file = |version: &str| {
            let version = version.parse().ok().filter(|version| registered.entry(version).is_some())?;
            Some(self.layout.config(&version).with_added_extension("config"))
        };
        let (Some(config), Some(other)) = (file(current), file(begun)) else { return Ok(Vec::new()) };
        let answer = match self.vm.foreign_parameters(&config, Some(&other)).await {
            // The other file may have been removed with the failed release.
            Err(LinkError::Failed(_)) => self.vm.foreign_parameters(&config, None).await,
            answer => answer,
        };
        answer.map_err(|error| match error {
            // Erlang's error for an unreadable file may quote the file's content.
            LinkError::Failed(_) => {
                LinkError::Failed(format!("cannot compare the VM's parameters with {}", config.display()))
            }
            error => error,
        })
    }

    /// `expected` is the version that the release handler reports as running.
    async fn code(&self, registered: &RegisteredReleases, expected: Option<&str>) -> Result<Code, LinkError> {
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
            let tree = self.layout.tree(version);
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
    ) -> Result<Code, LinkError> {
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
                    Err(LinkError::Failed(_)) => {}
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
    pub(super) async fn consolidated_protocols(
        &self,
        registered: &RegisteredReleases,
    ) -> Result<BTreeSet<String>, LinkError> {
        let release = |version: &ReleaseVersion| self.layout.tree(version).release(version);
        let releases: Vec<PathBuf> = registered.entries().map(|(version, _)| release(version)).collect();
        let read =
            move || releases.iter().map(|release| protocol_names(release)).collect::<Result<Vec<_>, _>>();
        let names = blocking("list protocols", read).await;
        Ok(names.map_err(|error| LinkError::Failed(chain(&error)))?.into_iter().flatten().collect())
    }

    /// The digests of the modules in an `ebin` directory, read once for each directory that has had this path.
    pub(super) async fn beams_in(&self, ebin: &Path) -> Result<Beams, LinkError> {
        let key = disk::Ebin::at(ebin);
        if let Some(digests) = self.beams.lock().await.get(&key) {
            return Ok(Arc::clone(digests));
        }
        let digests = Arc::new(self.vm.beams(ebin).await?);
        self.beams.lock().await.insert(key, Arc::clone(&digests));
        Ok(digests)
    }

    /// The modules that have old code after a hot upgrade between these versions.
    pub(super) async fn replaced_modules(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<BTreeSet<String>, DriverError> {
        if let Some(Upgrade { changes, .. }) = self.derived(from, to).await? {
            let loaded = changes.loads.into_iter().map(|load| load.module);
            return Ok(loaded.chain(changes.removes).chain(changes.by_appup).collect());
        }
        let unusable = |problem: RelupProblem| DriverError::Failed { what, reason: problem.to_string() };
        Ok(self.placed_relup(what, [from, to]).await?.map_err(unusable)?.replaced())
    }

    /// The upgrade between these versions, if a relup was derived for them.
    pub(crate) async fn derived(
        &self,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<Option<Upgrade>, DriverError> {
        let Some(comparisons) = &self.settings.comparisons else { return Ok(None) };
        let unreadable =
            |why| DriverError::NeedsRestart { reason: format!("cannot read the derived relup: {why}") };
        comparisons.derived([from, to]).await.map_err(|error| unreadable(chain(&*error)))
    }

    /// The relup that the releases contain, unless a derived one takes its place.
    pub(super) async fn relup_between(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<Option<Scripts>, DriverError> {
        if self.derived(from, to).await?.is_some() {
            return Ok(None);
        }
        Ok(self.placed_relup(what, [from, to]).await?.ok())
    }

    pub(super) async fn placed_relup(
        &self,
        what: &'static str,
        versions: [&ReleaseVersion; 2],
    ) -> Result<Result<Scripts, RelupProblem>, DriverError> {
        let (layout, registered, versions) =
            (self.layout.clone(), self.registered(what).await?, versions.map(Clone::clone));
        blocking(what, move || relup::read(&layout, &registered, versions.each_ref())).await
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
struct Code {
    versions: BTreeSet<ReleaseVersion>,
    detail: String,
}

/// Finds the registered releases that match all loaded modules.
fn match_code(
    registered: &RegisteredReleases,
    changed: &Versions,
    known: &BTreeMap<(ApplicationName, ApplicationVersion), Digests>,
    loaded: &[LoadedModule],
) -> Code {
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
    Code { versions, detail: mismatches.join(", ") }
}

/// The modules of a release's consolidated protocols.
fn protocol_names(release: &Path) -> Result<BTreeSet<String>, PathError> {
    let directory = release.join("consolidated");
    let entries = match fs::read_dir(&directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries.at(&directory)?,
    };
    let mut names = BTreeSet::new();
    for entry in entries {
        let name = entry.at(&directory)?.file_name().to_string_lossy().into_owned();
        names.extend(name.strip_suffix(".beam").map(str::to_owned));
    }
    Ok(names)
}
