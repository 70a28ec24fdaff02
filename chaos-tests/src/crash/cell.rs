//! A cell of the matrix: a transition to another version or other settings, a point on the way, and a fault.

use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// A fault at one passage of a fail point.
#[derive(Clone, Debug)]
pub struct CrashCell {
    pub transition: CellTransition,
    pub point: String,
    /// From 1.
    pub passage: usize,
    pub fault: CrashFault,
}

impl fmt::Display for CrashCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { transition, point, passage, fault } = self;
        write!(f, "{}: {fault} at \"{point}\" ({passage})", transition.name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CellVerdict {
    /// The node is entirely on the revision that the cluster decided.
    Ok {
        /// None if nothing is installed.
        on: Option<CellRevision>,
        /// Phase in which the rollout ended.
        phase: String,
    },
    /// relupd reports what is wrong and which command to run.
    NeedsOperator {
        /// Output of `relupctl rollout show`.
        shown: String,
    },
    /// Anything else.
    Wrong { why: String },
    /// The point was not passed, or there was nothing to break. Proves nothing.
    NotReached { why: String },
}

#[derive(Clone, Debug, Serialize)]
pub struct CellOutcome {
    pub cell: String,
    pub verdict: CellVerdict,
    /// From the end of the fault until everything agreed.
    pub recovery: Duration,
    /// Whether the VM hung, which is measured separately.
    pub hang: bool,
}

/// How releases are stored on the node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ReleaseLayout {
    /// Each release on its own
    Whole,
    /// Releases that share a lib/, as 0.1.0 placed them
    Shared,
    /// 0.1.0 in the shared layout, all others on their own
    Mixed,
}

/// A version, with the settings that its VM was started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct CellRevision {
    pub version: &'static str,
    pub settings: CellSettings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CellSettings {
    /// Those of every snapshot.
    Old,
    New,
}

impl CellSettings {
    /// The variable in which they differ.
    pub(super) const VARIABLE: &'static str = "SHOP_SETTINGS";

    pub(super) const fn value(self) -> &'static str {
        match self {
            Self::Old => "old",
            Self::New => "new",
        }
    }

    /// Lines of `[environment]`.
    pub(super) const fn environment(self) -> &'static str {
        match self {
            Self::Old => "SHOP_SETTINGS = \"old\"",
            Self::New => "SHOP_SETTINGS = \"new\"",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CellTransition {
    pub name: &'static str,
    /// None if nothing is installed.
    pub from: Option<&'static str>,
    pub to: &'static str,
    /// Settings that the rollout applies.
    pub settings: CellSettings,
    /// Method that the plan must choose.
    pub method: &'static str,
    pub direction: Direction,
    /// Whether the app is behind the proxy, before and after.
    pub is_proxied: bool,
}

/// Where the rollout goes if nothing breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// To the new version.
    Forward,
    /// Back to the old version. Faults strike during the rollback.
    Backward(RevertedBy),
    /// To the new version, after its push was broken and repeated.
    AfterPush,
    /// To a version whose removal was broken, and that was pushed again.
    AfterRemoval,
    /// Nowhere: the app's domains change without a rollout, and the proxy reloads.
    Reload,
}

/// The cause of the rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevertedBy {
    /// Health checks, which passed before.
    Health,
    /// An operator: after a start, health checks would first wait for `start_grace`.
    Operator,
    /// An operator, once the new instance is the only one.
    LateOperator,
}

pub(super) const OVERLAP: &str = "overlap";

