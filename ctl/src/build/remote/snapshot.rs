//! Records a working tree as git objects, with the bytes that are on disk. `git add` would record what filters, LFS and
//! line-ending rules make of them, and only the commit of a submodule.

use crate::error::Context as _;
use crate::project::git::{self, Git};
use relupd_sys::durable::if_found;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Seek as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const REFERENCE: &str = "refs/relupd/snapshot";

/// The length of the IDs of objects in the output of has.sh.
const SHORT_ID: usize = 16;

/// A checkout, and a temporary repository that borrows its objects. The user's repository is only read.
pub(super) struct Snapshot {
    scratch: TempDir,
    /// The checkout's `shallow` file; empty if it has the whole history.
    pub(super) shallow: String,
    /// Lines of `ID NAME`: the tags, `HEAD`, and the commit of the working tree.
    pub(super) references: String,
    /// Symbolic links that lead out of the checkout.
    pub(super) outside_links: Vec<PathBuf>,
}

impl Snapshot {
    /// `top` is the root of the checkout, and `format` its hash function. Blocking.
    pub(super) fn take(top: &Path, format: &str) -> anyhow::Result<Self> {
        let (git, scratch) = (Git(top), tempfile::tempdir()?);
        let own_file = |name| git.run(&["rev-parse", "--git-path", name]).map(|path| top.join(path));
        let shallow = own_file("shallow")?;
        let shallow = if_found(fs::read_to_string(&shallow))
            .with_context(|| format!("cannot read {}", shallow.display()))?
            .unwrap_or_default();
        let files = working_files(top, Path::new(""))?;
        let leads_out = |file: &&PathBuf| {
            top.join(file).is_symlink() && top.join(file).canonicalize().is_ok_and(|to| !to.starts_with(top))
        };
        let outside_links = files.iter().filter(leads_out).cloned().collect();
        let mut snapshot = Self { scratch, shallow, references: String::new(), outside_links };
        let format = format!("--object-format={format}");
        git::output(&mut snapshot.git(&["init", "-q", "--bare", "--template=", &format]))?;
        let repository = snapshot.scratch.path();
        fs::write(repository.join("objects/info/alternates"), own_file("objects")?.as_os_str().as_bytes())?;
        fs::write(repository.join("shallow"), &snapshot.shallow)?;
        let import = with_input(|input| write_commit(input, top, &files))?;
        git::output(snapshot.git(&["fast-import", "--quiet"]).stdin(import))?;
        snapshot.references = [
            git.run(&["for-each-ref", "--format=%(objectname)%20%(refname)", "refs/tags"])?,
            format!("{} refs/relupd/head", git.run(&["rev-parse", "HEAD"])?),
            format!("{} {REFERENCE}\n", git::output(&mut snapshot.git(&["rev-parse", REFERENCE]))?),
        ]
        .join("\n")
        .trim_start()
        .to_owned();
        Ok(snapshot)
    }

    /// A pack for a host that has the history of `commits`, and these other `objects`. Blocking.
    pub(super) fn pack(&self, commits: &[&str], objects: &BTreeSet<&str>) -> anyhow::Result<File> {
        let tips = self.references.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned);
        let revisions = with_lines(tips.chain(commits.iter().map(|id| format!("^{id}"))))?;
        // A partial clone lacks old files, and the host may have commits that this checkout does not.
        let list = [
            "rev-list",
            "--objects",
            "--no-object-names",
            "--missing=allow-any",
            "--ignore-missing",
            "--stdin",
        ];
        let needed = git::output(self.git(&list).stdin(revisions))?;
        let needed = with_lines(
            needed.lines().filter(|id| id.get(..SHORT_ID).is_none_or(|id| !objects.contains(id))),
        )?;
        let mut pack = tempfile::tempfile()?;
        git::output(self.git(&["pack-objects", "-q", "--stdout"]).stdin(needed).stdout(pack.try_clone()?))?;
        pack.rewind()?;
        Ok(pack)
    }

    /// Runs in the temporary repository, without the user's settings.
    fn git(&self, arguments: &[&str]) -> Command {
        let mut command = Git(self.scratch.path()).command(arguments);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_DIR", self.scratch.path());
        command
    }
}

/// The files and links below `top/directory` that a build host gets, including those of submodules.
fn working_files(top: &Path, directory: &Path) -> anyhow::Result<BTreeSet<PathBuf>> {
    let repository = top.join(directory);
    let git = Git(&repository);
    let mut untracked = git.files(&["--others", "--exclude-standard", "--exclude=_build"])?;
    untracked.retain(|path| !path.iter().any(|part| part.as_bytes().starts_with(b".env")));
    let mut files = BTreeSet::new();
    for path in git.files(&["--cached"])?.into_iter().chain(untracked) {
        // The index may still list the files of a directory that has become a link.
        let is_link = |above: &Path| above != Path::new("") && repository.join(above).is_symlink();
        let is_behind_link = path.ancestors().skip(1).any(is_link);
        let (path, absolute) = (directory.join(&path), repository.join(&path));
        match absolute.symlink_metadata() {
            _ if is_behind_link => {}
            Ok(found) if found.is_file() || found.is_symlink() => drop(files.insert(path)),
            Ok(_) if absolute.join(".git").exists() => files.extend(working_files(top, &path)?),
            Ok(_) => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", absolute.display())),
        }
    }
    Ok(files)
}

/// Writes the input of `git fast-import` for a commit without a parent.
fn write_commit(input: &mut dyn Write, top: &Path, files: &BTreeSet<PathBuf>) -> anyhow::Result<()> {
    writeln!(input, "commit {REFERENCE}\ncommitter relupctl <relupctl@localhost> 0 +0000\ndata 0")?;
    for file in files {
        let path = top.join(file);
        let mut write = || {
            let found = path.symlink_metadata()?;
            let name =
                String::from_iter(file.as_os_str().as_bytes().iter().map(|byte| format!("\\{byte:03o}")));
            if found.is_symlink() {
                let target = fs::read_link(&path)?;
                writeln!(input, "M 120000 inline \"{name}\"\ndata {}", target.as_os_str().len())?;
                return input.write_all(target.as_os_str().as_bytes());
            }
            let mode = if found.permissions().mode() & 0o100 == 0 { "644" } else { "755" };
            writeln!(input, "M {mode} inline \"{name}\"\ndata {}", found.len())?;
            match io::copy(&mut File::open(&path)?.take(found.len()), input)? == found.len() {
                true => Ok(()),
                false => Err(io::Error::other("it changed meanwhile")),
            }
        };
        write().with_context(|| format!("cannot read {}", path.display()))?;
        writeln!(input)?;
    }
    Ok(())
}

fn with_lines(mut lines: impl Iterator<Item = impl Display>) -> anyhow::Result<File> {
    with_input(|input| Ok(lines.try_for_each(|line| writeln!(input, "{line}"))?))
}

/// An unnamed file with this content, to be read from its start.
pub(super) fn with_input(write: impl FnOnce(&mut dyn Write) -> anyhow::Result<()>) -> anyhow::Result<File> {
    let mut input = BufWriter::new(tempfile::tempfile()?);
    write(&mut input)?;
    let mut file = input.into_inner()?;
    file.rewind()?;
    Ok(file)
}
