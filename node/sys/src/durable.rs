//! Atomic, durable updates of small files and links: a crash or power loss leaves the complete old or new version.

use crate::fail_point;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// Replaces a file. After any crash it holds the complete old or the complete new content.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = directory.join(format!(".{name}.new"));
    remove_if_exists(&temporary)?;
    fail_point::file("create", path)?;
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    // The app's user must be able to read it, whatever the daemon's umask.
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    fail_point::file("write", path)?;
    file.write_all(content)?;
    fail_point::file("fsync", path)?;
    file.sync_all()?;
    fail_point::file("rename", path)?;
    fs::rename(&temporary, path)?;
    sync_directory(directory)
}

/// Points a symbolic link at `to`, atomically if the link already exists.
pub fn link(path: &Path, to: &Path) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = directory.join(format!(".{name}.new"));
    remove_if_exists(&temporary)?;
    fail_point::file("link", path)?;
    std::os::unix::fs::symlink(to, &temporary)?;
    fail_point::file("rename", path)?;
    fs::rename(&temporary, path)?;
    sync_directory(directory)
}

/// Removes a file so that it stays removed after a crash.
pub fn remove(path: &Path) -> io::Result<()> {
    fail_point::file("remove", path)?;
    remove_if_exists(path)?;
    sync_directory(path.parent().unwrap_or(Path::new("/")))
}

/// Syncs a directory's entries.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    fail_point::file("fsync", path)?;
    File::open(path)?.sync_all()
}

/// Removes a file if there is one. Unlike [`remove`], it does not sync the directory.
pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    if_found(fs::remove_file(path)).map(drop)
}

/// The result of a file operation, or `None` if the file does not exist.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Runs file I/O on a thread that may block.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime cancels blocking work only during shutdown, which also drops the task waiting here.
            Err(_) => std::future::pending().await,
        },
    }
}
