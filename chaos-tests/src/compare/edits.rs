//! What a developer sees: one line of an Elixir app changes, and is deployed to three hosts while clients are connected.

use super::over_ssh::{Deployer, OverSsh};
use super::{FILES, Part, percentile};
use crate::checkout::{Checkout, GREETING, SPEC, Visitor};
use crate::hosts::ContainerHosts;
use crate::report::{Figure, RunReport};
use crate::wait;
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

const PORT: u16 = 7000;
const EDITS: usize = 5;
const CONNECTIONS_PER_HOST: usize = 10;

/// More visits than it takes to wait for a deploy, so a counter that has started again is lower than before.
const VISITS_PER_CONNECTION: usize = 500;

const RATIO_BOUND: f64 = 0.18;

const PATIENCE: Duration = Duration::from_secs(120);

/// Health is checked as in the other parts.
const APP_SPEC: &str = r#"name = "hello"
distribution.mode = "off"
environment = { ADDRESS = "0.0.0.0", PORT = "7000" }
health = { interval = "200ms", healthy_after = 1, start_grace = "10s", check = [{ http = "http://127.0.0.1:4000/health" }] }
upgrade.bake = "0s"
"#;

const ENVIRONMENT: &str = "ADDRESS=0.0.0.0\nPORT=7000\nRELEASE_DISTRIBUTION=none\nLANG=C.UTF-8\n";
const START: &str = "#!/bin/sh\nexec \"$1/bin/hello\" start\n";

/// `deployer` is `None` for `relupctl deploy`.
pub(super) async fn play(
    part: Part,
    hosts: &ContainerHosts,
    deployer: Option<Deployer>,
) -> anyhow::Result<RunReport> {
    let developer = Developer::set_up(hosts, deployer).await?;
    let apps =
        Vec::from_iter(hosts.all().iter().map(|host| SocketAddr::from((host.cluster_address(), PORT))));
    developer.deploy(0).await?;
    wait_until_served(&apps, "Hello").await?;
    let (mut seconds, mut connections_lost, mut states_lost) = (Vec::new(), 0, 0);
    for number in 1..=EDITS {
        let mut clients = Vec::new();
        for app in &apps {
            clients.push(Clients::connect(*app).await?);
        }
        let new = format!("Hello {number}");
        developer.checkout.edit(GREETING, "\"Hello", &format!("\"{new}"))?;
        let saved = monotonic();
        let served = async { wait_until_served(&apps, &new).await.map(|()| monotonic().since(saved)) };
        let (served, ()) = tokio::try_join!(served, developer.deploy(number))?;
        seconds.push(served.as_secs_f64());
        for (app, mut clients) in apps.iter().zip(clients) {
            states_lost +=
                u64::from(count_in(&Visitor::connect(*app).await?.visit().await?)? <= clients.count);
            for visitor in &mut clients.visitors {
                connections_lost += u64::from(visitor.visit().await.is_err());
            }
        }
    }
    let (name, mut report) = (part.name().replace('-', "_"), RunReport::default());
    report.extend([
        Figure::measured(&format!("{name}_s"), percentile(&seconds, 50), "s"),
        Figure::counted(&format!("{name}_connections"), (EDITS * apps.len() * CONNECTIONS_PER_HOST) as u64),
        Figure::counted(&format!("{name}_connections_lost"), connections_lost),
        Figure::counted(&format!("{name}_states"), (EDITS * apps.len()) as u64),
        Figure::counted(&format!("{name}_states_lost"), states_lost),
    ]);
    report.note(format!("{name}: from the saved file until every host serves it: {seconds:.1?} s"));
    Ok(report)
}

/// The time from the saved file until all hosts serve it, relative to Ansible's. `None` unless both were measured.
#[must_use]
pub fn ratio_to_ansible(report: &RunReport) -> Option<Figure> {
    let ratio = report.value("edit_relupd_s")? / report.value("edit_ansible_s")?;
    Some(Figure::at_most("edit_ratio_to_ansible", ratio, "times", RATIO_BOUND))
}

