//! Notices an update of HAProxy or of a library that it uses, such as OpenSSL. The daemon cannot inspect the proxy's
//! processes, which belong to another user, so it watches the files.

use relupd_core::ids::Digest;
use relupd_sys::clock::Monotonic;
use relupd_sys::durable::blocking;
use std::fmt::Write as _;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait before running `ldd` again after it has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Installation {
    /// The program that lists another's libraries.
    ldd: &'static str,
    libraries: Vec<PathBuf>,
    id: String,
    /// When `ldd` failed, unless it has succeeded since.
    failed_at: Option<Monotonic>,
}

impl Default for Installation {
    fn default() -> Self {
        Self { ldd: "ldd", libraries: Vec::new(), id: String::new(), failed_at: None }
    }
}

impl Installation {
    /// Changes whenever one of the files is replaced.
    pub(super) async fn id(&mut self, program: &Path, now: Monotonic) -> &str {
        let is_retry_due = self.failed_at.is_some_and(|at| now.since(at) >= RETRY_INTERVAL);
        if is_retry_due || self.current_id(program).await != self.id {
            // Another version may use other libraries.
            self.list_libraries(program, now).await;
            self.id = self.current_id(program).await;
        }
        &self.id
    }

    async fn current_id(&self, program: &Path) -> String {
        let files = [vec![program.to_owned()], self.libraries.clone()].concat();
        blocking(move || id_of(&files)).await
    }

    /// After a failure, the libraries that were listed last are still watched.
    async fn list_libraries(&mut self, program: &Path, now: Monotonic) {
        match libraries(self.ldd, program).await {
            Ok(libraries) => {
                self.libraries = libraries;
                self.failed_at = None;
            }
            Err(error) => {
                if self.failed_at.is_none() {
                    tracing::warn!(%error, "cannot list haproxy's libraries, so an update of one may not reload the proxy; retrying");
                }
                self.failed_at = Some(now);
            }
        }
    }
}

/// A file that is missing or unreadable is left out, so the ID changes when it returns.
fn id_of(files: &[PathBuf]) -> String {
    let mut text = String::new();
    for found in files.iter().filter_map(|file| file.metadata().ok()) {
        let _infallible = writeln!(text, "{} {} {}", found.ino(), found.ctime(), found.len());
    }
    Digest::of(text.as_bytes()).short()
}

async fn libraries(ldd: &str, program: &Path) -> io::Result<Vec<PathBuf>> {
    let mut command = Command::new(ldd);
    command.arg(program).env("LC_ALL", "C").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(TIMEOUT, command.output()).await??;
    // A script or a statically linked program has no libraries, which `ldd` reports as a failure.
    if String::from_utf8_lossy(&output.stderr).contains("not a dynamic executable") {
        return Ok(Vec::new());
    }
    if !output.status.success() {
        return Err(io::Error::other(format!("ldd ended with {}", output.status)));
    }
    let listed = String::from_utf8_lossy(&output.stdout);
    Ok(listed.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[tokio::test]
    async fn a_script_has_no_libraries() {
        let script = tempfile::NamedTempFile::new().unwrap();
        fs::write(&script, "#!/bin/sh\n").unwrap();
        assert_eq!(libraries("ldd", script.path()).await.unwrap(), [] as [PathBuf; 0]);
    }

    #[tokio::test]
    async fn an_update_of_a_library_is_noticed_after_ldd_has_failed_once() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("haproxy");
        let list = directory.path().join("list");
        let library = directory.path().join("libssl.so.3");
        fs::write(&library, "old").unwrap();
        // The shell stands in for `ldd`, and fails until the list exists.
        fs::write(&program, format!("cat '{}'", list.display())).unwrap();
        let mut installation = Installation { ldd: "sh", ..Installation::default() };
        let start = Monotonic::default();
        let without_libraries = installation.id(&program, start).await.to_owned();

        fs::write(&list, format!("libssl.so.3 => {} (0x1000)", library.display())).unwrap();
        assert_eq!(installation.id(&program, start).await, without_libraries, "the retry is not due yet");
        let later = start + RETRY_INTERVAL;
        let before = installation.id(&program, later).await.to_owned();
        assert_eq!(installation.id(&program, later).await, before);

        fs::write(&library, "updated").unwrap();
        assert_ne!(installation.id(&program, later).await, before);
    }
}
