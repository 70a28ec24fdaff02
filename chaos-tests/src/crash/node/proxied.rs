//! Puts the node's app behind the proxy, and plays the cells that break a change of its domains.

use super::play::REACH;
use super::{FaultResult, PEACE, SETTLE, TestNode};
use crate::cluster::{APP, ProxyConfig, SpecConfig};
use crate::crash::cell::{CellSettings, CellTransition, CellVerdict, CrashCell, OVERLAP};
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::time::Duration;

const DOMAIN: &str = "shop.example.com";

/// The witnesses connect by address, so the app responds to them only once these lines are gone.
const ONLY_DOMAIN: &str = "domains = [\"shop.example.com\"]";

impl TestNode {
    pub(super) fn proxy_config(&self, transition: &CellTransition, lines: &'static str) -> ProxyConfig {
        ProxyConfig { ports: self.slots, overlaps: transition.method == OVERLAP, lines }
    }

    /// Returns once the proxy has started, so that none of its first writes count as a passage.
    pub(super) async fn move_behind_proxy(&mut self, proxy: ProxyConfig) -> anyhow::Result<()> {
        self.apply_proxy(proxy).await?;
        let moved = self.ctl().carry_out(&self.ctl().plan_settings(APP).await?).await?.summary;
        ensure!(moved.phase == "completed", "the move behind the proxy is {}: {}", moved.phase, moved.reason);
        self.is_proxied = true;
        let last_written = self.cluster.members()[0].state_dir().join("proxy/last-good.cfg");
        wait::until("the proxy serves the app", PEACE, async || {
            let response = self.cluster.proxy(0).get(DOMAIN, "/info", "").await?;
            Ok((response.status == 200 && last_written.exists()).then_some(()))
        })
        .await
    }

    async fn apply_proxy(&self, proxy: ProxyConfig) -> anyhow::Result<()> {
        self.apply(&SpecConfig { proxy: Some(proxy), ..self.spec(CellSettings::Old, PEACE) }).await
    }

    /// Returns the points passed by a change of domains.
    pub(super) async fn record_reload(&mut self, transition: &CellTransition) -> anyhow::Result<Vec<String>> {
        self.move_behind_proxy(self.proxy_config(transition, ONLY_DOMAIN)).await?;
        self.points.record()?;
        self.apply_proxy(self.proxy_config(transition, "")).await?;
        self.wait_for_reload(transition).await?;
        let trace = self.points.trace()?;
        self.points.disarm()?;
        Ok(trace)
    }

    /// The cluster has stored the change before any of these points, so the proxy must follow it after every fault.
    pub(super) async fn play_reload(&mut self, cell: &CrashCell) -> anyhow::Result<(CellVerdict, Duration)> {
        let transition = &cell.transition;
        self.move_behind_proxy(self.proxy_config(transition, ONLY_DOMAIN)).await?;
        self.points.arm(&cell.point, None, cell.passage, cell.fault.action())?;
        self.apply_proxy(self.proxy_config(transition, "")).await?;
        wait::closely("the point is reached", REACH, async || Ok(self.points.is_hit().then_some(()))).await?;
        if let FaultResult::NothingToBreak(why) = self.break_it(cell.fault, None).await? {
            return Ok((CellVerdict::NotReached { why: why.to_owned() }, Duration::ZERO));
        }
        let over = monotonic();
        self.wait_for_reload(transition).await?;
        let recovery = monotonic().since(over);
        let verdict = CellVerdict::Ok { on: transition.ends_on(), phase: "applied".to_owned() };
        Ok((self.confirm(transition, verdict).await?, recovery))
    }

    async fn wait_for_reload(&mut self, transition: &CellTransition) -> anyhow::Result<()> {
        wait::until("the proxy follows the new spec, and everything matches", SETTLE, async || {
            // A daemon that cannot write may have exited.
            self.cluster.ensure_daemon(0)?;
            let wrong = self.mismatches(transition.ends_on(), None).await;
            ensure!(wrong.is_empty(), "{}", wrong.join("; "));
            Ok(Some(()))
        })
        .await
    }
}
