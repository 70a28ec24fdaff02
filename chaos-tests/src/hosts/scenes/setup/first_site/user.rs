//! A person at a laptop, with the relupctl that the installer has put there.

use crate::hosts::scenes::setup::laptop::{Laptop, PATIENCE, public};
use crate::report::Show;
use crate::wait;
use anyhow::ensure;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Interval, MissedTickBehavior, interval};

pub(super) const DOMAIN: &str = "shop.example.com";

/// `ufw limit ssh` refuses the sixth connection in 30 seconds, so at this pace each command may log in only once.
const PACE: Duration = Duration::from_secs(7);

pub(super) struct User {
    pub(super) laptop: Laptop,
    pace: Option<Mutex<Interval>>,
    show: Show,
}

impl User {
    pub(super) fn new(laptop: Laptop, has_ufw: bool, show: Show) -> Self {
        let mut pace = interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { laptop, pace: has_ufw.then(|| Mutex::new(pace)), show }
    }

    pub(super) async fn shell(&self, script: &str) -> anyhow::Result<String> {
        self.laptop.checkout.shell(&format!(". ~/profile; {script}")).await
    }

    /// Leaves untracked files alone.
    pub(super) async fn commit(&self, subject: &str) -> anyhow::Result<()> {
        let git = "git -c user.name=Developer -c user.email=developer@example.com";
        self.shell(&format!("{git} commit -qa --allow-empty -m '{subject}'")).await.map(drop)
    }

    /// Waits until ufw allows another login.
    pub(super) async fn await_turn(&self) {
        if let Some(pace) = &self.pace {
            pace.lock().await.tick().await;
        }
    }

    /// Runs a command that may log in to the hosts.
    pub(super) async fn enter(&self, code: i32, command: &str, expected: &[&str]) -> anyhow::Result<String> {
        self.await_turn().await;
        self.show.say(&format!("$ {command}"));
        let output = self.shell(&format!("set +e; {command} 2>&1; echo \"exit $?\"")).await?;
        self.show.block(&output);
        ensure!(output.ends_with(&format!("exit {code}")), "{command} did not exit with {code}");
        let missing = expected.iter().find(|part| !output.contains(**part));
        ensure!(missing.is_none(), "{command} did not print {missing:?}");
        Ok(output)
    }

    pub(super) async fn run(&self, code: i32, arguments: &str, expected: &[&str]) -> anyhow::Result<String> {
        self.enter(code, &format!("relupctl {arguments}"), expected).await
    }

    /// Pastes the firewall commands that setup has printed.
    pub(super) async fn open_ports(&self, output: &str) -> anyhow::Result<()> {
        let commands =
            std::collections::BTreeSet::from_iter(output.lines().filter(|line| line.starts_with("  ssh ")));
        ensure!(!commands.is_empty(), "setup printed no firewall commands");
        self.enter(0, &Vec::from_iter(commands).join(" &&"), &[]).await.map(drop)
    }

    /// The front page, over HTTPS from the host with this number.
    pub(super) async fn visit(&self, host: u8) -> anyhow::Result<String> {
        let curl = "curl --silent --show-error --fail --max-time 60 --cacert ~/roots.pem";
        self.shell(&format!("{curl} --resolve {DOMAIN}:443:{} https://{DOMAIN}/", public(host))).await
    }

    pub(super) async fn wait_for_site(&self, host: u8) -> anyhow::Result<String> {
        wait::until("the site responds", PATIENCE / 4, async || self.visit(host).await.map(Some)).await
    }
}
