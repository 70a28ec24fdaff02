//! Runs a release's start script without booting the app, to find out what it would do.

use super::home::Home;
use super::nested;
use super::script::{ErlexecTask, Handover, StartScript};
use crate::root::layout::{Layout, START_ERL, read_pointer};
use crate::root::writable::merge::update_shared;
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_host::files::PathError;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::execute;
use std::ffi::OsString;
use std::path::PathBuf;

/// Runs the start script, which passes `task` to `relupd erlexec`. Returns if the release has no recognized script.
pub(super) fn run_script(
    layout: &Layout,
    version: &ReleaseVersion,
    home: &Home,
    task: ErlexecTask,
) -> Result<(), LaunchError> {
    if !layout.tree(version).is_standalone(layout) {
        return Ok(());
    }
    let Some(script) = StartScript::find(layout, version)? else { return Ok(()) };
    let path = layout.release(version).join(START_ERL);
    let pointer = read_pointer(&path).map_err(|source| io_error("read", &path, source))?;
    let pointer =
        pointer.target().ok_or_else(|| LaunchError::Incomplete { version: version.to_string(), path })?;
    let handover = Handover::new(layout, pointer, home, task)?;
    let mut command = script.command(home, &handover)?;
    if handover.task.check_directory().is_some() {
        nested::guard(&mut command, &pointer.erts);
    }
    Err(execute(&mut command))
}

impl ScriptArgs {
    pub(super) fn layout(&self) -> Layout {
        Layout::new(&self.root, &self.run_directory, &self.app)
    }

    pub(super) fn run(&self, task: ErlexecTask) -> Result<(), LaunchError> {
        let home = Home { directory: self.home.clone(), data: self.home.clone() };
        run_script(&self.layout(), &self.release, &home, task)
    }
}

pub(crate) fn update_shared_files(
    layout: &Layout,
    version: &ReleaseVersion,
    home: &Home,
) -> Result<(), LaunchError> {
    home.prune_removed(layout);
    update_shared(layout, version, &home.data)
        .map_err(|PathError { path, source }| io_error("update", &path, source))
}

/// Selects a release whose start script runs up to the point where it would start the VM.
#[derive(Clone, Debug, clap::Args)]
pub struct ScriptArgs {
    pub app: AppName,
    pub root: PathBuf,
    pub run_directory: PathBuf,
    pub release: ReleaseVersion,
    pub home: PathBuf,
}

impl ScriptArgs {
    pub(crate) fn words(&self) -> [OsString; 5] {
        let Self { app, root, run_directory, release, home } = self;
        [app.as_str().into(), root.into(), run_directory.into(), release.as_str().into(), home.into()]
    }
}
