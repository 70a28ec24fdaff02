//! Collects what a release's manifest does not show: its platform, cookie and assets, where it was built, and the field names of its records.

use relupd_analysis::{BuildInfo, is_platform};
use relupd_proto::api::v1;
use relupd_release::archive::Sink;
use relupd_release::manifest::{COOKIE, MemberPath, Mode};
use relupd_release::platform::Platform;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const BUILD: &str = "_build";

/// Compares each Erlang module of an archive with its compiled file, while the archive is read.
pub(crate) struct Collector {
    project: PathBuf,
    /// The directories in which the build tools put one directory for each application.
    libraries: Vec<PathBuf>,
    info: BuildInfo,
    pub(crate) platform: Option<Platform>,
    pub(crate) cookie: Option<Vec<u8>>,
    pub(crate) asset_lists: BTreeMap<String, Vec<u8>>,
}

impl Collector {
    /// Looks for `_build` above the release, then in the current directory.
    /// What cannot be read is left out, which only makes the analysis more cautious.
    pub(crate) fn near(release: &Path) -> Self {
        let release = release.canonicalize().unwrap_or_default();
        let around = release.ancestors().find(|path| path.ends_with(BUILD));
        let profiles = fs::read_dir(around.unwrap_or(Path::new(BUILD))).into_iter().flatten().flatten();
        let directory = around.and_then(|build| Some(build.parent()?.to_str()?.to_owned()));
        let project = around.and_then(Path::parent).unwrap_or(Path::new("."));
        let fetched = fs::read_dir(project.join("deps")).into_iter().flatten().flatten();
        let dependencies = fetched.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        let of_profiles =
            profiles.flat_map(|profile| ["lib", "checkouts"].map(|name| profile.path().join(name)));
        let of_erlang_mk = ["apps", "deps"].map(|name| project.join(name));
        Self {
            project: project.to_owned(),
            libraries: of_profiles.chain(of_erlang_mk).collect(),
            info: BuildInfo { directory, dependencies, ..BuildInfo::default() },
            platform: None,
            cookie: None,
            asset_lists: BTreeMap::new(),
        }
    }

    pub(crate) fn finish(self) -> v1::BuildInfo {
        let definition = |(name, fields)| v1::RecordDefinition { name, fields };
        let modules = self.info.records.into_iter().map(|(module, records)| {
            (module, v1::ModuleRecords { records: records.into_iter().map(definition).collect() })
        });
        let dependencies = self.info.dependencies.into_iter().collect();
        v1::BuildInfo {
            directory: self.info.directory.unwrap_or_default(),
            modules: modules.collect(),
            dependencies,
        }
    }
}

impl Sink for Collector {
    fn file(&mut self, path: &MemberPath, _: Mode, _: u64, content: &mut dyn Read) -> io::Result<()> {
        if Platform::is_shown_by(path.as_str()) {
            let mut program = Vec::new();
            content.read_to_end(&mut program)?;
            self.platform = Platform::of(&program);
        } else if path.as_str() == COOKIE {
            content.read_to_end(self.cookie.insert(Vec::new()))?;
        } else if let Some(directory) = path.as_str().strip_suffix("/cache_manifest.json") {
            content.read_to_end(self.asset_lists.entry(directory.to_owned()).or_default())?;
        }
        let ["lib", library, "ebin", file] = *path.as_str().split('/').collect::<Vec<_>>() else {
            return Ok(());
        };
        let application = library.split_once('-').map_or(library, |(name, _version)| name);
        let module =
            file.strip_suffix(".beam").filter(|module| BuildInfo::wants(module) && !is_platform(application));
        let Some(module) = module else { return Ok(()) };
        let mut shipped = Vec::new();
        content.read_to_end(&mut shipped)?;
        // erlang.mk compiles the top application in the project's own directory.
        let directories = self.libraries.iter().map(|libraries| libraries.join(application));
        let built =
            directories.chain([self.project.clone()]).map(|directory| directory.join("ebin").join(file));
        // Most of these paths do not exist. Without the built module, the analysis is only more cautious.
        self.info.add(module, &shipped, built.filter_map(|path| fs::read(path).ok()));
        Ok(())
    }
}
