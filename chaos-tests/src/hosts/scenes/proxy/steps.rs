//! What operators do during the load. The app's own log of its VMs shows whether each step used the intended method.

use super::app::{self, BASE, HOT, PATIENCE, RESTARTED, UNHEALTHY, UNHEALTHY_HOST, VMS_LOG};
use super::client::get;
use crate::cluster::APP;
use crate::ctl::RolloutJson;
use crate::hosts::rig::{ContainerHosts, checks};
use crate::wait;
use anyhow::ensure;

const QUICK_HOLDS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Hot,
    Overlap,
    Hold,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Every version has its own stylesheet.
    Upgrade(Method),
    /// `relupctl rollback`.
    Rollback(Method),
    /// `relupctl app restart`.
    Restart(Method),
    /// `relupctl app restart` of the third host, several times without a pause.
    QuickHolds,
    /// A release that fails only on the second host, and is rolled back automatically.
    Unhealthy(Method),
    ChangeDomains,
    KillDaemons,
}

/// After a change of domains, the old worker keeps its websockets and must follow the next restart too.
pub(super) const ROUND: [Step; 13] = [
    Step::Upgrade(Method::Hot),
    Step::Rollback(Method::Hot),
    Step::ChangeDomains,
    Step::Upgrade(Method::Overlap),
    Step::Rollback(Method::Overlap),
    Step::ChangeDomains,
    Step::Upgrade(Method::Hold),
    Step::Rollback(Method::Hold),
    Step::KillDaemons,
    Step::QuickHolds,
    Step::Restart(Method::Overlap),
    Step::Unhealthy(Method::Overlap),
    Step::Unhealthy(Method::Hold),
];

impl Step {
    const fn method(self) -> Option<Method> {
        match self {
            Self::Upgrade(method)
            | Self::Rollback(method)
            | Self::Restart(method)
            | Self::Unhealthy(method) => Some(method),
            Self::QuickHolds => Some(Method::Hold),
            Self::ChangeDomains | Self::KillDaemons => None,
        }
    }

    /// The version that every host serves afterwards.
    const fn version(self) -> &'static str {
        match self {
            Self::Upgrade(Method::Hot) => HOT,
            Self::Upgrade(_) => RESTARTED,
            _ => BASE,
        }
    }

    /// The number of VMs that it starts on each host. `order` has the hosts' indexes in the order of the plan.
    fn starts(self, order: &[usize]) -> [usize; 3] {
        match (self, self.method()) {
            (_, None | Some(Method::Hot)) => [0, 0, 0],
            (Self::QuickHolds, _) => [0, 0, QUICK_HOLDS],
            (Self::Unhealthy(method), _) => {
                let mut starts = [0; 3];
                for host in order.iter().take_while(|host| **host != UNHEALTHY_HOST) {
                    starts[*host] = 2;
                }
                starts[UNHEALTHY_HOST] = if method == Method::Overlap { 1 } else { 2 };
                starts
            }
            _ => [1, 1, 1],
        }
    }
}

pub(super) struct Steps<'h> {
    hosts: &'h ContainerHosts,
    domain_changes: usize,
    /// The hosts' indexes in the last plan for the unhealthy release. Their recent requests decide the order.
    order: Vec<usize>,
}

impl<'h> Steps<'h> {
    pub(super) const fn new(hosts: &'h ContainerHosts) -> Self {
        Self { hosts, domain_changes: 0, order: Vec::new() }
    }

    pub(super) async fn play(&mut self, step: Step) -> anyhow::Result<()> {
        self.domain_changes += usize::from(step == Step::ChangeDomains);
        let before = self.vm_logs()?;
        let restart = if step.method() == Some(Method::Hold) { "stop" } else { "overlap" };
        self.hosts.apply(&app::spec(restart, &app::alias(self.domain_changes))).await?;
        // Also after a failure, so that the next step finds a cluster that it can use.
        let acted = Box::pin(self.act(step)).await;
        checks::lift_quarantines(self.hosts).await?;
        let versions = app::wait_until_healthy(self.hosts).await;
        let versions = acted.and(versions)?;
        ensure!(versions == [step.version(); 3], "the hosts serve {versions:?}");

        let others = usize::from(step.method() == Some(Method::Overlap));
        for (index, log) in self.vm_logs()?.iter().enumerate() {
            let events = &log[before[index].len()..];
            ensure!(
                running_at_each_start(events) == vec![others; step.starts(&self.order)[index]],
                "the VMs on {} did not start and stop as expected: {events:?}",
                self.hosts.all()[index].name()
            );
        }
        Ok(())
    }

