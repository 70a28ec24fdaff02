//! Rolls out harmless changes to `chat`, also while something else goes wrong. None may halt.

use super::app::{ClusteredApp, Ended, PATIENCE, Setting};
use super::method::Method;
use super::traffic::{self, Background};
use crate::wait;
use anyhow::Context as _;
use std::time::Duration;
use tokio::time::sleep;

const OUTAGE: Duration = Duration::from_secs(15);

/// What else happens during the rollout. The health checks keep passing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    None,
    /// Once the canary bakes, a dependency closes a third of its connections.
    FlakyDependency,
    /// Once the canary bakes, a dependency refuses connections for a while.
    DependencyOutage,
    /// A page crashes in both versions.
    OldCrashes,
    /// A migration renames the column that the old version reads.
    BreakingMigration,
}

#[derive(Clone, Copy, Debug)]
pub struct Case {
    trouble: Trouble,
    method: Method,
}

#[derive(Debug)]
pub struct Played {
    pub name: String,
    /// Why the rollout did not complete.
    pub halt: Option<String>,
}

impl Case {
    /// Each trouble with each method, three times.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let troubles = [
            Trouble::None,
            Trouble::FlakyDependency,
            Trouble::DependencyOutage,
            Trouble::OldCrashes,
            Trouble::BreakingMigration,
        ];
        let once = Method::BOTH.map(|method| troubles.map(|trouble| Self { trouble, method }));
        once.as_flattened().repeat(3)
    }

    #[must_use]
    pub fn name(&self) -> String {
        let trouble = match self.trouble {
            Trouble::None => "calm",
            Trouble::FlakyDependency => "flaky-dependency",
            Trouble::DependencyOutage => "dependency-outage",
            Trouble::OldCrashes => "old-crashes",
            Trouble::BreakingMigration => "breaking-migration",
        };
        format!("{trouble}-{}", self.method)
    }
}

/// Plays the cases one after the other, on one cluster.
pub async fn play(setting: &Setting, place: &str, cases: &[Case]) -> anyhow::Result<Vec<Played>> {
    let mut app = ClusteredApp::install(setting, place, "chat").await?;
    let mut quotes = traffic::quotes(app.quotes, 0.0).await?;
    let _requests = traffic::requests(&app.nodes, &traffic::CHAT);
    let mut migrations = 0;
    let mut all = Vec::new();
    for case in cases {
        app.next_edition()?;
        if case.trouble == Trouble::BreakingMigration {
            migrations += 1;
            rename_column(&app, migrations)?;
        }
        let ended;
        (ended, quotes) = deploy(&app, *case, quotes).await.with_context(|| case.name())?;
        let halt = (ended.code != 0).then_some(ended.output);
        setting.show.say(&format!("{}: {}", case.name(), halt.as_deref().unwrap_or("completed")));
        all.push(Played { name: case.name(), halt });
        app.wait_until_healthy().await?;
    }
    Ok(all)
}

fn rename_column(app: &ClusteredApp, number: u32) -> anyhow::Result<()> {
    let column = format!("total_{number}");
    app.checkout
        .write(&format!("priv/repo/migrations/{number:03}.terms"), &format!("{{{column}, <<\"12\">>}}.\n"))?;
    app.checkout.edit("lib/backend.ex", &format!("total_{}", number - 1), &column)
}

/// Takes the working dependency, and returns one.
async fn deploy(app: &ClusteredApp, case: Case, quotes: Background) -> anyhow::Result<(Ended, Background)> {
    let mut _crashes = None;
    if case.trouble == Trouble::OldCrashes {
        _crashes = Some(traffic::requests(&app.nodes, &["/broken"]));
        wait_until_crash_is_listed(app).await?;
    }
    if !matches!(case.trouble, Trouble::FlakyDependency | Trouble::DependencyOutage) {
        return Ok((app.deploy(case.method).await?, quotes));
    }
    let previous = app.last_rollout().await?.summary.id;
    let disturb = async {
        app.wait_until_canary_bakes(&previous).await?;
        quotes.stop().await;
        if case.trouble == Trouble::FlakyDependency {
            return traffic::quotes(app.quotes, 1.0 / 3.0).await;
        }
        sleep(OUTAGE).await;
        traffic::quotes(app.quotes, 0.0).await
    };
    let (ended, disturbed) = tokio::try_join!(app.deploy(case.method), disturb)?;
    disturbed.stop().await;
    Ok((ended, traffic::quotes(app.quotes, 0.0).await?))
}

async fn wait_until_crash_is_listed(app: &ClusteredApp) -> anyhow::Result<()> {
    wait::until("the page has crashed", PATIENCE, async || {
        let errors = app.ctl.run(&["app", "errors", app.name]).await?;
        Ok(errors.stdout.contains("ArgumentError").then_some(()))
    })
    .await
}
