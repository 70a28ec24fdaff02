//! Measures loads at a safe point: whether any request runs two versions, how many loads stay hot, and how long they hold
//! requests.

use super::change::Change;
use super::probes::{Probes, Reference};
use super::requests::Requests;
use super::stage::{BASE, Stage, completed};
use crate::cluster::APP;
use crate::report::Figure;
use anyhow::Context as _;
use std::time::Duration;

const MIXED: &str = "mixed_version_requests";
const HOT: &str = "safe_point_hot_percent";
const HOLD: &str = "hot_hold_ms";
pub const FIGURES: [&str; 3] = [MIXED, HOT, HOLD];

/// For each of the two changes. Loads alternate between the upgrade and the downgrade.
const LOADS: usize = 50;
const LOADS_WITHOUT_SAFE_POINT: usize = 10;

/// This turns the safe point off for both changes.
const ACCEPTED: &str = r#"safe_modules = ["Shop.Bank", "Shop.Payout", "Shop.Room", "Shop.Speaker"]"#;

const CROWD: &str = "for _ <- 1..10_000, do: Agent.start(fn -> :idle end); :ok";

#[derive(Debug)]
pub struct Load {
    pub is_hot: bool,
    /// The requests, jobs and messages with a result that neither release gives.
    pub mixed: u64,
    pub failed: Vec<String>,
    /// The longest wait of a request during the whole rollout.
    held: Duration,
}

/// The loads of one change.
#[derive(Debug)]
pub struct Series {
    pub at_safe_points: Vec<Load>,
    pub without: Vec<Load>,
}

impl Stage {
    /// Loads a change of the `traffic` project back and forth, first at safe points and then without. Both counts are even.
    pub async fn series(&mut self, name: &str, [with, without]: [usize; 2]) -> anyhow::Result<Series> {
        let change = Change::all(&[name.to_owned()])?.remove(0);
        self.prepare(&change).await?;
        let version = self.push(&change, &change.steps[0], BASE).await?;
        let new = self.project.reference().await?;
        self.ctl.run(&["app", "rpc", APP, CROWD]).await?;
        let at_safe_points = self.alternate(&version, &new, with).await?;
        self.apply_spec("", ACCEPTED).await?;
        Ok(Series { at_safe_points, without: self.alternate(&version, &new, without).await? })
    }

    async fn alternate(&mut self, version: &str, new: &Reference, count: usize) -> anyhow::Result<Vec<Load>> {
        let mut loads = Vec::new();
        for target in [version, BASE].into_iter().cycle().take(count) {
            let vm = self.vm().await?;
            let garbled_before = self.garbled().await?;
            let (rollout, mut requests) = Requests::during(self.app, self.ctl.roll(APP, target)).await;
            completed(&rollout?)?;
            let is_hot = self.vm().await? == vm;
            let garbled = self.garbled().await?.saturating_sub(garbled_before);
            let mixed = garbled + requests.take_mixed([&self.base, new]).values().sum::<u64>();
            loads.push(Load { is_hot, mixed, failed: requests.failed, held: requests.longest });
            if !is_hot {
                self.load().await?;
                self.ctl.run(&["app", "rpc", APP, CROWD]).await?;
            }
        }
        Ok(loads)
    }

    async fn garbled(&self) -> anyhow::Result<u64> {
        Ok(Probes::of(self.app).await?.get("garbled").context("the app has no chat")?.parse()?)
    }
}

pub async fn measure(stage: &mut Stage) -> anyhow::Result<Vec<Figure>> {
    let chat = stage.series("busy-chat", [LOADS, LOADS_WITHOUT_SAFE_POINT]).await?;
    stage.move_behind_proxy().await?;
    let site = stage.series("swapped-in-flight", [LOADS, LOADS_WITHOUT_SAFE_POINT]).await?;
    let loads = Vec::from_iter(chat.at_safe_points.iter().chain(&site.at_safe_points));
    let hot = Vec::from_iter(loads.iter().filter(|load| load.is_hot));
    let controls = Vec::from_iter(chat.without.iter().chain(&site.without));
    let mixing = controls.iter().filter(|load| load.mixed > 0).count();
    // Of fewer than a hundred values, the 99th percentile is the largest.
    let held = site.at_safe_points.iter().filter(|load| load.is_hot).map(|load| load.held).max();
    Ok(vec![
        Figure::at_least("safe_point_loads", loads.len() as u64, 100),
        Figure::exactly(
            "loads_that_mix_without_safe_point_percent",
            (100 * mixing / controls.len()) as u64,
            100,
        ),
        Figure::exactly(MIXED, loads.iter().map(|load| load.mixed).sum(), 0),
        Figure::exactly(
            "requests_failed_at_safe_points",
            hot.iter().map(|load| load.failed.len() as u64).sum(),
            0,
        ),
        Figure::at_least(HOT, (100 * hot.len() / loads.len()) as u64, 95),
        Figure::cost(HOLD, held.context("no load was hot")?.as_secs_f64() * 1000.0, "ms").with_target(400.0),
    ])
}
