//! The acts of a leg, and its end: faults are healed, rollouts end, and every host runs the version that
//! follows from them.

use super::schedule::{Act, KnownHosts, Leg, OperatorOrder};
use super::{MadePlan, VERSIONS, Walk};
use crate::cluster::APP;
use crate::ctl::{Ctl, PlanJson, RolloutJson, SummaryJson};
use crate::hosts::rig::{checks, install};
use crate::hosts::scenes::parts::settings;
use crate::load::ExpectedOutage;
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;

impl Walk<'_> {
    pub(super) async fn act(&mut self, act: Act, to: &str) -> anyhow::Result<()> {
        match act {
            Act::Strike(fault, _) if fault.missing().is_some() => Ok(()),
            Act::Strike(fault, target) => {
                let hosts: Vec<String> = self.hosts.all().iter().map(|host| host.name().to_owned()).collect();
                let order = self.plans.last().map(|made| made.plan.order()).unwrap_or_default();
                let order: Vec<String> = order.into_iter().map(str::to_owned).collect();
                let leader = self.leader().await.unwrap_or_default();
                let struck: Vec<usize> = self.faults.iter().map(|(index, _)| *index).collect();
                let seen = KnownHosts { hosts: &hosts, order: &order, leader: &leader, struck: &struck };
                let Some(index) = target.choose(&seen) else { return Ok(()) };
                self.faults.push((index, fault));
                if fault.ends_the_app() {
                    let node = hosts[index].clone();
                    self.outages.push(ExpectedOutage { node, struck: monotonic(), healed: None });
                }
                fault.inject(self.hosts, index, to).await
            }
            Act::Heal => self.heal_oldest().await,
            Act::Wait(time) => {
                tokio::time::sleep(time).await;
                Ok(())
            }
            Act::Order(order, at) => match self.hosts.ctl(at) {
                Ok(ctl) => self.order(order, &ctl, to).await,
                // A host that is off takes no orders.
                Err(_) => Ok(()),
            },
        }
    }

    pub(super) async fn heal_oldest(&mut self) -> anyhow::Result<()> {
        if self.faults.is_empty() {
            return Ok(());
        }
        let (index, fault) = self.faults.remove(0);
        fault.heal(self.hosts, index).await?;
        let name = self.hosts.all()[index].name();
        for outage in self.outages.iter_mut().filter(|outage| outage.node == name) {
            outage.healed = outage.healed.or_else(|| Some(monotonic()));
        }
        Ok(())
    }

    /// Queries a host without a fault.
    async fn leader(&self) -> Option<String> {
        let status = self.ctl_without_fault()?.status().await.ok()?;
        status.leader().ok().map(str::to_owned)
    }

    pub(super) fn ctl_without_fault(&self) -> Option<Ctl> {
        let suffers = |index| self.faults.iter().any(|(struck, _)| *struck == index);
        let index = (0..self.hosts.all().len()).find(|index| !suffers(*index))?;
        self.hosts.ctl(index).ok()
    }

    async fn order(&mut self, order: OperatorOrder, ctl: &Ctl, to: &str) -> anyhow::Result<()> {
        match order {
            OperatorOrder::Plan => {
                if let Some(plan) = checks::try_json::<PlanJson>(ctl, &["plan", APP, to]).await? {
                    self.plans.push(MadePlan { plan, after: self.rollouts.len() });
                }
            }
            OperatorOrder::Start => {
                let Some(made) = self.plans.last() else { return Ok(()) };
                let id = made.plan.id.clone();
                let started =
                    checks::try_json::<RolloutJson>(ctl, &["rollout", "start", &id, "--retry"]).await?;
                self.newest = started.map(|rollout| rollout.summary.id).or(self.newest.take());
            }
            OperatorOrder::StartStale => {
                let old = self.plans.first().filter(|made| made.after < self.rollouts.len());
                let Some(id) = old.map(|made| made.plan.id.clone()) else { return Ok(()) };
                let started =
                    checks::try_json::<RolloutJson>(ctl, &["rollout", "start", &id, "--retry"]).await?;
                ensure!(started.is_none(), "the stale plan {id} was started again");
            }
            OperatorOrder::Pause => self.order_newest(ctl, &["pause"]).await.map(drop)?,
            OperatorOrder::Resume => self.order_newest(ctl, &["resume"]).await.map(drop)?,
            OperatorOrder::Promote => self.order_newest(ctl, &["promote"]).await.map(drop)?,
            OperatorOrder::Hold => {
                // An order may take effect without an acknowledgement.
                self.may_be_held = true;
                let aborted = self.order_newest(ctl, &["abort", "--hold"]).await?;
                self.aborted.extend(aborted);
            }
            OperatorOrder::Revert => {
                let aborted = self.order_newest(ctl, &["abort", "--revert"]).await?;
                self.aborted.extend(aborted);
            }
            OperatorOrder::Lift => {
                let Some(all) =
                    checks::try_json::<Vec<serde_json::Value>>(ctl, &["quarantine", "list"]).await?
                else {
                    return Ok(());
                };
                for quarantine in all {
                    let digest = quarantine["digest"].as_str().context("the quarantine has no digest")?;
                    checks::try_json::<serde_json::Value>(ctl, &["quarantine", "lift", digest]).await?;
                }
            }
        }
        Ok(())
    }
}

