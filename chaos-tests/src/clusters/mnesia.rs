//! Restarts and rolls back `notes`, whose rows exist only in the memory of its VMs. None may be lost.

use super::app::{ClusteredApp, PATIENCE, Setting};
use super::method::Method;
use crate::hosts::rig::sandbox::run_tool;
use crate::wait;
use anyhow::ensure;

/// Written to each node before each step.
const NEW_ROWS: u64 = 10;

#[derive(Debug, Default)]
pub struct Played {
    pub written: u64,
    pub lost: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Restart,
    /// A deploy, and then `rollback`.
    Rollback(Method),
    /// The last node cannot boot the release, so the others roll back by restart.
    AutomaticRollback,
    /// A restart while a firewall drops new connections between the VMs.
    Firewall,
}

pub const STEPS: [Step; 5] = [
    Step::Restart,
    Step::Rollback(Method::Hot),
    Step::Rollback(Method::Restart),
    Step::AutomaticRollback,
    Step::Firewall,
];

/// Needs a network namespace of its own.
pub async fn play(setting: &Setting, steps: &[Step]) -> anyhow::Result<Played> {
    let mut app = ClusteredApp::install(setting, "mnesia", "notes").await?;
    let mut played = Played::default();
    for step in steps {
        for node in &app.nodes {
            for _ in 0..NEW_ROWS {
                ensure!(node.succeeds("/put").await, "{} cannot store a row", node.name);
                played.written += 1;
            }
        }
        take(&mut app, *step).await?;
        app.wait_until_healthy().await?;
        played.lost = played.written - fewest_rows(&app).await?;
        setting.show.say(&format!("Mnesia, {step:?}: {} of {} rows are lost", played.lost, played.written));
    }
    Ok(played)
}

async fn fewest_rows(app: &ClusteredApp) -> anyhow::Result<u64> {
    let mut fewest = u64::MAX;
    for node in &app.nodes {
        fewest = fewest.min(node.get("/rows").await?.body.parse()?);
    }
    Ok(fewest)
}

async fn take(app: &mut ClusteredApp, step: Step) -> anyhow::Result<()> {
    match step {
        Step::Restart => app.run("restart --watch").await?.expect(0, &[]),
        Step::Rollback(method) => {
            app.next_edition()?;
            app.deploy(method).await?.expect(0, &[])?;
            app.run("rollback --watch").await?.expect(0, &[])
        }
        Step::AutomaticRollback => {
            app.next_edition()?;
            app.checkout.edit("lib/router.ex", "do: nil", "do: :notes@n3")?;
            app.deploy(Method::Restart).await?.expect(3, &["n3"])?;
            ensure!(
                app.last_rollout().await?.nodes.iter().all(|node| node.touched),
                "n3 was not the last node"
            );
            app.undo_commit().await
        }
        Step::Firewall => restart_behind_firewall(app).await,
    }
}

/// The canary ends up with a database of its own. relupd must say so, and leave the repair to the operator.
async fn restart_behind_firewall(app: &ClusteredApp) -> anyhow::Result<()> {
    let [first, second] = app.distribution;
    let rule = format!("tcp dport {{ {first}, {second} }} tcp flags & (syn | ack) == syn drop");
    run_tool(
        "nft",
        &[format!("table inet notes {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}")],
    )?;
    let restart = app.run("restart --watch").await?;
    run_tool("nft", &["delete table inet notes"])?;
    restart.expect(3, &["n1", "app peers notes"])?;
    wait::until("the split is reported", PATIENCE, async || {
        let status = app.ctl.try_run(&["status"]).await?;
        let events = app.ctl.run(&["events", "--app", app.name]).await?;
        Ok((status.stdout.contains("Mnesia") && events.stdout.contains("Mnesia")).then_some(()))
    })
    .await?;
    app.run("status").await?;
    app.run("restart --node n1 --watch").await?.expect(0, &[])
}