/// 0.1.0 and 0.2.0 have relups for each other, 0.3.0 has one for 0.2.0, and 0.4.0 has none.
pub(super) const TRANSITIONS: [CellTransition; 23] = [
    forward("first", None, "0.1.0", "first"),
    forward("hot-up", Some("0.1.0"), "0.2.0", "hot"),
    forward("hot-down", Some("0.2.0"), "0.1.0", "hot"),
    forward("restart-up", Some("0.2.0"), "0.4.0", "restart"),
    forward("restart-down", Some("0.4.0"), "0.2.0", "restart"),
    backward("first-back", None, "first", RevertedBy::Operator),
    backward("hot-back", Some("0.2.0"), "hot", RevertedBy::Health),
    backward("restart-back", Some("0.4.0"), "restart", RevertedBy::Operator),
    // New settings with a new version, up and back, and new settings alone.
    with_new_settings(forward("pair-up", Some("0.1.0"), "0.2.0", "restart")),
    with_new_settings(backward("pair-back", Some("0.2.0"), "restart", RevertedBy::Operator)),
    with_new_settings(forward("settings", Some("0.1.0"), "0.1.0", "restart")),
    // Overlaps: a new version, new settings, a new instance that never serves, and a rollback after it has served.
    forward("overlap-up", Some("0.2.0"), "0.4.0", OVERLAP),
    with_new_settings(forward("overlap-settings", Some("0.1.0"), "0.1.0", OVERLAP)),
    backward("overlap-given-up", Some("0.4.0"), OVERLAP, RevertedBy::Operator),
    CellTransition {
        to: "0.4.0",
        ..backward("overlap-back", Some("0.2.0"), OVERLAP, RevertedBy::LateOperator)
    },
    CellTransition {
        name: "push",
        from: None,
        to: PUSHED_LATER,
        settings: CellSettings::Old,
        method: "first",
        direction: Direction::AfterPush,
        is_proxied: false,
    },
    CellTransition {
        direction: Direction::AfterRemoval,
        ..forward("removal", Some("0.4.0"), "0.1.0", "restart")
    },
    // Behind the proxy: a load at a safe point, a hold, an overlap, their rollbacks, and a change of domains.
    proxied(forward("proxy-safe-point", Some("0.1.0"), DERIVED, "hot")),
    proxied(forward("proxy-hold", Some("0.2.0"), "0.4.0", "restart")),
    proxied(backward("proxy-hold-back", Some("0.4.0"), "restart", RevertedBy::Operator)),
    proxied(forward("proxy-overlap", Some("0.2.0"), "0.4.0", OVERLAP)),
    proxied(CellTransition {
        to: "0.4.0",
        ..backward("proxy-overlap-back", Some("0.2.0"), OVERLAP, RevertedBy::LateOperator)
    }),
    proxied(CellTransition {
        direction: Direction::Reload,
        ..forward("proxy-reload", Some("0.1.0"), "0.1.0", "nothing")
    }),
];

const fn forward(
    name: &'static str,
    from: Option<&'static str>,
    to: &'static str,
    method: &'static str,
) -> CellTransition {
    let settings = CellSettings::Old;
    CellTransition { name, from, to, settings, method, direction: Direction::Forward, is_proxied: false }
}

const fn backward(
    name: &'static str,
    from: Option<&'static str>,
    method: &'static str,
    by: RevertedBy,
) -> CellTransition {
    let settings = CellSettings::Old;
    CellTransition {
        name,
        from,
        to: UNHEALTHY,
        settings,
        method,
        direction: Direction::Backward(by),
        is_proxied: false,
    }
}

const fn with_new_settings(transition: CellTransition) -> CellTransition {
    CellTransition { settings: CellSettings::New, ..transition }
}

const fn proxied(transition: CellTransition) -> CellTransition {
    CellTransition { is_proxied: true, ..transition }
}

impl CellTransition {
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        TRANSITIONS.into_iter().find(|transition| transition.name == name)
    }

    /// Whether this transition is played in this layout. A new release is never placed in the shared one.
    pub(super) fn is_possible_with(&self, layout: ReleaseLayout) -> bool {
        // The proxy does not depend on the layout, so one is enough.
        if self.is_proxied {
            return layout == ReleaseLayout::Whole;
        }
        (self.settings == CellSettings::Old
            && self.direction != Direction::AfterRemoval
            && self.method != OVERLAP)
            || layout != ReleaseLayout::Shared
    }

    /// Whether faults strike at this passage. Behind the proxy, that leaves out what other transitions cover.
    pub(super) fn breaks_at(&self, point: &str, passage: usize) -> bool {
        if !self.is_proxied {
            return true;
        }
        // The daemon also renews a hold by the clock, so only the passages that change the route are certain. A hold
        // changes it twice. Its rollback starts with requests held already.
        let certain = if self.direction == Direction::Forward && self.method != OVERLAP { 2 } else { 1 };
        let is_of_proxy = match point.split_once(' ').unwrap_or_default() {
            ("proxy" | "stopped" | "spawned", _) | ("begin" | "end", "hand_over") => true,
            ("ask" | "answered" | "lose", "end_of_hold") => true,
            // Each file is replaced atomically, so one of its operations stands for all.
            ("write", file) => {
                file.starts_with("proxy/") || file.ends_with("/proxy.map") || file.ends_with("/admitted")
            }
            _ => false,
        };
        is_of_proxy && passage <= certain
    }

    /// None if nothing is installed.
    pub(super) fn revision_before(&self) -> Option<CellRevision> {
        self.from.map(|version| CellRevision { version, settings: CellSettings::Old })
    }

    pub(super) const fn revision_after(&self) -> CellRevision {
        CellRevision { version: self.to, settings: self.settings }
    }

    /// The revision that the node ends on if nothing breaks.
    pub(super) fn ends_on(&self) -> Option<CellRevision> {
        match self.direction {
            Direction::Forward | Direction::AfterPush | Direction::AfterRemoval | Direction::Reload => {
                Some(self.revision_after())
            }
            Direction::Backward(_) => self.revision_before(),
        }
    }

    /// Faults strike only after the first passage of this point. None: from the start.
    pub(super) const fn broken_from(&self) -> Option<&'static str> {
        match self.direction {
            Direction::Forward | Direction::AfterPush | Direction::AfterRemoval | Direction::Reload => None,
            Direction::Backward(_) => Some("begin roll_back"),
        }
    }
}