impl Walk<'_> {
    /// Gives an order for the newest known rollout. Returns its id if that was acknowledged. The id is always
    /// named, so that the history knows what an order without an answer was about.
    async fn order_newest(&self, ctl: &Ctl, what: &[&str]) -> anyhow::Result<Option<String>> {
        let Some(id) = &self.newest else { return Ok(None) };
        let done = checks::try_json::<RolloutJson>(ctl, &[&["rollout"], what, &[id]].concat()).await?;
        Ok(done.map(|rollout| rollout.summary.id))
    }
}

impl Walk<'_> {
    /// Waits for the leg's rollouts, and checks that each ended as it may, and that every host runs the
    /// version that follows from that. Returns how they ended.
    pub(super) async fn end(&mut self, leg: &Leg, to: &str) -> anyhow::Result<String> {
        self.hosts.wait_until_settled().await?;
        let ctl = self.hosts.ctl(0)?;
        self.let_rollouts_end(leg.promote_by_hand).await?;
        if let Some(index) = leg.unhealthy {
            self.hosts.all()[index].run(&["rm", "-f", &install::unhealthy_file()]).await?;
        }
        let mut listed = self.listed().await?;
        let known =
            std::mem::replace(&mut self.rollouts, listed.iter().map(|rollout| rollout.id.clone()).collect());
        listed.retain(|rollout| !known.contains(&rollout.id));
        listed.reverse();
        self.started += listed.len() as u64;
        let mut now = self.current;
        let mut is_held = false;
        for summary in &listed {
            self.ended_as_designed(summary, leg, to)?;
            is_held |= summary.phase == "held";
            if summary.phase == "completed" {
                now = VERSIONS
                    .into_iter()
                    .find(|version| *version == summary.version)
                    .with_context(|| format!("{} went to {}", summary.id, summary.version))?;
            }
            if summary.phase == "held" {
                self.repair(&ctl.rollout(&summary.id).await?).await?;
            }
        }
        let ended: Vec<String> =
            listed.iter().map(|rollout| format!("{} {}", rollout.id, rollout.phase)).collect();
        let ended = if ended.is_empty() { "no rollout".to_owned() } else { ended.join(", ") };
        // If one was held, the cluster may have decided or not.
        let wanted: &[&'static str] = if is_held { &VERSIONS } else { &[now] };
        self.current = checks::wait_until_serving_one_of(self.hosts, wanted)
            .await
            .with_context(|| format!("the rollouts: {ended}"))?;
        checks::lift_quarantines(self.hosts).await?;
        settings::wait_until_current(self.hosts).await?;
        Ok(ended)
    }

    /// Resumes and promotes rollouts that wait for an operator.
    async fn let_rollouts_end(&self, promote: bool) -> anyhow::Result<()> {
        let ctl = self.hosts.ctl(0)?;
        for rollout in self.listed().await?.iter().filter(|rollout| !rollout.is_over()) {
            // It may end meanwhile.
            if !rollout.paused_by.is_empty() {
                ctl.try_run(&["rollout", "resume", &rollout.id]).await?;
            }
            if promote {
                ctl.try_run(&["rollout", "promote", &rollout.id]).await?;
            }
            ctl.watch_to_end(&rollout.id).await?;
        }
        Ok(())
    }

    /// Repairs whatever a failed leg has left.
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        while !self.faults.is_empty() {
            if let Err(error) = self.heal_oldest().await {
                eprintln!("{error:#}");
            }
        }
        checks::heal_hosts(self.hosts).await?;
        self.let_rollouts_end(true).await?;
        let rollouts = self.listed().await?;
        if let Some(last) = rollouts.first() {
            let last = self.hosts.ctl(0)?.rollout(&last.id).await?;
            self.repair(&last).await?;
        }
        self.rollouts = rollouts.into_iter().map(|rollout| rollout.id).collect();
        self.current = checks::wait_until_serving_one_of(self.hosts, &VERSIONS).await?;
        Ok(())
    }

    /// All rollouts of the app, newest first.
    pub(super) async fn listed(&self) -> anyhow::Result<Vec<SummaryJson>> {
        self.hosts.ctl(0)?.json(&["rollout", "list", APP]).await
    }

    fn ended_as_designed(&self, rollout: &SummaryJson, leg: &Leg, to: &str) -> anyhow::Result<()> {
        let SummaryJson { id, phase, reason, .. } = rollout;
        let is_aborted = self.aborted.contains(id);
        let may_complete = !is_aborted && (leg.unhealthy.is_none() || to != VERSIONS[2]);
        let may_be = match phase.as_str() {
            "completed" => may_complete,
            "refused" | "reverted" => true,
            "held" => self.may_be_held,
            _ => false,
        };
        ensure!(may_be, "{id} ended {phase} ({reason}); acknowledged as aborted: {is_aborted}");
        Ok(())
    }

    /// Repairs the nodes that a rollout has touched, as an operator would. A repair may restart the app, and
    /// `max_in_flight` does not apply to it.
    async fn repair(&mut self, rollout: &RolloutJson) -> anyhow::Result<()> {
        let ctl = self.hosts.ctl(0)?;
        for node in rollout.nodes.iter().filter(|node| node.touched) {
            self.outages.push(ExpectedOutage {
                node: node.node_name.clone(),
                struck: monotonic(),
                healed: None,
            });
            ctl.run(&["node", "repair", &node.node_name, "--app", APP]).await?;
        }
        Ok(())
    }
}
