//! Finds the package to install.

use crate::error::Context as _;
use crate::files;
use relupd_core::{ensure, message};
use relupd_release::package;
use std::fs;
use std::path::{Path, PathBuf};

/// A package of a debug build has 100 MiB.
const MAX_MIB: u64 = 1024;

/// Where `make dist` and `make deb` write, below `target`.
const BUILT: [&str; 2] = ["artifacts", "deb"];

pub(crate) struct Package {
    pub(crate) path: PathBuf,
    pub(crate) version: String,
    architecture: String,
    pub(crate) bytes: Vec<u8>,
}

impl Package {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let bytes = files::read(path, MAX_MIB)?;
        let info = package::read(&*bytes).with_context(|| format!("cannot use {}", path.display()))?;
        ensure!(info.name == package::NAME, "{} is the package {}, not relupd", path.display(), info.name);
        Ok(Self { path: path.to_owned(), version: info.version, architecture: info.architecture, bytes })
    }

    /// Without `given`, searches for the package that belongs to this relupctl.
    pub(crate) fn choose(given: Option<Self>, architecture: &str) -> anyhow::Result<Self> {
        let package = given.map_or_else(|| Self::read(&find(&directories(), architecture)?), Ok)?;
        ensure!(
            package.architecture == architecture,
            "{} is for {}, but the hosts are {architecture}", package.path.display(), package.architecture;
            hint: "pass their package with --package"
        );
        Ok(package)
    }
}

fn directories() -> Vec<PathBuf> {
    let beside = std::env::current_exe()
        .and_then(fs::canonicalize)
        .ok()
        .and_then(|own| Some(own.parent()?.to_owned()));
    let own_target = beside.as_deref().and_then(Path::parent).filter(|parent| parent.ends_with("target"));
    let targets = own_target.into_iter().chain([Path::new("target")]);
    let installed = beside.as_deref().map(|bin| bin.with_file_name("share").join("relupd"));
    beside
        .iter()
        .cloned()
        .chain(installed)
        .chain(targets.flat_map(|target| BUILT.map(|built| target.join(built))))
        .collect()
}

fn find(directories: &[PathBuf], architecture: &str) -> anyhow::Result<PathBuf> {
    let (start, end) = (format!("relupd_{}-", env!("CARGO_PKG_VERSION")), format!("_{architecture}.deb"));
    // Most of these directories do not exist. If none yields a package, that is reported below.
    let entries = directories.iter().filter_map(|directory| fs::read_dir(directory).ok()).flatten().flatten();
    let fitting = entries.filter(|entry| {
        entry.file_name().to_str().is_some_and(|name| name.starts_with(&start) && name.ends_with(&end))
    });
    let newest = fitting.max_by_key(|entry| entry.metadata().and_then(|found| found.modified()).ok());
    newest.map(|entry| entry.path()).with_context(|| {
        message!(
            "{start}*{end} was not installed with this relupctl";
            hint: "run the installer again, or run `make deb` in relupd's repository on \
             Debian for {architecture} and pass its package with --package"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_package_of_this_version_and_the_hosts_architecture_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let own = format!("relupd_{}-1_arm64.deb", env!("CARGO_PKG_VERSION"));
        for name in [&own, "relupd_0.2.0-1_amd64.deb"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        let places = ["/nonexistent".into(), directory.path().to_owned()];
        assert_eq!(find(&places, "arm64").unwrap(), directory.path().join(own));
        assert!(crate::error::describe(&find(&places, "amd64").unwrap_err()).line().contains("make deb"));
    }
}
