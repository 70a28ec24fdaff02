//! Opens the two releases, and parses their modules on demand.

mod build;
mod configuration;
mod files;
mod program;
mod views;

pub use build::BuildInfo;
pub(crate) use configuration::{Configuration, app_resource};
pub use files::ReadEntry;
pub(crate) use files::have_same_content;
pub use program::Release;
pub(crate) use program::{Program, Programs};
pub(crate) use views::{layouts_of, live_routes};

use files::Files;
use relupd_release::ReleaseInfo;
use relupd_release::info::ReleaseError;
use relupd_release::manifest::ManifestEntry;
use std::cell::RefCell;

/// Runs `analysis` on two releases, and returns its result unless a file could not be read.
///
/// Any step may be the first to need a file. Instead of passing that error through every rule, a [`Program`] treats all
/// further files as empty, and this function discards whatever the analysis has made of them.
pub(crate) fn analyze<T>(
    [from, to]: [Release<'_>; 2],
    mut read: ReadEntry<'_>,
    analysis: impl FnOnce(Programs<'_>) -> T,
) -> Result<T, ReleaseError> {
    let from_info = ReleaseInfo::extract(from.manifest, &mut read)?;
    let to_info = ReleaseInfo::extract(to.manifest, &mut read)?;
    let read = RefCell::new(read);
    let shared_read = |entry: &ManifestEntry| read.borrow_mut()(entry);
    let files = Files::new(&shared_read);
    let from = Program::new(from, from_info, &files);
    let to = Program::new(to, to_info, &files);
    let result = analysis(Programs { from: &from, to: &to });
    files.take_failure().map_or(Ok(result), Err)
}
