//! Turns a release directory into an archive, without the files that do not belong to the release.

use crate::error::Context as _;
use crate::project::tool::WORK;
use flate2::Compression;
use flate2::write::GzEncoder;
use relupd_core::message;
use relupd_release::manifest::MAX_PUSHED_FILE;
use relupd_release::pointer::StartErl;
use relupd_release::rel::Rel;
use std::collections::BTreeSet;
use std::fs::{self, DirEntry, File};
use std::io::{self, BufReader, BufWriter, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A release to push, as an archive that can be read repeatedly.
#[derive(Clone, Debug)]
pub(crate) struct ReleaseSource {
    pub(crate) given: PathBuf,
    /// The archive built from a directory. The file is unnamed, so Ctrl-C leaves nothing behind.
    packed: Option<Arc<File>>,
    /// The files that were skipped when packing a directory.
    pub(crate) left_out: Vec<String>,
    /// The selected version, if the directory contains several.
    pub(crate) chosen: Option<String>,
}

impl ReleaseSource {
    /// Packs `given` if it is a directory. Blocking.
    pub(crate) fn of(given: PathBuf) -> anyhow::Result<Self> {
        if !given.is_dir() {
            return Ok(Self { given, packed: None, left_out: Vec::new(), chosen: None });
        }
        let newest = Newest::of_several(&given);
        let chosen = newest.as_ref().map(|newest| newest.version.clone());
        let (packed, left_out) =
            pack(&given, newest).with_context(|| format!("cannot pack {}", given.display()))?;
        Ok(Self { given, packed: Some(packed.into()), left_out, chosen })
    }

    pub(crate) fn name(&self) -> std::path::Display<'_> {
        self.given.display()
    }

    pub(crate) fn open(&self) -> anyhow::Result<BufReader<File>> {
        let opened = match &self.packed {
            Some(packed) => packed.try_clone().and_then(|mut packed| packed.rewind().map(|()| packed)),
            None => File::open(&self.given),
        };
        let opened = opened.with_context(|| format!("cannot read {}", self.name()))?;
        Ok(BufReader::new(opened))
    }
}

/// What a running mix, relx or Distillery release writes in its root. `tmp` holds generated configuration, which
/// includes secrets.
const WRITTEN: [&str; 4] = ["erl_crash.dump", "log", "tmp", "var"];

/// relx's start script generates these next to their templates (`NAME.src`), from that host's variables.
const GENERATED: [&str; 2] = ["sys.config", "vm.args"];

/// The most recently built version in a directory that contains several, as after `rebar3 relup`.
struct Newest {
    version: String,
    /// The directories of its runtime system and applications.
    parts: BTreeSet<String>,
}

impl Newest {
    /// `None` if there is only one version, or `start_erl.data` names none.
    /// Also `None` if the files cannot be read. Nothing is left out then, and reading the release reports the problem.
    fn of_several(directory: &Path) -> Option<Self> {
        let releases = directory.join("releases");
        let rels = |version: &Path| -> Vec<Rel> {
            let files = fs::read_dir(version).into_iter().flatten().flatten().map(|file| file.path());
            let described = files.filter(|path| path.extension().is_some_and(|extension| extension == "rel"));
            described.filter_map(|path| Rel::parse(&fs::read(path).ok()?).ok()).collect()
        };
        let versions =
            fs::read_dir(&releases).ok()?.flatten().filter(|entry| !rels(&entry.path()).is_empty());
        if versions.count() < 2 {
            return None;
        }
        let version =
            StartErl::parse(&fs::read(releases.join("start_erl.data")).ok()?).ok()?.release.to_string();
        let described = rels(&releases.join(&version)).into_iter().next()?;
        let libraries = described.applications.iter().map(ToString::to_string);
        let parts = libraries.chain([format!("erts-{}", described.erts)]).collect();
        Some(Self { version, parts })
    }

