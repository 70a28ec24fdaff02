//! `relupd install-package`: the privileged part of an upgrade on one host. It reads the order that the daemon staged,
//! installs the package and waits for the new daemon to become healthy. If it does not, the previous package is
//! restored. Each step is recorded before it runs, so a crash at any point results in a rollback.
//!
//! Only this part runs as root. It takes no arguments, and trusts nothing that the daemon's user has written unless it
//! is signed by a pinned key.

mod daemon;
mod dpkg;

use super::order::{InstallPhase, PackageOrder, Progress};
use super::staged;
use super::trust::{TrustedKeys, Untrusted, require_owner};
use crate::config::Settings;
use daemon::{DaemonProbe, DaemonProblem, LocalDaemon};
use dpkg::{Dpkg, PackageManager};
use relupd_core::{AnyError, Message, causes, chain, ensure, message};
use relupd_release::package::{self, PackageInfo};
use relupd_sys::clock::wall;
use relupd_sys::durable;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a daemon has to become healthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);

/// The installer failed. If it had started an upgrade, the result is in its progress file.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum HostError {
    #[error("this command installs packages and must run as root; relupd-upgrade.service starts it")]
    NotRoot,
    /// Other users can write to its directory.
    #[error("the installer's directory is not secure")]
    #[diagnostic(forward(0))]
    Unsafe(#[from] Untrusted),
    #[error("another installer is running")]
    Busy,
    #[error("cannot {what} {path}")]
    Keep {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The previous package could not be restored.
    #[error("neither the new package nor the previous one works: {reason}")]
    #[diagnostic(help(
        "see `journalctl -u relupd`, then restore the previous one with `dpkg --install {}`", path.display()
    ))]
    Stuck { reason: String, path: PathBuf },
}

/// Runs the pending order, or resumes one that was interrupted by a crash.
pub fn run(settings: &Settings) -> Result<(), HostError> {
    if !rustix::process::geteuid().is_root() {
        return Err(HostError::NotRoot);
    }
    let directories = Directories {
        staged: staged(&settings.state_dir),
        keep: settings.upgrade.directory.clone(),
        keys: settings.upgrade.keys.clone(),
    };
    let daemon = LocalDaemon { socket: settings.api_socket.clone(), time_limit: HEALTH_TIMEOUT };
    let host = HostUpgrade { directories, packages: &Dpkg, daemon: &daemon, owner: 0 };
    if let Some(Progress { from, to, phase, reason, .. }) = host.work(wall().as_second())? {
        eprintln!("relupd: {from} -> {to}: {phase} {reason}");
    }
    Ok(())
}

/// A copy of this program, which can restore the previous package even if the new program is broken. It exists while an
/// upgrade is unfinished, and relupd-upgrade-resume.service runs it at the next boot.
const PROGRAM: &str = "relupd";
const INCOMING: &str = "incoming.deb";
const PREVIOUS: &str = "previous.deb";

struct Directories {
    /// The daemon stages the order and its package here.
    staged: PathBuf,
    /// Root keeps packages and its progress here.
    keep: PathBuf,
    /// Root keeps the trusted keys here.
    keys: PathBuf,
}

/// The upgrade of one host.
struct HostUpgrade<'a> {
    directories: Directories,
    packages: &'a dyn PackageManager,
    daemon: &'a dyn DaemonProbe,
    /// The user that must own the keys.
    owner: u32,
}

