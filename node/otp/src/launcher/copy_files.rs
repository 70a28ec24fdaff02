//! `relupd copy-files`: updates the copies of a release's files in the app's working directory.

use super::rehearsal::ScriptArgs;
use crate::root::copies;
use crate::root::layout::Layout;
use clap::ValueEnum as _;
use relupd_core::ids::ReleaseVersion;
use relupd_host::files::PathError;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::print;
use relupd_host::service::job::Job;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, clap::Args)]
pub struct CopyArgs {
    pub action: CopyAction,
    #[command(flatten)]
    pub script: ScriptArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum CopyAction {
    /// Make the copies those of this version
    Update,
    /// Copy only the files that are missing
    Add,
    /// Print the files that an update would leave alone, although this version changes them
    Check,
}

impl CopyArgs {
    pub(crate) fn job(&self, relupd: PathBuf, user: Option<(u32, u32)>) -> Job {
        let action = self.action.to_possible_value().map(|value| value.get_name().into());
        let arguments = ["copy-files".into()].into_iter().chain(action).chain(self.script.words()).collect();
        Job { program: relupd, arguments, user, ..Job::default() }
    }
}

pub fn copy_files(CopyArgs { action, script }: &CopyArgs) -> Result<(), LaunchError> {
    let (layout, version, home) = (&script.layout(), &script.release, &script.home);
    match action {
        CopyAction::Update => update(layout, version, home),
        CopyAction::Add => copies::add_missing(layout, version, home).or_else(unless_read_only),
        CopyAction::Check => {
            let found = copies::conflicts(layout, version, home)
                .map_err(|PathError { path, source }| io_error("read", &path, source))?;
            found.iter().try_for_each(|path| print(&format!("{}\n", home.join(path).display())))
        }
    }
}

/// Logs each file that the app does not get from this version.
pub(super) fn update(layout: &Layout, version: &ReleaseVersion, home: &Path) -> Result<(), LaunchError> {
    let kept = copies::update(layout, version, home)
        .or_else(|error| unless_read_only(error).map(|()| Vec::new()))?;
    for path in kept.into_iter().map(|path| home.join(path)) {
        log(&format!(
            "keeping {}, which was written on this host, instead of the one in release {version}",
            path.display()
        ));
    }
    Ok(())
}

/// An app that cannot write to its working directory does without the copies.
fn unless_read_only(PathError { path, source }: PathError) -> Result<(), LaunchError> {
    if ![ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem].contains(&source.kind()) {
        return Err(io_error("update", &path, source));
    }
    log(&format!(
        "cannot write {} ({source}), so relative paths into the release may not work",
        path.display()
    ));
    Ok(())
}

pub(super) fn log(text: &str) {
    let _unlogged = writeln!(io::stderr(), "relupd: {text}");
}