    /// Whether the file belongs to this version; `name` is its path within the release.
    fn has(&self, path: &Path, name: &Path) -> bool {
        let parts: Vec<_> = name.components().map(|part| part.as_os_str().to_string_lossy()).collect();
        match parts.as_slice() {
            [first, version] if first == "releases" => *version == *self.version || !path.is_dir(),
            [first, library] if first == "lib" => self.parts.contains(library.as_ref()),
            [first] if first.starts_with("erts-") => self.parts.contains(first.as_ref()),
            _ => true,
        }
    }
}

struct Packer {
    archive: tar::Builder<GzEncoder<BufWriter<File>>>,
    newest: Option<Newest>,
    left_out: Vec<String>,
}

/// Returns the archive, and what was left out of it.
fn pack(directory: &Path, newest: Option<Newest>) -> io::Result<(File, Vec<String>)> {
    let file = tempfile::tempfile()?;
    // The archive never leaves this machine.
    let packed = GzEncoder::new(BufWriter::new(file.try_clone()?), Compression::none());
    let mut archive = tar::Builder::new(packed);
    // Keep symlinks, as the release tools do in their archives.
    archive.follow_symlinks(false);
    // A file with holes would become a sparse member, which releases cannot contain.
    archive.sparse(false);
    let mut packer = Packer { archive, newest, left_out: Vec::new() };
    packer.append_directory(directory, Path::new(""))?;
    packer.archive.into_inner()?.finish()?.flush()?;
    Ok((file, packer.left_out))
}

impl Packer {
    fn append_directory(&mut self, directory: &Path, name: &Path) -> io::Result<()> {
        let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_key(DirEntry::file_name);
        for entry in entries {
            let inner = name.join(entry.file_name());
            if is_written(&entry.path(), &inner) {
                self.left_out.push(inner.display().to_string());
            } else if self.newest.as_ref().is_none_or(|newest| newest.has(&entry.path(), &inner)) {
                self.append(&entry, &inner)?;
            }
        }
        Ok(())
    }

    fn append(&mut self, entry: &DirEntry, name: &Path) -> io::Result<()> {
        let (path, kind) = (entry.path(), entry.file_type()?);
        if kind.is_dir() {
            self.archive.append_dir(name, &path)?;
            return self.append_directory(&path, name);
        }
        // Opening a named pipe would block.
        if !kind.is_file() && !kind.is_symlink() {
            let what = "is not a regular file, directory or symlink";
            return Err(io::Error::other(message!("{} {what}", path.display(); hint: "remove it")));
        }
        if entry.metadata()?.len() > MAX_PUSHED_FILE {
            let (path, limit) = (path.display(), MAX_PUSHED_FILE >> 20);
            return Err(io::Error::other(format!("{path} exceeds the limit of {limit} MiB per file")));
        }
        self.archive.append_path_with_name(&path, name)
    }
}

/// Whether this directory is empty, or is in a release that only relupctl's own builds write to. It then comes from an
/// overlay, and not from a running app.
fn is_unused(directory: &Path) -> bool {
    let is_just_built =
        directory.ancestors().nth(2).is_some_and(|above| above.ends_with(format!("{WORK}/rel")));
    fs::read_dir(directory)
        .is_ok_and(|mut entries| entries.next().is_none() || (is_just_built && !directory.ends_with("tmp")))
}