struct Developer<'a> {
    checkout: Checkout,
    over_ssh: Option<OverSsh<'a>>,
}

impl<'a> Developer<'a> {
    async fn set_up(hosts: &'a ContainerHosts, deployer: Option<Deployer>) -> anyhow::Result<Self> {
        let ctl = hosts.ctl(0)?;
        let mut checkout = Checkout::of_hello(&hosts.directory().join("developer"), ctl.program()).await?;
        checkout.socket = ctl.socket().to_owned();
        checkout.write("lib/health.ex", &fs::read_to_string(format!("{FILES}/health.ex"))?)?;
        checkout.edit("lib/application.ex", "Hello.Server", "Hello.Server, Hello.Health")?;
        checkout.write(SPEC, APP_SPEC)?;
        checkout.commit("Answer health checks").await?;
        let Some(deployer) = deployer else {
            hosts.form().await?;
            for host in hosts.all() {
                host.run(&["relupctl", "app", "setup", "hello"]).await?;
            }
            return Ok(Self { checkout, over_ssh: None });
        };
        let over_ssh = OverSsh::set_up(hosts, deployer).await?;
        for host in hosts.all() {
            host.write("/etc/shop.env", ENVIRONMENT)?;
            host.write("/usr/local/bin/start-shop", START)?;
        }
        Ok(Self { checkout, over_ssh: Some(over_ssh) })
    }

    /// Builds the working tree and deploys it.
    async fn deploy(&self, number: usize) -> anyhow::Result<()> {
        let Some(over_ssh) = &self.over_ssh else {
            return self.checkout.expect(0, "deploy --yes").await.map(drop);
        };
        let build =
            "MIX_ENV=prod mix release --overwrite; tar -czf ../hello.tar.gz -C _build/prod/rel/hello .";
        self.checkout.shell(build).await?;
        let deployed = over_ssh.run(&self.checkout.home.join("hello.tar.gz"), &number.to_string()).await?;
        ensure!(deployed.status.success(), "cannot deploy: {deployed:?}");
        Ok(())
    }
}

/// Open connections to one host, and the number of visits that it has counted.
struct Clients {
    visitors: Vec<Visitor>,
    count: u64,
}

impl Clients {
    async fn connect(app: SocketAddr) -> anyhow::Result<Self> {
        let mut clients = Self { visitors: Vec::new(), count: 0 };
        for _ in 0..CONNECTIONS_PER_HOST {
            let mut visitor = Visitor::connect(app).await?;
            for _ in 0..VISITS_PER_CONNECTION {
                clients.count = count_in(&visitor.visit().await?)?;
            }
            clients.visitors.push(visitor);
        }
        Ok(clients)
    }
}

fn count_in(greeting: &str) -> anyhow::Result<u64> {
    let count = greeting.rsplit(' ').next().and_then(|count| count.parse().ok());
    count.with_context(|| format!("no count in {greeting:?}"))
}

async fn wait_until_served(apps: &[SocketAddr], greeting: &str) -> anyhow::Result<()> {
    for app in apps {
        let serves =
            async || Ok(Visitor::connect(*app).await?.visit().await?.starts_with(greeting).then_some(()));
        wait::until(&format!("{app} says {greeting:?}"), PATIENCE, serves).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_needs_both_times_and_has_a_bound() {
        for (seconds, is_within) in [(1.7, true), (1.9, false)] {
            let mut report = RunReport::default();
            report.push(Figure::measured("edit_relupd_s", seconds, "s"));
            assert!(ratio_to_ansible(&report).is_none());
            report.push(Figure::measured("edit_ansible_s", 10.0, "s"));
            report.push(ratio_to_ansible(&report).unwrap());
            assert_eq!(report.within_bounds(), is_within);
        }
    }
}