impl HostUpgrade<'_> {
    /// Runs any unfinished or pending upgrade and returns the result, or `None` if there is none. `now` is Unix time.
    fn work(&self, now: i64) -> Result<Option<Progress>, HostError> {
        let keep = &self.directories.keep;
        let made = DirBuilder::new().recursive(true).mode(0o755).create(keep);
        made.map_err(|source| HostError::Keep { what: "create", path: keep.clone(), source })?;
        require_owner(keep, Some(self.owner))?;
        let _lock = self.lock()?;
        let last = Progress::read(keep);
        if let Some(unfinished) = last.clone().filter(|last| last.phase.is_unfinished()) {
            return self.resume(unfinished).map(Some);
        }
        let order = match PackageOrder::find(&self.directories.staged) {
            Ok(None) => return Ok(None),
            Ok(Some(order)) if last.is_some_and(|last| last.order == order.order) => return Ok(None),
            Ok(Some(order)) => order,
            Err(error) => return self.refused("", "", chain(&error)).map(Some),
        };
        let installed = self.packages.installed();
        let from = installed.clone().unwrap_or_default();
        // A rollback waits for the earlier version to run, so that version must be known.
        let accepted = self.accept(&order, now).and_then(|facts| {
            installed.map_err(|error| error.context("cannot determine the installed version of relupd"))?;
            Ok(facts)
        });
        match accepted {
            Err(reason) => {
                let _gone = fs::remove_file(keep.join(INCOMING));
                self.refused(&order.order, &from, chain(&*reason)).map(Some)
            }
            Ok(facts) => self.install(&order.order, from, facts.version).map(Some),
        }
    }

    /// Checks everything that can be checked before anything is changed.
    fn accept(&self, order: &PackageOrder, now: i64) -> Result<PackageInfo, AnyError> {
        let incoming = self.directories.keep.join(INCOMING);
        // Copy first, so that the package cannot be swapped between verification and installation.
        let (digest, size) = PackageOrder::take_package(&self.directories.staged, &incoming)?;
        let keys = TrustedKeys::read(&self.directories.keys, Some(self.owner))?;
        let statement = keys.verify(&order.statement, &order.signature, now)?;
        ensure!(
            (digest, size) == (statement.digest, statement.size),
            "the package is not the one that was signed"
        );
        let file =
            File::open(&incoming).map_err(|error| causes(&error).context("cannot read the package"))?;
        let facts = package::read(io::BufReader::new(file))?;
        ensure!(facts.name == package::NAME, "the package is {:?}, not {:?}", facts.name, package::NAME);
        ensure!(
            (&facts.version, &facts.architecture) == (&statement.version, &statement.architecture),
            "the package's version or architecture does not match the signed statement"
        );
        let host = self.packages.architecture()?;
        ensure!(
            facts.architecture == host,
            "the package is for {}, but this host is {host}",
            facts.architecture
        );
        // If the daemon is already unhealthy, the new one's health proves nothing. An upgrade must also never cause a
        // permanent loss of quorum.
        self.daemon
            .check_health()
            .map_err(|why| message!("the daemon was unhealthy before the upgrade: {why}"))?;
        Ok(facts)
    }

    fn install(&self, order: &str, from: String, to: String) -> Result<Progress, HostError> {
        let keep = &self.directories.keep;
        let mut progress = Progress {
            order: order.to_owned(),
            from,
            to,
            phase: InstallPhase::Installed,
            reason: String::new(),
        };
        if progress.from == progress.to {
            return self.end(progress);
        }
        if let Err(error) = self.keep() {
            progress.phase = InstallPhase::Refused;
            progress.reason = chain(&error);
            return self.end(progress);
        }
        progress.phase = InstallPhase::Installing;
        self.record(&progress)?;
        if let Err(error) = self.packages.install(&keep.join(INCOMING)) {
            return self.roll_back(progress, chain(&error));
        }
        self.check(progress)
    }

    /// Saves the files that a rollback needs.
    fn keep(&self) -> Result<(), Message> {
        let keep = &self.directories.keep;
        self.packages.keep(&keep.join(PREVIOUS))?;
        keep_program(&keep.join(PROGRAM))
            .map_err(|error| causes(&error).context("cannot save a copy of the installer"))
    }

    fn check(&self, mut progress: Progress) -> Result<Progress, HostError> {
        progress.phase = InstallPhase::Checking;
        self.record(&progress)?;
        match self.daemon.wait_until_healthy(&progress.to) {
            Ok(()) => {
                progress.phase = InstallPhase::Installed;
                self.end(progress)
            }
            Err(why) => self.roll_back(progress, unhealthy(why).text),
        }
    }

    fn roll_back(&self, mut progress: Progress, reason: String) -> Result<Progress, HostError> {
        progress.phase = InstallPhase::Reverting;
        progress.reason = reason;
        self.record(&progress)?;
        let previous = self.directories.keep.join(PREVIOUS);
        let back = self.packages.install(&previous);
        let back = back.and_then(|()| self.daemon.wait_until_healthy(&progress.from).map_err(unhealthy));
        if let Err(error) = back {
            progress.phase = InstallPhase::Failed;
            progress.reason = format!("{}; rollback failed: {}", progress.reason, chain(&error));
            let ended = self.end(progress)?;
            return Err(HostError::Stuck { reason: ended.reason, path: previous });
        }
        progress.phase = InstallPhase::Reverted;
        self.end(progress)
    }

    /// Recovers after the host went down during an upgrade. Rolls back immediately, because apps are started by the
    /// installed program and the new one is still unverified.
    fn resume(&self, unfinished: Progress) -> Result<Progress, HostError> {
        match unfinished.phase {
            InstallPhase::Installing | InstallPhase::Checking => {
                let reason = "the host went down before the new daemon passed its health check";
                self.roll_back(unfinished, reason.to_owned())
            }
            InstallPhase::Reverting => {
                let reason = unfinished.reason.clone();
                self.roll_back(unfinished, reason)
            }
            InstallPhase::Installed
            | InstallPhase::Reverted
            | InstallPhase::Refused
            | InstallPhase::Failed => Ok(unfinished),
        }
    }

    fn refused(&self, order: &str, from: &str, reason: String) -> Result<Progress, HostError> {
        self.end(Progress {
            order: order.to_owned(),
            from: from.to_owned(),
            to: String::new(),
            phase: InstallPhase::Refused,
            reason,
        })
    }

    /// Keeps the previous package for manual recovery and removes the other files.
    fn end(&self, progress: Progress) -> Result<Progress, HostError> {
        self.record(&progress)?;
        for name in [INCOMING, PROGRAM] {
            let path = self.directories.keep.join(name);
            durable::remove_if_exists(&path).map_err(|source| HostError::Keep {
                what: "remove",
                path,
                source,
            })?;
        }
        Ok(progress)
    }

    fn record(&self, progress: &Progress) -> Result<(), HostError> {
        let path = || Progress::path(&self.directories.keep);
        progress.write(&self.directories.keep).map_err(|source| HostError::Keep {
            what: "write",
            path: path(),
            source,
        })
    }

    fn lock(&self) -> Result<File, HostError> {
        let path = self.directories.keep.join("lock");
        let file = File::options().create(true).write(true).truncate(false).open(&path);
        let file = file.map_err(|source| HostError::Keep { what: "open", path, source })?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(_) => Err(HostError::Busy),
        }
    }
}

fn unhealthy(why: DaemonProblem) -> Message {
    message!("the daemon did not become healthy in time: {why}")
}

/// Copies the running program, because dpkg is about to replace the installed one.
fn keep_program(to: &Path) -> io::Result<()> {
    durable::replace(to, &fs::read("/proc/self/exe")?, 0o755)
}

#[cfg(test)]
mod tests;