/// Whether a file was generated from the release or by running it; `name` is its path within the release.
fn is_written(path: &Path, name: &Path) -> bool {
    let parts: Vec<_> = name.components().map(|part| part.as_os_str().to_string_lossy()).collect();
    match parts.iter().map(AsRef::as_ref).collect::<Vec<&str>>().as_slice() {
        // `rebar3 tar` writes its archives into the release directory.
        [root] => (WRITTEN.contains(root) && !is_unused(path)) || root.ends_with(".tar.gz"),
        ["releases", _version, file] => GENERATED.contains(file) && path.with_added_extension("src").exists(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    fn release() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for file in [
            "bin/shop",
            "lib/shop-0.1.0/tmp/kept",
            "log/erlang.log.1",
            "releases/0.1.0/sys.config",
            "releases/0.1.0/sys.config.src",
            "releases/0.1.0/vm.args",
            "tmp/sys.config",
        ] {
            let path = directory.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, file).unwrap();
        }
        symlink("shop", directory.path().join("bin/link")).unwrap();
        directory
    }

    #[test]
    fn what_a_running_release_has_written_is_left_out() {
        let directory = release();
        let source = ReleaseSource::of(directory.path().to_owned()).unwrap();
        let mut packed = tar::Archive::new(flate2::read::GzDecoder::new(source.open().unwrap()));
        let members: BTreeSet<_> = packed
            .entries()
            .unwrap()
            .map(|entry| entry.unwrap().path().unwrap().to_string_lossy().trim_end_matches('/').to_owned())
            .collect();
        let files: Vec<_> = members.iter().filter(|member| !directory.path().join(member).is_dir()).collect();
        let expected = [
            "bin/link",
            "bin/shop",
            "lib/shop-0.1.0/tmp/kept",
            "releases/0.1.0/sys.config.src",
            "releases/0.1.0/vm.args",
        ];
        assert_eq!(files, expected);
        assert_eq!(source.left_out, ["log", "releases/0.1.0/sys.config", "tmp"]);
    }

    #[test]
    fn of_several_versions_the_one_that_was_built_last_is_taken() {
        let directory = release();
        let root = directory.path();
        for version in ["0.1.0", "0.2.0"] {
            let rel =
                format!("{{release,{{\"shop\",\"{version}\"}},{{erts,\"13.1\"}},[{{shop,\"{version}\"}}]}}.");
            fs::create_dir_all(root.join("releases").join(version)).unwrap();
            fs::write(root.join("releases").join(version).join("shop.rel"), rel).unwrap();
            fs::create_dir_all(root.join(format!("lib/shop-{version}/ebin"))).unwrap();
        }
        fs::write(root.join("releases/start_erl.data"), "13.1 0.2.0").unwrap();
        let newest = Newest::of_several(root).unwrap();
        assert_eq!(newest.version, "0.2.0");
        let is_taken = |name: &str| newest.has(&root.join(name), Path::new(name));
        assert!(
            ["lib/shop-0.2.0", "releases/0.2.0", "releases/start_erl.data", "bin"].into_iter().all(is_taken)
        );
        assert!(!["lib/shop-0.1.0", "releases/0.1.0"].into_iter().any(is_taken));
        fs::remove_dir_all(root.join("releases/0.1.0")).unwrap();
        assert!(Newest::of_several(root).is_none());
    }

    #[test]
    fn a_special_file_is_refused_by_name() {
        let directory = release();
        let _listening = UnixListener::bind(directory.path().join("bin/socket")).unwrap();
        let error = ReleaseSource::of(directory.path().to_owned()).unwrap_err();
        assert!(format!("{error:#}").contains("bin/socket is not a regular file"), "{error:#}");
    }

    #[test]
    fn a_file_with_holes_is_packed_as_an_ordinary_one_and_an_oversized_one_is_refused_by_name() {
        let directory = release();
        let file = File::create(directory.path().join("table.dets")).unwrap();
        file.set_len(1 << 20).unwrap();
        let source = ReleaseSource::of(directory.path().to_owned()).unwrap();
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(source.open().unwrap()));
        assert!(
            archive.entries().unwrap().all(|entry| !entry.unwrap().header().entry_type().is_gnu_sparse())
        );

        file.set_len(MAX_PUSHED_FILE + 1).unwrap();
        let refusal = format!("{:#}", ReleaseSource::of(directory.path().to_owned()).unwrap_err());
        assert!(refusal.ends_with("table.dets exceeds the limit of 256 MiB per file"), "{refusal}");
    }
}
