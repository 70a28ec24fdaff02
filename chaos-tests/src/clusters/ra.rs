//! Rolls out `tally` while one of its three instances is hung or drained. Ra must keep its quorum.

use super::app::{ClusteredApp, Node, PATIENCE, Setting};
use super::method::Method;
use super::traffic;
use crate::wait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(100);

const MAJORITY: usize = 2;

const REFUSAL: [&str; 2] = ["min_healthy", "--allow-downtime"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The last instance hangs while the canary of a restart bakes.
    HangsDuringRestart,
    /// The same, during a hot deploy, which then rolls back.
    HangsDuringDeploy,
    /// A drain of another node is refused, and a restart begins with the hung instance.
    HungBeforeRestart,
    /// A restart and a deploy by restart are refused, and a hot deploy completes.
    Drained,
}

pub const STEPS: [Step; 4] =
    [Step::HangsDuringRestart, Step::Drained, Step::HangsDuringDeploy, Step::HungBeforeRestart];

/// Returns the steps that cost Ra its quorum. The first installation only passes if its instances start together.
pub async fn play(setting: &Setting, steps: &[Step]) -> anyhow::Result<Vec<Step>> {
    let mut app = ClusteredApp::install(setting, "ra", "tally").await?;
    let _requests = traffic::requests(&app.nodes, &["/add"]);
    let mut lost = Vec::new();
    for step in steps {
        let watcher = tokio::spawn(until_quorum_is_lost(app.nodes.clone()));
        take(&mut app, *step).await?;
        app.wait_until_healthy().await?;
        let is_lost = watcher.is_finished();
        watcher.abort();
        setting.show.say(&format!("Ra, {step:?}: the quorum was {}", if is_lost { "LOST" } else { "kept" }));
        lost.extend(is_lost.then_some(*step));
    }
    Ok(lost)
}

/// A hung VM does not answer in time, and neither does one that has not started its member yet.
async fn until_quorum_is_lost(nodes: Vec<Node>) {
    let mut answers = FuturesUnordered::from_iter(nodes.iter().enumerate().map(ask));
    let mut is_member = vec![true; nodes.len()];
    while let Some((index, answer)) = answers.next().await {
        is_member[index] = answer;
        if is_member.iter().filter(|is| **is).count() < MAJORITY {
            return;
        }
        answers.push(ask((index, &nodes[index])));
    }
}

async fn ask((index, node): (usize, &Node)) -> (usize, bool) {
    sleep(POLL).await;
    (index, node.succeeds("/member").await)
}

async fn take(app: &mut ClusteredApp, step: Step) -> anyhow::Result<()> {
    app.next_edition()?;
    let previous = app.last_rollout().await?.summary.id;
    let last = app.nodes[2].vm().await?;
    let hang_during_bake = async {
        app.wait_until_canary_bakes(&previous).await?;
        last.signal(Signal::STOP, false);
        Ok(())
    };
    match step {
        Step::HangsDuringRestart => {
            let (restart, ()) = tokio::try_join!(app.run("restart --watch"), hang_during_bake)?;
            restart.expect(3, &["had not been upgraded began to fail: n3"])
        }
        Step::HangsDuringDeploy => {
            let (deploy, ()) = tokio::try_join!(app.deploy(Method::Hot), hang_during_bake)?;
            deploy.expect(3, &["had not been upgraded began to fail: n3"])
        }
        Step::HungBeforeRestart => {
            last.signal(Signal::STOP, false);
            wait::until("n3 is not healthy", PATIENCE, async || {
                let status = app.ctl.status().await?;
                Ok((status.instance("n3", app.name)?.health != "healthy").then_some(()))
            })
            .await?;
            app.run("node drain n2").await?.expect(1, &REFUSAL)?;
            app.run("restart --watch").await?.expect(0, &[])
        }
        Step::Drained => roll_while_drained(app).await,
    }
}

async fn roll_while_drained(app: &ClusteredApp) -> anyhow::Result<()> {
    app.run("node drain n3").await?.expect(0, &[])?;
    app.run("restart --watch").await?.expect(1, &REFUSAL)?;
    app.deploy(Method::Restart).await?.expect(1, &REFUSAL)?;
    app.deploy(Method::Hot).await?.expect(0, &[])?;
    app.run("node undrain n3 --wait").await?.expect(0, &[])
}
