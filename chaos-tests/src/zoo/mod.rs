//! Ordinary releases, each with one trait found in real releases. Each goes through everything that relupd does, on a
//! real systemd host, while clients use it.

pub mod builder;
mod clients;
mod own_start;
pub mod release;
mod release_test;

use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, network};
use crate::report::{Figure, RunReport, Show};
use crate::verdicts::{LOG_LEVEL, is_recording};
use builder::ReleaseBuilder;
use clients::HealthServer;
use futures::StreamExt as _;
use release::ZooRelease;
use release_test::{ReleaseResult, ReleaseTest, ZooSetup};
use tokio::sync::Mutex;

/// Each app has a port of its own, from here on.
const FIRST_PORT: u16 = 4100;

const HEALTH_SERVER_PORT: u16 = 4000;

/// Releases that are tested at the same time. They share one boot of their host.
const AT_ONCE: usize = 6;

#[derive(Debug, Default)]
struct ZooResults {
    seen: Vec<(String, ReleaseResult)>,
    wrong: Vec<String>,
}

/// Tests every release on the first host.
pub async fn play(
    hosts: &mut ContainerHosts,
    releases: &[ZooRelease],
    builder: &ReleaseBuilder,
    hold: bool,
    show: Show,
) -> anyhow::Result<RunReport> {
    hosts.form().await?;
    if is_recording() {
        let (host, settings) = (&hosts.all()[0], format!("[Service]\nEnvironment=RELUPD_LOG={LOG_LEVEL}\n"));
        host.run(&["mkdir", "-p", "/etc/systemd/system/relupd.service.d"]).await?;
        host.write("/etc/systemd/system/relupd.service.d/log.conf", &settings)?;
        host.run(&["sh", "-c", "sync && systemctl daemon-reload && systemctl restart relupd"]).await?;
        hosts.wait_until_settled().await?;
    }
    let health_server = HealthServer::start((network::harness_address(), HEALTH_SERVER_PORT).into()).await?;
    let mut setup = ZooSetup {
        builder,
        health_server,
        ctl: hosts.ctl(0)?,
        directory: hosts.directory().to_owned(),
        pushing: Mutex::new(()),
    };
    let mut results = ZooResults::default();
    for (group, releases) in (0u16..).zip(releases.chunks(AT_ONCE)) {
        let first = FIRST_PORT + group * u16::try_from(AT_ONCE)?;
        let good = results.run(&release_tests(&setup, &hosts.all()[0], releases, first), hold, show).await;
        if good.is_empty() {
            continue;
        }
        let host = hosts.host_mut(0);
        host.cut_power();
        host.power_on()?;
        host.wait_until_booted().await?;
        hosts.wait_until_settled().await?;
        setup.ctl = hosts.ctl(0)?;
        let tests = release_tests(&setup, &hosts.all()[0], releases, first);
        for test in tests.iter().filter(|test| good.contains(&test.release.name)) {
            results.record(&test.release.name, test.check_after_boot().await);
            test.stop().await?;
        }
    }
    Ok(results.report(builder, show))
}

fn release_tests<'a>(
    setup: &'a ZooSetup<'a>,
    host: &'a ContainerHost,
    releases: &'a [ZooRelease],
    first: u16,
) -> Vec<ReleaseTest<'a>> {
    (first..).zip(releases).map(|(port, release)| ReleaseTest { release, setup, host, port }).collect()
}

impl ZooResults {
    /// Returns the releases that can be checked again after a boot of the host.
    async fn run(&mut self, tests: &[ReleaseTest<'_>], hold: bool, show: Show) -> Vec<String> {
        let played = tests.iter().map(|test| async move { (test, test.play().await) });
        let mut played = futures::stream::iter(played).buffer_unordered(AT_ONCE);
        let mut good = Vec::new();
        while let Some((test, played)) = played.next().await {
            let name = &test.release.name;
            match played {
                Ok(seen) => {
                    show.confirmed(&format!("{name}: {}", test.release.about));
                    if test.release.way != release::ExpectedMethod::Refused {
                        good.push(name.clone());
                    }
                    self.seen.push((name.clone(), seen));
                }
                Err(error) => {
                    show.say(&format!("  ✗ {name}: {error:#}"));
                    if hold {
                        show.say("    the host is kept as it is until Ctrl-C");
                        std::future::pending::<()>().await;
                    }
                    self.wrong.push(format!("{name}: {error:#}"));
                }
            }
        }
        good
    }

    fn record(&mut self, name: &str, result: anyhow::Result<()>) {
        if let Err(error) = result {
            self.wrong.push(format!("{name}: {error:#}"));
        }
    }

    fn report(self, builder: &ReleaseBuilder, show: Show) -> RunReport {
        let mut report = RunReport::default();
        let all = |of: fn(&ReleaseResult) -> &[String]| -> Vec<String> {
            let output = |(name, seen): &(String, ReleaseResult)| {
                of(seen).iter().map(|output| format!("{name}: {output}")).collect::<Vec<_>>()
            };
            self.seen.iter().flat_map(output).collect()
        };
        let sum = |of: fn(&ReleaseResult) -> u64| self.seen.iter().map(|(_, seen)| of(seen)).sum::<u64>();
        let requests = builder.figure("requests_in_hot_upgrades");
        report.push(Figure::some(&requests, sum(|seen| seen.clients.requests)));
        for (name, count) in [
            ("counts_lost_in_hot_upgrades", sum(|seen| seen.clients.counts_lost)),
            ("vms_ended_by_looking", sum(|seen| seen.ended_by_commands)),
        ] {
            report.push(Figure::exactly(&builder.figure(name), count, 0));
        }
        for (name, found) in [
            ("requests_cut_in_hot_upgrades", all(|seen| &seen.clients.requests_cut)),
            ("websockets_cut_in_hot_upgrades", all(|seen| &seen.clients.websockets_cut)),
            ("script_differences_unexplained", all(|seen| &seen.differences)),
            ("zoo_wrong", self.wrong),
        ] {
            let name = builder.figure(name);
            report.push(Figure::exactly(&name, found.len() as u64, 0));
            report.failures(&name, &found);
            for one in found {
                show.say(&format!("{name}: {one}"));
            }
        }
        report
    }
}
