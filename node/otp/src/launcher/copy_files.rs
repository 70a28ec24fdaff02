//! `relupd copy-files`: updates the copies of a release's files in the app's working directory.

use super::rehearsal::ScriptArgs;
use crate::root::copies;
use crate::root::layout::Layout;
use relupd_core::ids::ReleaseVersion;
use relupd_host::files::PathError;
use relupd_host::launcher::error::{LaunchError, io_error};
use std::io::{self, Write as _};
use std::path::Path;

pub fn copy_files(args: &ScriptArgs) -> Result<(), LaunchError> {
    update(&args.layout(), &args.release, &args.home)
}

/// Logs each file that the app does not get from this version.
pub(super) fn update(layout: &Layout, version: &ReleaseVersion, home: &Path) -> Result<(), LaunchError> {
    let kept = copies::update(layout, version, home)
        .map_err(|PathError { path, source }| io_error("update", &path, source))?;
    for path in kept.into_iter().map(|path| home.join(path)) {
        let _unlogged = writeln!(
            io::stderr(),
            "relupd: keeping {}, which was written on this host; delete it to get the one from release {version}",
            path.display()
        );
    }
    Ok(())
}