    async fn act(&mut self, step: Step) -> anyhow::Result<()> {
        let ctl = self.hosts.ctl(0)?;
        match step {
            Step::Upgrade(method) => expect(&ctl.roll(APP, step.version()).await?, method, "completed"),
            Step::Rollback(method) => expect(&ctl.roll_by(&["rollback", APP]).await?, method, "completed"),
            Step::Restart(method) => {
                expect(&ctl.roll_by(&["app", "restart", APP]).await?, method, "completed")
            }
            Step::QuickHolds => {
                let restart = ["app", "restart", APP, "--node", self.hosts.all()[2].name()];
                for _ in 0..QUICK_HOLDS {
                    expect(&ctl.roll_by(&restart).await?, Method::Hold, "completed")?;
                }
                Ok(())
            }
            Step::Unhealthy(method) => {
                let rollout = ctl.roll(APP, UNHEALTHY).await?;
                let hosts = self.hosts.all();
                let index_of = |name: &str| hosts.iter().position(|host| host.name() == name);
                self.order = rollout.nodes.iter().filter_map(|node| index_of(&node.node_name)).collect();
                expect(&rollout, method, "reverted")
            }
            Step::ChangeDomains => self.wait_for_new_domain().await,
            Step::KillDaemons => self.kill_daemons().await,
        }
    }

    /// Domains are part of the configuration, so only a proxy that has reloaded serves the new one.
    async fn wait_for_new_domain(&self) -> anyhow::Result<()> {
        let alias = app::alias(self.domain_changes);
        for (name, address) in self.hosts.apps() {
            let is_served = async || get(address, &alias, "/hello").await.map(Some);
            wait::until(&format!("{name} serves {alias}"), PATIENCE, is_served).await?;
        }
        Ok(())
    }

    /// systemd restarts each of them.
    async fn kill_daemons(&self) -> anyhow::Result<()> {
        for host in self.hosts.all() {
            let killed = host.unit("relupd", "MainPID").await?;
            host.run(&["systemctl", "kill", "--signal=KILL", "--kill-whom=main", "relupd"]).await?;
            wait::until(&format!("{} has a new daemon", host.name()), PATIENCE, async || {
                let pid = host.unit("relupd", "MainPID").await?;
                Ok((pid != killed && pid != "0").then_some(()))
            })
            .await?;
            self.hosts.wait_until_settled().await?;
        }
        Ok(())
    }

    fn vm_logs(&self) -> anyhow::Result<Vec<String>> {
        self.hosts.all().iter().map(|host| app::read_log(&app::data(host)?, VMS_LOG)).collect()
    }
}

pub(super) fn expect(
    RolloutJson { summary, nodes, .. }: &RolloutJson,
    method: Method,
    phase: &str,
) -> anyhow::Result<()> {
    ensure!(summary.phase == phase, "rollout {} is {}: {}", summary.id, summary.phase, summary.reason);
    let expected = match method {
        Method::Hot => "hot",
        Method::Overlap => "overlap",
        Method::Hold => "restart",
    };
    for node in nodes.iter().filter(|node| node.touched) {
        ensure!(node.method == expected, "rollout {} used another method: {node:?}", summary.id);
    }
    Ok(())
}

/// For each VM that starts in these lines of the log, the number of others that are running. One runs at first.
fn running_at_each_start(events: &str) -> Vec<usize> {
    let (mut running, mut found) = (1_usize, Vec::new());
    for event in events.lines() {
        if event.starts_with("start ") {
            found.push(running);
            running += 1;
        } else {
            running = running.saturating_sub(1);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{Method, Step, running_at_each_start};

    #[test]
    fn an_unhealthy_release_reaches_no_host_after_the_one_where_it_fails() {
        assert_eq!(Step::Unhealthy(Method::Overlap).starts(&[0, 1, 2]), [2, 1, 0]);
        assert_eq!(Step::Unhealthy(Method::Hold).starts(&[0, 1, 2]), [2, 2, 0]);
        assert_eq!(Step::Unhealthy(Method::Hold).starts(&[0, 2, 1]), [2, 2, 2]);
    }

    #[test]
    fn the_log_tells_an_overlap_from_a_hold() {
        assert_eq!(running_at_each_start("start b\nstop a\nstop b\nstart c\n"), [1, 0]);
    }
}
