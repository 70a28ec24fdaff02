//! The sockets through which all ssh commands of this process share one connection to each host.

use crate::identity::{FROM_VARIABLE, VARIABLE};
use relupd_release::Digest;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

/// Its input ends when relupctl does, for whatever reason, so no login outlives the command.
const CLOSE_ALL: &str = r#"read -r _
for socket in "$0"/*; do [ ! -S "$socket" ] || ssh -S "$socket" -O exit host; done
command -p rm -rf "$0""#;

struct Directory {
    path: PathBuf,
    _closer: Child,
}

/// `None` if /tmp is not writable. Each ssh command then logs in separately.
pub(super) fn path(host: &str) -> Option<PathBuf> {
    static DIRECTORY: OnceLock<Option<Directory>> = OnceLock::new();
    let directory = DIRECTORY.get_or_init(|| create().ok()).as_ref()?;
    Some(directory.path.join(Digest::of(host.as_bytes()).short()))
}

fn create() -> io::Result<Directory> {
    // A socket's path must be short, which $TMPDIR on macOS is not.
    let directory = tempfile::Builder::new()
        .prefix("relupctl-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in("/tmp")?;
    let mut closer = Command::new("/bin/sh");
    closer.args(["-c", CLOSE_ALL]).arg(directory.path()).env_remove(VARIABLE).env_remove(FROM_VARIABLE);
    // In a process group of its own, it survives Ctrl-C.
    closer.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(Directory { _closer: closer.spawn()?, path: directory.keep() })
}
