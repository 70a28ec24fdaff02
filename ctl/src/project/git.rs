//! Asks git about a checkout.

use crate::error::Context as _;
use crate::output::OutputFormat;
use relupd_core::{bail, ensure};
use relupd_proto::api::v1;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Git<'p>(pub(crate) &'p Path);

#[derive(Debug)]
pub(crate) struct ChangedFile {
    pub(crate) path: PathBuf,
    pub(crate) is_tracked: bool,
}

/// How the deployed commit relates to the one that replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ancestry {
    Ancestor,
    Unrelated,
    /// The checkout lacks part of the history.
    Unknown,
}

impl Git<'_> {
    pub(crate) fn command(self, arguments: &[&str]) -> Command {
        let mut command = Command::new("git");
        command.current_dir(self.0).args(arguments).stdin(Stdio::null());
        // A git hook that runs relupctl passes these on, and they would apply to every repository.
        for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
            command.env_remove(variable);
        }
        command
    }

    pub(crate) fn run(self, arguments: &[&str]) -> anyhow::Result<String> {
        output(&mut self.command(arguments))
    }

    /// Runs `git ls-files` with these options. The paths are relative to this directory.
    pub(crate) fn files(self, options: &[&str]) -> anyhow::Result<Vec<PathBuf>> {
        let listed = raw_output(self.command(&["ls-files", "-z"]).args(options))?;
        let paths = listed.split(|byte| *byte == 0).filter(|path| !path.is_empty());
        Ok(paths.map(|path| OsStr::from_bytes(path).into()).collect())
    }

    /// Warns if the next `git add` could take this file of the user's, which holds secrets.
    pub(crate) fn warn_unless_ignored(file: &Path, format: OutputFormat) {
        if Self::would_commit(file) {
            format.note(format!("warning: git does not ignore {}; add it to .gitignore", file.display()));
        }
    }

    /// Keeps `git add` from taking a file that relupctl has written, and that holds secrets. The rule goes into
    /// `.git/info/exclude`, so the checkout does not change.
    pub(crate) fn exclude(file: &Path) -> anyhow::Result<()> {
        if !Self::would_commit(file) {
            return Ok(());
        }
        let file = file.canonicalize()?;
        let git = Git(file.parent().unwrap_or(&file));
        let root = git.run(&["rev-parse", "--show-toplevel"])?;
        let rules =
            PathBuf::from(git.run(&["rev-parse", "--path-format=absolute", "--git-path", "info/exclude"])?);
        let mut rule = String::from("\n/");
        for character in file.strip_prefix(root)?.to_string_lossy().chars() {
            rule.extend(r"\*?[ ".contains(character).then_some('\\'));
            rule.push(character);
        }
        fs::create_dir_all(rules.with_file_name(""))
            .and_then(|()| writeln!(File::options().append(true).create(true).open(&rules)?, "{rule}"))
            .with_context(|| format!("cannot add {} to {}", file.display(), rules.display()))?;
        ensure!(
            !Self::would_commit(&file),
            "{} was written, but git would commit it, although it holds secrets", file.display();
            hint: "move it out of the repository"
        );
        Ok(())
    }

    /// Whether the file is in a repository that does not ignore it.
    fn would_commit(file: &Path) -> bool {
        let Ok(file) = file.canonicalize() else { return false };
        let mut check = Git(file.parent().unwrap_or(&file)).command(&["check-ignore", "-q", "--"]);
        file.is_file() && check.arg(&file).output().is_ok_and(|ran| ran.status.code() == Some(1))
    }

    /// The content of a file of this directory in a commit.
    /// `None` if git fails, as it does for a commit that the checkout lacks.
    pub(crate) fn show(self, id: &str, file: &str) -> Option<String> {
        is_id(id).then(|| self.run(&["cat-file", "blob", &format!("{id}:./{file}")]).ok())?
    }

    /// The commit alone, without a look at the work tree. Fails without git, a repository or a commit.
    pub(crate) fn head(self) -> anyhow::Result<v1::Commit> {
        let line = self.run(&["-c", "log.showSignature=false", "log", "-1", "--format=%H%x00%an%x00%s"])?;
        let mut fields = line.splitn(3, '\0').map(str::to_owned);
        let [id, author, subject] = [(); 3].map(|()| fields.next().unwrap_or_default());
        Ok(v1::Commit { id, subject, author, dirty: false })
    }

    /// The files in the whole repository that differ from its commit.
    pub(crate) fn changes(self) -> anyhow::Result<Vec<ChangedFile>> {
        let root = PathBuf::from(self.run(&["rev-parse", "--show-toplevel"])?);
        let mut status = self.command(&["status", "--porcelain", "-z", "--no-renames"]);
        status.args(["--untracked-files=all", "--ignore-submodules=none"]);
        // The build directory counts as ignored even if the project has not said so.
        let listed = raw_output(status.args(["--", ":/", ":(exclude)_build"]))?;
        let entries = listed.split(|byte| *byte == 0).filter_map(|entry| entry.split_at_checked(3));
        let changes = entries.map(|(state, path)| ChangedFile {
            path: root.join(OsStr::from_bytes(path)),
            is_tracked: state != b"?? ",
        });
        Ok(changes.collect())
    }

    /// Whether `next` is a strict ancestor of `deployed`. If the checkout cannot tell, this fetches from `origin`, because
    /// a CI job may have cloned the repository before the deployed commit was pushed.
    pub(crate) fn is_older(self, next: &str, deployed: &str) -> anyhow::Result<bool> {
        ensure!(is_id(next) && is_id(deployed), "the ID of a commit is not valid");
        if self.ancestry(deployed, next) == Ancestry::Ancestor {
            return Ok(false);
        }
        if self.ancestry(next, deployed) == Ancestry::Unknown {
            let mut fetch = self.command(&["fetch", "--quiet", "--no-tags", "origin"]);
            fetch.args(self.is_shallow().then_some("--unshallow")).env("GIT_TERMINAL_PROMPT", "0");
            output(&mut fetch).context("cannot fetch the history from origin")?;
        }
        Ok(self.ancestry(next, deployed) == Ancestry::Ancestor)
    }

    /// The newest commit that both `HEAD` and this commit include. `None` if the checkout lacks it.
    pub(crate) fn merge_base(self, id: &str) -> Option<String> {
        is_id(id).then(|| self.run(&["merge-base", id, "HEAD"]).ok())?
    }

    pub(crate) fn is_shallow(self) -> bool {
        !self.run(&["rev-parse", "--is-shallow-repository"]).is_ok_and(|text| text == "false")
    }

    pub(crate) fn ancestry(self, deployed: &str, next: &str) -> Ancestry {
        if !is_id(deployed) || !is_id(next) {
            return Ancestry::Unknown;
        }
        if deployed == next || self.run(&["merge-base", "--is-ancestor", deployed, next]).is_ok() {
            return Ancestry::Ancestor;
        }
        if !self.is_shallow() && self.run(&["cat-file", "-e", next]).is_ok() {
            Ancestry::Unrelated
        } else {
            Ancestry::Unknown
        }
    }
}

/// IDs come from a cluster, and must not be read as options.
fn is_id(id: &str) -> bool {
    !id.is_empty() && id.chars().all(|c| c.is_ascii_hexdigit())
}

pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    Ok(String::from_utf8_lossy(&raw_output(command)?).trim_end().to_owned())
}

fn raw_output(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let ran = command.output().context("cannot run git")?;
    if !ran.status.success() {
        match String::from_utf8_lossy(&ran.stderr).trim().trim_start_matches("fatal: ") {
            "" => bail!("git failed ({})", ran.status),
            reason => bail!("{reason}"),
        }
    }
    Ok(ran.stdout)
}
