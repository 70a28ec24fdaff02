//! Fail points for tests: before each operation on a disk, and on both sides of each request to a VM and of each step
//! of an agent. A test makes the daemon stop there while it breaks something, or makes the operation fail. The name
//! of a point says what is about to happen and to what, so a recording run finds all points and nobody keeps a list.
//! Without the feature `testing` they do nothing.

use relupd_core::format::Format;
use std::io;
use std::path::Path;

/// A point before an operation on the file system, which may block.
///
/// # Errors
///
/// With the error that a test asked for.
#[inline]
pub(crate) fn file(operation: &str, path: &Path) -> io::Result<()> {
    #[cfg(feature = "testing")]
    armed::file(operation, path)?;
    let _ = (operation, path);
    Ok(())
}

/// A point before or after any other operation.
#[inline]
pub(crate) async fn step(what: &str, of: &str) {
    #[cfg(feature = "testing")]
    armed::step(what, of).await;
    let _ = (what, of);
}

/// Whether to lose the answer to this request, together with its connection.
#[inline]
pub(crate) fn loses(request: &str) -> bool {
    #[cfg(feature = "testing")]
    return armed::loses(request);
    #[cfg(not(feature = "testing"))]
    {
        let _ = request;
        false
    }
}

/// The format for a new cluster, if a test asked for another than the newest.
#[inline]
pub(crate) fn format() -> Option<Format> {
    #[cfg(feature = "testing")]
    return std::env::var("RELUPD_FORMAT").ok()?.parse().ok().map(Format);
    #[cfg(not(feature = "testing"))]
    None
}

/// Replaces the boot id of this host, if a test simulates a reboot.
#[inline]
pub(crate) fn boot() -> Option<String> {
    #[cfg(feature = "testing")]
    return armed::boot();
    #[cfg(not(feature = "testing"))]
    None
}

#[cfg(feature = "testing")]
mod armed {
    //! Carries out what a test has ordered. `RELUPD_FAIL_POINTS` names a directory with these files:
    //!   - `order`, written by the test: the point to watch for, and what to do there. While it exists, points are
    //!     recorded. Once it is gone, the daemon continues wherever it was held, and no operation fails any more;
    //!   - `trace`, with a line for each passage of a point. Passages are counted in this file, not in memory, so that a
    //!     restarted daemon continues to count;
    //!   - `hit`, created when the point is reached;
    //!   - `boot`, which replaces the kernel's boot id, because no test can change that.

    use serde::Deserialize;
    use std::fs::{self, File};
    use std::io::{self, Write as _};
    use std::path::{Path, PathBuf};
    use std::sync::LazyLock;
    use std::time::Duration;

    const VARIABLE: &str = "RELUPD_FAIL_POINTS";

    /// How often to check whether a point is still held.
    const LOOK: Duration = Duration::from_millis(2);

    static DIRECTORY: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::env::var_os(VARIABLE).map(PathBuf::from));

    #[derive(Deserialize)]
    struct Order {
        /// `None` only records.
        point: Option<String>,
        /// Counts passages from the first one of this point on; `None` counts from the order on.
        since: Option<String>,
        /// The number of the passage, beginning with 1.
        passage: usize,
        action: Action,
    }

    #[derive(Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Action {
        /// Stop until the order is gone.
        Hold,
        /// Fail with this errno, from this passage until the order is gone.
        Fail {
            errno: i32,
            #[serde(rename = "whom")]
            operations: Operations,
        },
        /// Lose the answer and the connection.
        Lose,
    }

    /// The operations that fail from the point on.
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
        AppCredentials,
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
                    std::thread::sleep(LOOK);
                }
                Ok(())
            }
            Reaction::AppCredentials | Reaction::Lose => Ok(()),
        }
    }

    pub(super) async fn step(what: &str, of: &str) {
        let Some(directory) = &*DIRECTORY else { return };
        if let Reaction::Hold = reach(directory, what, of) {
            while is_held(directory) {
                tokio::time::sleep(LOOK).await;
            }
        }
    }

    pub(super) fn loses(request: &str) -> bool {
        let Some(directory) = &*DIRECTORY else { return false };
        matches!(reach(directory, "lose", request), Reaction::Lose)
    }

    pub(super) fn boot() -> Option<String> {
        fs::read_to_string(DIRECTORY.as_ref()?.join("boot")).ok()
    }

    fn is_held(directory: &Path) -> bool {
        directory.join("order").exists()
    }

    fn reach(directory: &Path, what: &str, of: &str) -> Reaction {
        let Some(order) = order(directory) else { return Reaction::AppCredentials };
        let name = format!("{what} {of}");
        let passage = record(directory, &name, order.since.as_deref())
            .expect("the test's own directory can be written to");
        let (hit, aimed) = (directory.join("hit"), order.point.as_deref() == Some(&name));
        let reached = aimed && passage == order.passage;
        if reached {
            fs::write(&hit, &name).expect("the test's own directory can be written to");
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
                if fails { Reaction::Fail(errno) } else { Reaction::AppCredentials }
            }
            Action::Hold | Action::Lose | Action::Fail { .. } => Reaction::AppCredentials,
        }
    }

    /// Reads the current order. The test replaces the file as a whole.
    fn order(directory: &Path) -> Option<Order> {
        let text = fs::read(directory.join("order")).ok()?;
        Some(serde_json::from_slice(&text).expect("the test writes orders that can be read"))
    }

    /// Records a passage and returns its number; 0 if it does not count yet.
    fn record(directory: &Path, name: &str, since: Option<&str>) -> io::Result<usize> {
        let path = directory.join("trace");
        let mut trace = File::options().create(true).append(true).open(&path)?;
        trace.write_all(format!("{name}\n").as_bytes())?;
        let passed = fs::read_to_string(&path)?;
        let counted = passed.lines().skip_while(|line| since.is_some_and(|since| *line != since));
        Ok(counted.filter(|line| *line == name).count())
    }

    /// The last two parts of a path, which are the same on every host.
    fn tail(path: &Path) -> String {
        let parts: Vec<_> = path.components().rev().take(2).collect();
        let parts: PathBuf = parts.into_iter().rev().collect();
        parts.to_string_lossy().into_owned()
    }
}
