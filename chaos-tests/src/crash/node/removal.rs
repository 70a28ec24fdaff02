//! Breaks a node while it deletes a removed release that contains an unknown file.

use super::{FaultResult, SETTLE, TestNode};
use crate::cluster::APP;
use crate::crash::cell::{CellVerdict, CrashCell};
use crate::ctl::CommandOutput;
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::fs::{self, File};
use std::time::Duration;
use tokio::task::JoinHandle;

impl TestNode {
    fn start_removal(&self, version: &str) -> anyhow::Result<JoinHandle<anyhow::Result<CommandOutput>>> {
        let root = self.roots().join(APP);
        let tree = Some(root.join("versions").join(version)).filter(|whole| whole.exists()).unwrap_or(root);
        rustix::fs::syncfs(File::create(tree.join(format!("lib/{APP}-{version}/upload")))?)?;
        // The daemon may be held at its fail point before it has answered.
        let (ctl, version) = (self.ctl(), version.to_owned());
        Ok(tokio::spawn(async move { ctl.try_run(&["release", "rm", &version]).await }))
    }

    /// A command that was not acknowledged may or may not have been applied.
    async fn repeat_removal(&mut self, version: &str) -> anyhow::Result<()> {
        wait::until("the repeated removal", SETTLE, async || {
            self.cluster.ensure_daemon(0)?;
            let ended = self.ctl().try_run(&["release", "rm", version, "--output", "json"]).await?;
            ensure!(ended.code == 0 || ended.stderr.contains("not-found"), "{}", ended.stderr);
            Ok(Some(()))
        })
        .await
    }

    /// The daemon names the file at the end of its work.
    async fn wait_until_removed(&mut self, version: &str) -> anyhow::Result<()> {
        let root = self.roots().join(APP);
        wait::until("the release is gone, and the file is not", SETTLE, async || {
            self.cluster.ensure_daemon(0)?;
            let status = self.ctl().run(&["status"]).await?.stdout;
            ensure!(status.contains("/upload") && !status.contains("cannot delete"), "{status}");
            ensure!(status.matches(".left/").count() == 1, "more than the file is left: {status}");
            ensure!(
                !fs::read_to_string(root.join("releases/RELEASES"))?.contains(&format!("\"{version}\"")),
                "it is registered"
            );
            Ok(["versions", "releases"]
                .iter()
                .all(|place| !root.join(place).join(version).exists())
                .then_some(()))
        })
        .await
    }

    pub(super) async fn record_removal(&mut self, version: &str) -> anyhow::Result<Vec<String>> {
        self.points.record()?;
        self.start_removal(version)?;
        self.wait_until_removed(version).await?;
        let trace = self.points.trace()?;
        self.points.disarm()?;
        Ok(trace)
    }

    /// Afterwards the release is pushed again and rolled out: nothing that was left of it may be in the way.
    pub(super) async fn play_removal(&mut self, cell: &CrashCell) -> anyhow::Result<(CellVerdict, Duration)> {
        let transition = &cell.transition;
        let not_reached = |why: &str| Ok((CellVerdict::NotReached { why: why.to_owned() }, Duration::ZERO));
        self.points.arm(&cell.point, None, cell.passage, cell.fault.action())?;
        let removal = self.start_removal(transition.to)?;
        if wait::closely("the point", SETTLE, async || Ok(self.points.is_hit().then_some(()))).await.is_err()
        {
            return not_reached("the removal ended first");
        }
        if let FaultResult::NothingToBreak(why) = self.break_it(cell.fault, None).await? {
            return not_reached(why);
        }
        let over = monotonic();
        // The daemon also passes points while it watches the app, so the fault can come before the command.
        if removal.await??.code != 0 {
            self.repeat_removal(transition.to).await?;
        }
        if let Err(error) = self.wait_until_removed(transition.to).await {
            return Ok((CellVerdict::Wrong { why: format!("{error:#}") }, Duration::ZERO));
        }
        let recovery = monotonic().since(over);
        let is_healthy =
            async || Ok(self.mismatches(transition.revision_before(), None).await.is_empty().then_some(()));
        wait::until("the app is as before", SETTLE, is_healthy).await?;
        self.push(transition.to).await?;
        Ok((self.roll_undisturbed(transition).await?, recovery))
    }
}
