//! Notices an update of HAProxy or of a library that it uses, such as OpenSSL. The daemon cannot inspect the proxy's
//! processes, which belong to another user, so it watches the files.

use relupd_core::ids::Digest;
use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Installation {
    files: Vec<PathBuf>,
    id: String,
}

impl Installation {
    /// Changes whenever one of the files is replaced.
    pub(super) async fn id(&mut self, program: &Path) -> &str {
        if self.files.is_empty() || id_of(&self.files) != self.id {
            // Another version may use other libraries.
            let libraries = libraries(program).await;
            self.files = [vec![program.to_owned()], libraries].concat();
            self.id = id_of(&self.files);
        }
        &self.id
    }
}

fn id_of(files: &[PathBuf]) -> String {
    let mut text = String::new();
    for found in files.iter().filter_map(|file| file.metadata().ok()) {
        let _infallible = writeln!(text, "{} {} {}", found.ino(), found.ctime(), found.len());
    }
    Digest::of(text.as_bytes()).short()
}

/// Empty for a program that is linked statically.
async fn libraries(program: &Path) -> Vec<PathBuf> {
    let mut ldd = Command::new("ldd");
    ldd.arg(program).stdin(Stdio::null()).kill_on_drop(true);
    match timeout(TIMEOUT, ldd.output()).await.unwrap_or_else(|late| Err(late.into())) {
        Ok(output) => {
            let listed = String::from_utf8_lossy(&output.stdout);
            listed.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect()
        }
        Err(error) => {
            tracing::warn!(%error, "cannot run ldd, so an update of a library will not reload the proxy");
            Vec::new()
        }
    }
}
