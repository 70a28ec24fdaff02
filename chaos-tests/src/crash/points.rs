//! Controls the daemon's fail points, through files that `node/sys/src/fail_point.rs` describes.

use super::cell::CrashFault;
use anyhow::Context as _;
use serde::Serialize;
use std::fs;
use std::path::{Path, PathBuf};

const ENOSPC: i32 = 28;
const EACCES: i32 = 13;
const EROFS: i32 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum PointAction {
    /// Stop there.
    Hold,
    /// Let system calls fail.
    Fail { errno: i32, whom: FailingOperations },
    /// Lose an answer.
    Lose,
}

/// Operations that fail from the point on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FailingOperations {
    Same,
    Growing,
    All,
}

#[derive(Serialize)]
struct PointOrder<'a> {
    point: Option<&'a str>,
    since: Option<&'a str>,
    passage: usize,
    action: PointAction,
}

/// The directory from which the daemon reads its orders.
#[derive(Debug)]
pub struct FailPoints(PathBuf);

impl FailPoints {
    pub fn new(directory: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(directory)?;
        Ok(Self(directory.to_owned()))
    }

    /// Environment variable for the daemon.
    #[must_use]
    pub fn variable(&self) -> (String, String) {
        ("RELUPD_FAIL_POINTS".to_owned(), self.0.to_string_lossy().into_owned())
    }

    /// Records all points passed from now on.
    pub(super) fn record(&self) -> anyhow::Result<()> {
        self.order(&PointOrder { point: None, since: None, passage: 0, action: PointAction::Hold })
    }

    /// Passages count from now, or from the first passage of `since`.
    pub(super) fn arm(
        &self,
        point: &str,
        since: Option<&str>,
        passage: usize,
        action: PointAction,
    ) -> anyhow::Result<()> {
        self.order(&PointOrder { point: Some(point), since, passage, action })
    }

    /// Injects the fault at the first passage from now on.
    pub fn break_at(&self, point: &str, fault: CrashFault) -> anyhow::Result<()> {
        self.arm(point, None, 1, fault.action())
    }

    fn order(&self, order: &PointOrder<'_>) -> anyhow::Result<()> {
        self.disarm()?;
        for file in ["trace", "hit"] {
            remove(&self.0.join(file))?;
        }
        let new = self.0.join("order.new");
        fs::write(&new, serde_json::to_vec(order)?)?;
        Ok(fs::rename(new, self.0.join("order"))?)
    }

    pub fn disarm(&self) -> anyhow::Result<()> {
        remove(&self.0.join("order"))
    }

    #[must_use]
    pub fn is_hit(&self) -> bool {
        self.0.join("hit").exists()
    }

    /// All passages, in order.
    pub(super) fn trace(&self) -> anyhow::Result<Vec<String>> {
        let text = fs::read_to_string(self.0.join("trace")).context("no points were recorded")?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    /// Makes the daemon believe that its host has booted again.
    pub(super) fn reboot(&self, boot: u64) -> anyhow::Result<()> {
        Ok(fs::write(self.0.join("boot"), format!("boot-{boot}"))?)
    }
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        Ok(()) | Err(_) => Ok(()),
    }
}

impl CrashFault {
    /// What the daemon's fail point does.
    pub(super) const fn action(self) -> PointAction {
        match self {
            Self::KillDaemon
            | Self::KillVm
            | Self::KillElder
            | Self::KillYounger
            | Self::KillBoth
            | Self::PowerCut
            | Self::FullFileSystem
            | Self::ReadOnlyRoot
            | Self::Hang => PointAction::Hold,
            Self::DiskFull => PointAction::Fail { errno: ENOSPC, whom: FailingOperations::Growing },
            Self::NoPermission => PointAction::Fail { errno: EACCES, whom: FailingOperations::Same },
            Self::ReadOnly => PointAction::Fail { errno: EROFS, whom: FailingOperations::All },
            Self::LostReply => PointAction::Lose,
        }
    }
}
