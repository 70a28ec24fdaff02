//! Fail points for tests: before each disk operation, and before and after each VM request and each agent step. A test
//! can pause the daemon at a point while it breaks something, or make the operation fail. A point is named after its
//! operation and target, so a recording run finds all points and there is no list to maintain. Without the `testing`
//! feature they do nothing.

use relupd_core::format::Format;
use std::io;
use std::path::Path;

/// A point before a file system operation. May block, or return the error that a test injected.
#[inline]
pub fn file(operation: &str, path: &Path) -> io::Result<()> {
    #[cfg(feature = "testing")]
    armed::file(operation, path)?;
    let _ = (operation, path);
    Ok(())
}

/// A point before or after any other operation.
#[inline]
pub async fn step(what: &str, of: &str) {
    #[cfg(feature = "testing")]
    armed::step(what, of).await;
    let _ = (what, of);
}

/// A point in a loop at which a test can cause a panic. A recording run does not list it.
#[inline]
pub fn panic_in(task: &str) {
    #[cfg(feature = "testing")]
    armed::panic_in(task);
    let _ = task;
}

/// Whether to drop the reply to this request, together with its connection.
#[inline]
pub fn loses(request: &str) -> bool {
    #[cfg(feature = "testing")]
    return armed::loses(request);
    #[cfg(not(feature = "testing"))]
    {
        let _ = request;
        false
    }
}

/// The format for a new cluster, if a test overrides the default, which is the newest.
#[inline]
pub fn format() -> Option<Format> {
    #[cfg(feature = "testing")]
    return std::env::var("RELUPD_FORMAT").ok()?.parse().ok().map(Format);
    #[cfg(not(feature = "testing"))]
    None
}

/// Whether a test wants this version placed in the layout of 0.1.0, whose releases share their libraries.
#[inline]
pub fn shares_libraries(version: &str) -> bool {
    #[cfg(feature = "testing")]
    return std::env::var("RELUPD_SHARED_LAYOUT").is_ok_and(|all| all.split(' ').any(|one| one == version));
    #[cfg(not(feature = "testing"))]
    {
        let _ = version;
        false
    }
}

/// Replaces the boot id of this host, if a test simulates a reboot.
#[inline]
pub fn boot() -> Option<String> {
    #[cfg(feature = "testing")]
    return armed::boot();
    #[cfg(not(feature = "testing"))]
    None
}

#[cfg(feature = "testing")]
mod armed {
    //! Carries out a test's instructions. `RELUPD_FAIL_POINTS` names a directory with these files:
    //!   - `order`, written by the test: the point to watch for, and what to do there. Points are recorded while it
    //!     exists. Once it is removed, the daemon resumes wherever it was held, and operations stop failing;
    //!   - `trace`, with a line for each time a point is passed. Passes are counted in this file, not in memory, so
    //!     that the count survives a daemon restart;
    //!   - `hit`, created when the point is reached;
    //!   - `panic-TASK`, written by the test. The first daemon to pass that task's point removes it, and panics;
    //!   - `boot`, which replaces the kernel's boot id, because a test cannot change that.

    use serde::Deserialize;
    use std::fs::{self, File};
    use std::io::{self, Write as _};
    use std::path::{Path, PathBuf};
    use std::sync::LazyLock;
    use std::time::Duration;

    const VARIABLE: &str = "RELUPD_FAIL_POINTS";

    /// How often to check whether a point is still held.
    const POLL_INTERVAL: Duration = Duration::from_millis(2);