/// Fails its health checks on this node, so that every rollout to it is rolled back.
const UNHEALTHY: &str = "0.3.0";

/// Not in the node's store until a cell pushes it.
pub(super) const PUSHED_LATER: &str = "0.3.1";

/// Pushed with a derived relup from 0.1.0, which needs a safe point. It runs no task.
pub(super) const DERIVED: &str = "0.1.5";

/// In the node's store.
pub(super) const VERSIONS: [&str; 4] = ["0.1.0", "0.2.0", UNHEALTHY, "0.4.0"];

/// The node is upgraded through these versions in order, with a snapshot at each.
pub(super) const SNAPSHOTS: [Option<&str>; 4] = [None, Some("0.1.0"), Some("0.2.0"), Some("0.4.0")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CrashFault {
    KillDaemon,
    KillVm,
    /// Of two instances, the one that was started first, or last.
    KillElder,
    KillYounger,
    KillBoth,
    /// Kills daemon and VM, loses what was not on disk, and boots the host again.
    PowerCut,
    /// ENOSPC for operations that need space.
    DiskFull,
    /// EACCES for this operation only.
    NoPermission,
    /// EROFS for every operation.
    ReadOnly,
    /// The file system is really full.
    FullFileSystem,
    /// The release root is really mounted read-only.
    ReadOnlyRoot,
    /// The VM has answered, but the answer is lost with the connection.
    LostReply,
    /// SIGSTOP to the VM until the rollout has ended, or something kills the VM.
    Hang,
}

impl CrashFault {
    pub const ALL: [Self; 13] = [
        Self::KillDaemon,
        Self::KillVm,
        Self::KillElder,
        Self::KillYounger,
        Self::KillBoth,
        Self::PowerCut,
        Self::DiskFull,
        Self::NoPermission,
        Self::ReadOnly,
        Self::FullFileSystem,
        Self::ReadOnlyRoot,
        Self::LostReply,
        Self::Hang,
    ];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::KillDaemon => "kill-daemon",
            Self::KillVm => "kill-vm",
            Self::KillElder => "kill-elder",
            Self::KillYounger => "kill-younger",
            Self::KillBoth => "kill-both",
            Self::PowerCut => "power-cut",
            Self::DiskFull => "disk-full",
            Self::NoPermission => "no-permission",
            Self::ReadOnly => "read-only",
            Self::FullFileSystem => "full-file-system",
            Self::ReadOnlyRoot => "read-only-root",
            Self::LostReply => "lost-reply",
            Self::Hang => "hang",
        }
    }

    pub(super) const fn needs_mount(self) -> bool {
        matches!(self, Self::PowerCut | Self::FullFileSystem | Self::ReadOnlyRoot)
    }

    /// Whether there is nothing to break without a VM, or nothing that another fault does not break as well.
    pub(super) const fn needs_vm(self) -> bool {
        matches!(self, Self::KillVm | Self::KillBoth | Self::Hang)
    }

    pub(super) const fn needs_two_instances(self) -> bool {
        matches!(self, Self::KillElder | Self::KillYounger)
    }

    /// Whether the fault can happen at this point. The first word of a point names the operation.
    pub(super) fn fits(self, point: &str) -> bool {
        let operation = point.split(' ').next().unwrap_or_default();
        let on_disk =
            !["begin", "end", "ask", "answered", "lose", "spawn", "spawned", "terminate", "stopped", "proxy"]
                .contains(&operation);
        match self {
            Self::KillDaemon | Self::KillVm | Self::KillBoth | Self::PowerCut => operation != "lose",
            // No file operation is involved when one instance notices the other's exit.
            Self::KillElder | Self::KillYounger => operation != "lose" && !on_disk,
            Self::DiskFull | Self::NoPermission | Self::ReadOnly => on_disk,
            // `DiskFull` is tried everywhere. These points show that it behaves like a full disk.
            Self::FullFileSystem => ["create", "move", "remove"].contains(&operation),
            // The store is not below the release root.
            Self::ReadOnlyRoot => Self::FullFileSystem.fits(point) && !point.contains(" store/"),
            Self::LostReply => operation == "lose",
            // Takes as long as the timeouts, so only where something waits for the VM: for its answer, its connection
            // or its exit.
            Self::Hang => ["ask", "spawned", "terminate"].contains(&operation),
        }
    }
}

impl fmt::Display for CrashFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
