//! This machine's copy of what a build host wrote. The host sends only the content that the previous copy lacks.

use crate::error::Context as _;
use crate::project::tool::WORK;
use data_encoding::HEXLOWER;
use flate2::read::GzDecoder;
use relupd_core::{Message, ensure, message};
use ring::digest::{SHA256, digest};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Seek as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

/// The file in which the build host names the output.
const OUTPUT_NAME: &str = ".relupd-output";

/// As in build.sh. The digests tell one project's own files apart, and protect against nobody.
const DIGEST_BYTES: usize = 8;

pub(super) struct Received {
    directory: PathBuf,
    by_digest: BTreeMap<String, PathBuf>,
}

impl Received {
    /// Reads every file, because anything may have changed them since they arrived. Blocking.
    pub(super) fn scan(project: &Path) -> Self {
        let directory = project.join(WORK).join("received");
        let mut by_digest = BTreeMap::new();
        let mut pending = vec![directory.clone()];
        while let Some(next) = pending.pop() {
            for entry in fs::read_dir(next).into_iter().flatten().flatten() {
                let Ok(kind) = entry.file_type() else { continue };
                if kind.is_dir() {
                    pending.push(entry.path());
                } else if kind.is_file()
                    && let Ok(content) = fs::read(entry.path())
                {
                    by_digest.insert(short_digest(&content), entry.path());
                }
            }
        }
        Self { directory, by_digest }
    }

    /// One on each line.
    pub(super) fn digests(&self) -> String {
        self.by_digest.keys().map(|digest| format!("{digest}\n")).collect()
    }

    /// Replaces the copy by the output of build.sh. Returns the archive or directory that the build wrote. Blocking.
    pub(super) fn update(self, output: &File) -> anyhow::Result<PathBuf> {
        let new = self.directory.with_extension("new");
        let _or_absent = fs::remove_dir_all(&new);
        let unchanged = list_of_unchanged(output).with_context(|| {
            message!("cannot read the archive"; hint: "check that the host's shell prints nothing when it starts")
        })?;
        require_distinct(&names(output, &unchanged)?, &new)?;
        fs::remove_dir_all(&new)?;
        // These come first, so that no link in the archive can lead them out of the directory.
        for line in unchanged.lines() {
            self.reuse(line, &new).with_context(|| format!("cannot reuse {line:?}"))?;
        }
        open(output)?.unpack(&new)?;
        let _or_absent = fs::remove_dir_all(&self.directory);
        fs::rename(&new, &self.directory)?;
        let name = fs::read_to_string(self.directory.join(OUTPUT_NAME))?;
        Ok(self.directory.join(relative(Path::new(&name))?))
    }

    fn reuse(&self, line: &str, new: &Path) -> anyhow::Result<()> {
        let [mode, digest, name] = fields(line)?;
        let content = fs::read(self.by_digest.get(digest).context("its content is unknown")?)?;
        ensure!(short_digest(&content) == digest, "it changed during the build"; hint: "deploy again");
        let path = new.join(relative(Path::new(name))?);
        fs::create_dir_all(path.parent().unwrap_or(new))?;
        fs::write(&path, content)?;
        Ok(fs::set_permissions(&path, Permissions::from_mode(u32::from_str_radix(mode, 8)? & 0o777))?)
    }
}

fn list_of_unchanged(output: &File) -> anyhow::Result<String> {
    let mut archive = open(output)?;
    let first = archive.entries()?.next().context("it is empty")??;
    Ok(io::read_to_string(first)?)
}

fn fields(line: &str) -> anyhow::Result<[&str; 3]> {
    let fields = <[&str; 3]>::try_from(Vec::from_iter(line.split(' ')));
    fields.ok().with_context(|| format!("expected a mode, a digest and a name in {line:?}"))
}

/// Every path in the output, and the directories above them. A directory comes before its contents.
fn names(output: &File, unchanged: &str) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut paths = Vec::new();
    for line in unchanged.lines() {
        let [_, _, name] = fields(line)?;
        paths.push(relative(Path::new(name))?);
    }
    let mut archive = open(output)?;
    for entry in archive.entries()? {
        let entry = entry?;
        paths.push(relative(&entry.path()?)?);
    }
    let all = paths.iter().flat_map(|path| path.ancestors());
    Ok(all.filter(|path| !path.as_os_str().is_empty()).map(Path::to_owned).collect())
}