    static DIRECTORY: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::env::var_os(VARIABLE).map(PathBuf::from));

    #[derive(Deserialize)]
    struct Order {
        /// `None` only records.
        point: Option<String>,
        /// Count passes from when this point is first reached; `None` counts from when the order was written.
        since: Option<String>,
        /// The pass to act on, starting at 1.
        passage: usize,
        action: Action,
    }

    #[derive(Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Action {
        /// Pause until the order is removed.
        Hold,
        /// Fail with this errno, from this pass until the order is removed.
        Fail {
            errno: i32,
            #[serde(rename = "whom")]
            operations: Operations,
        },
        /// Drop the reply and the connection.
        Lose,
    }

    /// The operations that fail once the point is reached.
    #[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Operations {
        /// The same one.
        Same,
        /// Those that need space.
        Growing,
        /// All that change something.
        All,
    }

    enum Reaction {
        Proceed,
        Hold,
        Fail(i32),
        Lose,
    }

    pub(super) fn file(operation: &str, path: &Path) -> io::Result<()> {
        let Some(directory) = &*DIRECTORY else { return Ok(()) };
        match reach(directory, operation, &tail(path)) {
            Reaction::Fail(errno) => Err(io::Error::from_raw_os_error(errno)),
            Reaction::Hold => {
                while is_held(directory) {
                    std::thread::sleep(POLL_INTERVAL);
                }
                Ok(())
            }
            Reaction::Proceed | Reaction::Lose => Ok(()),
        }
    }

    pub(super) async fn step(what: &str, of: &str) {
        let Some(directory) = &*DIRECTORY else { return };
        if let Reaction::Hold = reach(directory, what, of) {
            while is_held(directory) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    pub(super) fn loses(request: &str) -> bool {
        let Some(directory) = &*DIRECTORY else { return false };
        matches!(reach(directory, "lose", request), Reaction::Lose)
    }

    pub(super) fn panic_in(task: &str) {
        let Some(directory) = &*DIRECTORY else { return };
        if fs::remove_file(directory.join(format!("panic-{task}"))).is_ok() {
            panic!("a test has ordered a panic in {task}");
        }
    }

    pub(super) fn boot() -> Option<String> {
        fs::read_to_string(DIRECTORY.as_ref()?.join("boot")).ok()
    }

    fn is_held(directory: &Path) -> bool {
        directory.join("order").exists()
    }

    fn reach(directory: &Path, what: &str, of: &str) -> Reaction {
        let Some(order) = order(directory) else { return Reaction::Proceed };
        let name = format!("{what} {of}");
        let passage =
            record(directory, &name, order.since.as_deref()).expect("the test's directory is writable");
        let (hit, aimed) = (directory.join("hit"), order.point.as_deref() == Some(&name));
        let reached = aimed && passage == order.passage;
        if reached {
            fs::write(&hit, &name).expect("the test's directory is writable");
        }
        match order.action {
            Action::Hold if reached => Reaction::Hold,
            Action::Lose if reached => Reaction::Lose,
            Action::Fail { errno, .. } if reached => Reaction::Fail(errno),
            Action::Fail { errno, operations } if hit.exists() => {
                let fails = match operations {
                    Operations::Same => aimed,
                    Operations::Growing => ["create", "write", "mkdir"].contains(&what),
                    Operations::All => true,
                };
                if fails { Reaction::Fail(errno) } else { Reaction::Proceed }
            }
            Action::Hold | Action::Lose | Action::Fail { .. } => Reaction::Proceed,
        }
    }

    /// Reads the current order. The test replaces the file atomically.
    fn order(directory: &Path) -> Option<Order> {
        let text = fs::read(directory.join("order")).ok()?;
        Some(serde_json::from_slice(&text).expect("the test writes valid orders"))
    }

    /// Records a pass and returns its number; 0 if counting has not started yet.
    fn record(directory: &Path, name: &str, since: Option<&str>) -> io::Result<usize> {
        let path = directory.join("trace");
        let mut trace = File::options().create(true).append(true).open(&path)?;
        trace.write_all(format!("{name}\n").as_bytes())?;
        let passed = fs::read_to_string(&path)?;
        let counted = passed.lines().skip_while(|line| since.is_some_and(|since| *line != since));
        Ok(counted.filter(|line| *line == name).count())
    }

    /// The last two components of a path, which are the same on every host.
    fn tail(path: &Path) -> String {
        let parts: Vec<_> = path.components().rev().take(2).collect();
        let parts: PathBuf = parts.into_iter().rev().collect();
        parts.to_string_lossy().into_owned()
    }
}
