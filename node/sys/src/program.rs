//! The version and the package of this relupd, and the proxy and the C library that it runs with.

use crate::durable::if_found;
use crate::failure::LogFailure as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The file in which a package states its version and architecture, relative to the program's directory.
const FACTS: &str = "../lib/relupd/package";

/// The running program and the package that installed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The package's version, or the program's own if there is no package.
    pub version: String,
    /// The package's architecture; `None` if no package installed the program.
    pub architecture: Option<String>,
}

/// The path of this executable. After a package upgrade, it refers to the new one.
pub fn path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| std::env::current_exe().unwrap_or_else(|_| "/usr/bin/relupd".into()))
}

/// The `haproxy` program. Debian installs it in /usr/sbin, which is not in the PATH of most users.
#[must_use]
pub fn haproxy() -> Option<PathBuf> {
    on_path("haproxy").or_else(|| which::which("/usr/sbin/haproxy").ok())
}

/// Finds a program on the PATH. Skips relative directories, so that the working directory cannot supply it.
#[must_use]
pub fn on_path(name: &str) -> Option<PathBuf> {
    which::which_all_global(name).ok()?.find(|file| file.is_absolute())
}

/// The version and package of this process. Call this early, because a later package upgrade replaces the file.
pub fn program() -> &'static Program {
    static PROGRAM: OnceLock<Program> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let facts = path().parent().map(|directory| directory.join(FACTS));
        let facts = facts.and_then(|path| {
            if_found(std::fs::read_to_string(path))
                .ok_or_warn("cannot read the version of relupd's package")?
        });
        Program::from_facts(facts.as_deref().unwrap_or_default())
    })
}

/// The version of this machine's glibc, such as `2.36`; `None` if it has another C library.
pub fn glibc() -> Option<&'static str> {
    static VERSION: OnceLock<Option<String>> = OnceLock::new();
    let ask = || {
        let answer = std::process::Command::new("getconf").arg("GNU_LIBC_VERSION").output();
        let answer = answer.ok_or_debug("cannot run getconf to find the version of glibc")?;
        Some(String::from_utf8_lossy(&answer.stdout).trim().strip_prefix("glibc ")?.to_owned())
    };
    VERSION.get_or_init(ask).as_deref()
}

impl Program {
    fn from_facts(text: &str) -> Self {
        let field = |name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).map(str::to_owned)
        };
        Self {
            version: field("version").unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned()),
            architecture: field("architecture"),
        }
    }
}

/// Whether a systemd unit has started this process. Its descendants (a shell in a terminal, a test on a
/// build machine) inherit the environment, so the pid decides.
pub fn is_unit() -> bool {
    is_unit_process(std::env::var("SYSTEMD_EXEC_PID").ok().as_deref(), std::process::id())
}

fn is_unit_process(exec_pid: Option<&str>, own: u32) -> bool {
    exec_pid.and_then(|pid| pid.parse().ok()) == Some(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_process_that_systemd_started_is_the_unit() {
        assert!(is_unit_process(Some("77"), 77));
        assert!(!is_unit_process(Some("77"), 78));
        assert!(!is_unit_process(Some(""), 77));
        assert!(!is_unit_process(None, 77));
    }

    #[test]
    fn the_package_version_overrides_the_build_version() {
        let packaged = Program::from_facts("version 9.1-2\narchitecture arm64\n");
        assert_eq!(packaged, Program { version: "9.1-2".to_owned(), architecture: Some("arm64".to_owned()) });
        let bare = Program::from_facts("");
        assert_eq!(bare.version, env!("CARGO_PKG_VERSION"));
        assert_eq!(bare.architecture, None);
    }
}