/// Fails if this disk takes two of the names for the same one, because unpacking would then lose a file or merge two
/// directories. A Mac ignores case and Unicode forms by default. The rules differ between file systems, so this tries
/// each name as an empty directory below `scratch`.
fn require_distinct(names: &BTreeSet<PathBuf>, scratch: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(scratch).with_context(|| format!("cannot create {}", scratch.display()))?;
    for name in names {
        let path = scratch.join(name);
        match fs::create_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(collision(name, names, scratch).into());
            }
            created => created.with_context(|| format!("cannot create {}", path.display()))?,
        }
    }
    Ok(())
}

fn collision(name: &Path, names: &BTreeSet<PathBuf>, scratch: &Path) -> Message {
    // The inode serves only to name the other path, which the message can do without.
    let inode = |path: &Path| fs::metadata(scratch.join(path)).ok().map(|found| found.ino());
    let taken = inode(name);
    let other = names.iter().find(|other| other.as_path() != name && inode(other.as_path()) == taken);
    let other = other.map_or_else(|| "another path".to_owned(), |other| format!("{other:?}"));
    message!(
        "it has both {other} and {name:?}, which are the same name on this machine's disk";
        hint: "rename one so that they differ in more than case or Unicode form, or move the project to a case-sensitive volume"
    )
}

fn open(mut output: &File) -> io::Result<tar::Archive<GzDecoder<BufReader<&File>>>> {
    output.rewind()?;
    Ok(tar::Archive::new(GzDecoder::new(BufReader::new(output))))
}

fn relative(name: &Path) -> anyhow::Result<PathBuf> {
    let parts = name.components().filter(|part| *part != Component::CurDir);
    ensure!(
        parts.clone().all(|part| matches!(part, Component::Normal(_))),
        "{name:?} is outside the project"
    );
    Ok(parts.collect())
}

fn short_digest(content: &[u8]) -> String {
    HEXLOWER.encode(&digest(&SHA256, content).as_ref()[..DIGEST_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;

    /// An archive of empty files.
    fn archive(paths: &[&str]) -> File {
        let file = tempfile::tempfile().unwrap();
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::fast()));
        for path in paths {
            let mut header = tar::Header::new_gnu();
            header.set_size(0);
            archive.append_data(&mut header, path, io::empty()).unwrap();
        }
        archive.into_inner().unwrap().finish().unwrap()
    }

    /// Simulates a file system that treats `alias` as `name`, with a symlink. The real one must tell them apart.
    #[cfg(target_os = "linux")]
    fn check_with_alias(names: &BTreeSet<PathBuf>, name: &str, alias: &str) -> anyhow::Result<()> {
        let scratch = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(name, scratch.path().join(alias)).unwrap();
        require_distinct(names, scratch.path())
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn two_names_that_the_disk_cannot_tell_apart_are_refused() {
        for (sent, unchanged, name, alias) in [
            (&["Logo.png", "logo.png"][..], "", "Logo.png", "logo.png"),
            (&["logo.png"][..], "644 0123 ./Logo.png\n", "Logo.png", "logo.png"),
            (&["Assets/a.css", "assets/b.css"][..], "", "Assets", "assets"),
            (&["e\u{301}", "\u{e9}"][..], "", "e\u{301}", "\u{e9}"),
        ] {
            let found = names(&archive(sent), unchanged).unwrap();
            let refusal = check_with_alias(&found, name, alias).unwrap_err().to_string();
            let expected = format!("both {:?} and {:?}", Path::new(name), Path::new(alias));
            assert!(refusal.contains(&expected), "{refusal}");
        }
    }

    #[test]
    fn a_path_that_is_listed_twice_is_no_collision() {
        let found = names(&archive(&["lib/a", "lib/./a", "lib/b"]), "644 0123 lib/./c\n").unwrap();
        assert_eq!(found, BTreeSet::from(["lib", "lib/a", "lib/b", "lib/c"].map(PathBuf::from)));
        let scratch = tempfile::tempdir().unwrap();
        require_distinct(&found, scratch.path()).unwrap();
    }
}
