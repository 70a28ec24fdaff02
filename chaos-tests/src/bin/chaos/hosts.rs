//! Boots real systemd hosts in namespaces of their own, plays a scene on them, and removes them.

use crate::common::{self, Options};
use crate::scene::Scene;
use anyhow::{bail, ensure};
use chaos_tests::artifacts::{Binaries, ElixirSamples, Samples, choirs};
use chaos_tests::hosts::rig::clients::ClientProgram;
use chaos_tests::hosts::rig::conditions::HostConditions;
use chaos_tests::hosts::rig::host::Disks;
use chaos_tests::hosts::rig::image::{Image, Suite, build_root};
use chaos_tests::hosts::rig::ufw::UfwScope;
use chaos_tests::hosts::rig::{ContainerHosts, sandbox};
use chaos_tests::hosts::scenes::chaos::cells::Cell;
use chaos_tests::hosts::scenes::chaos::{self, ChaosOptions};
use chaos_tests::hosts::scenes::incidents;
use chaos_tests::hosts::scenes::proxy::failover;
use chaos_tests::hosts::scenes::setup::first_site;
use chaos_tests::hosts::scenes::setup::server::Downloads;
use chaos_tests::hosts::scenes::walk::{self, WalkOptions};
use chaos_tests::hosts::scenes::{
    ansible, audit, distribution, moves, once, overlap, proxy, recovery, rotation, servicing, setup, smoke,
    upgrade,
};
use chaos_tests::needs;
use chaos_tests::report::{RunReport, Show};
use clap::Args;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Builder;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    scene: Scene,
    #[arg(skip)]
    pub(crate) following: Vec<Scene>,
    /// Number of hosts
    #[arg(long, global = true, default_value_t = 5)]
    hosts: u8,
    /// Keep the run's files if it fails
    #[arg(long, global = true)]
    keep: bool,
    /// Write the figures to this file
    #[arg(long, global = true, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Boot Debian 12 or 13, and install packages from Debian's own lists [default: 12, with a small local repository]
    #[arg(long, global = true, value_name = "VERSION", value_parser = Suite::of_version)]
    debian: Option<Suite>,
    /// Delay the packets of clients and laptops by this round trip, such as 80
    #[arg(long, global = true, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..))]
    round_trip_ms: Option<u64>,
    /// Limit what laptops send to this many kbit/s, such as 1000
    #[arg(long, global = true, value_name = "RATE", value_parser = clap::value_parser!(u32).range(1..))]
    uplink_kbit: Option<u32>,
    /// Install ufw from Debian's own lists, deny by default, and limit ssh; without a value, the scope is `public`
    #[arg(long, global = true, value_name = "SCOPE")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "public")]
    ufw: Option<UfwScope>,
    /// Also visit the app behind the proxy with these programs, separated by commas
    #[arg(long, global = true, value_name = "PROGRAMS", value_delimiter = ',')]
    clients: Vec<ClientProgram>,
}

impl Arguments {
    fn scenes(&self) -> impl Iterator<Item = &Scene> {
        std::iter::once(&self.scene).chain(&self.following)
    }

    fn suite(&self) -> anyhow::Result<Option<Suite>> {
        let (Scene::Distribution { otp, .. } | Scene::Builder { otp }) = self.scene else { return Ok(None) };
        otp.map(Suite::of_otp).transpose()
    }

    fn host_suite(&self) -> anyhow::Result<Suite> {
        let default = if matches!(self.scene, Scene::Realistic) { Suite::Trixie } else { Suite::Bookworm };
        Ok(self.debian.or(self.suite()?).unwrap_or(default))
    }

    fn image(&self) -> anyhow::Result<Image> {
        let suite = self.host_suite()?;
        if self.debian.is_some() || self.conditions().ufw.is_some() {
            return Image::with_debian_lists(suite, Path::new(common::HOSTS));
        }
        common::image(Some(suite))
    }

    fn conditions(&self) -> HostConditions {
        let chosen = HostConditions {
            round_trip: self.round_trip_ms.map(Duration::from_millis),
            uplink_kbit: self.uplink_kbit,
            ufw: self.ufw,
            clients: self.clients.clone(),
        };
        if matches!(self.scene, Scene::FirstSite(_)) {
            return HostConditions { ufw: Some(UfwScope::All), ..chosen };
        }
        if matches!(self.scene, Scene::Sites) {
            return HostConditions {
                round_trip: chosen.round_trip.or(Some(proxy::sites::ROUND_TRIP)),
                ..chosen
            };
        }
        if matches!(self.scene, Scene::Realistic) { chosen.or_realistic() } else { chosen }
    }

    /// Refuses options that the scene would ignore, because its result would seem to cover them.
    fn check_options(&self) -> anyhow::Result<()> {
        ensure!(
            self.following.is_empty() || self.scene.uses_proxied_app(),
            "no scene can follow this one, because it does not use the proxy; play them separately"
        );
        ensure!(
            self.following.iter().all(Scene::can_follow),
            "only `proxy`, `throughput` and `https` can follow another scene"
        );
        let has_laptop = matches!(
            self.scene,
            Scene::Setup { .. } | Scene::Builder { .. } | Scene::FirstSite(_) | Scene::Realistic
        );
        ensure!(
            has_laptop || self.uplink_kbit.is_none(),
            "this scene has no laptop; use --uplink-kbit with `setup`, `builder`, `first-site` or `realistic`"
        );
        let has_visitors = self.scenes().any(|scene| {
            matches!(scene, Scene::Proxy { .. } | Scene::Https { full: true } | Scene::Realistic)
        });
        ensure!(
            has_visitors || self.clients.is_empty(),
            "this scene sends no load through the proxy; use --clients with `proxy`, `https --full` or `realistic`"
        );
        if let Some(suite) = self.suite()? {
            ensure!(suite == self.host_suite()?, "--otp and --debian choose different systems; remove one");
        }
        Ok(())
    }

    fn downloads(&self) -> anyhow::Result<Downloads> {
        Downloads::ensure(self.host_suite()?, Path::new(common::ZOO))
    }

    /// The zoo has the same systems to build with.
    async fn choirs(&self) -> anyhow::Result<PathBuf> {
        let zoo = Path::new(common::ZOO);
        std::fs::create_dir_all(zoo)?;
        choirs(self.suite()?.map(|suite| build_root(suite, zoo)).transpose()?.as_deref()).await
    }
}

pub(crate) fn main(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    if matches!(arguments.scene, Scene::Check) {
        for (module, why) in needs::unmet() {
            Show::Stdout.say(&format!("{module} {}", why.replace('\n', " ")));
        }
        return Ok(true);
    }
    if !sandbox::is_inside() {
        prepare(arguments)?;
        match sandbox::enter()? {}
    }
    common::until_interrupted(Builder::new_multi_thread().worker_threads(2), run(options, arguments))
}

/// Needs the machine's own network, so it runs before the sandbox is entered.
fn prepare(arguments: &Arguments) -> anyhow::Result<()> {
    arguments.check_options()?;
    common::require_hosts()?;
    for program in arguments.conditions().clients {
        program.require()?;
    }
    if let Some(why) = ansible::missing().filter(|_| matches!(arguments.scene, Scene::Ansible)) {
        bail!("{why}");
    }
    arguments.image()?;
    if matches!(
        arguments.scene,
        Scene::Builder { .. } | Scene::FirstSite(_) | Scene::Year(_) | Scene::Toolchain(_)
    ) {
        arguments.downloads()?;
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        Samples::shared().await?;
        arguments.choirs().await?;
        if arguments.scene.uses_proxied_app() {
            Samples::proxied().await?;
        }
        ElixirSamples::shared().await.map(drop)
    })
}

async fn run(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    let image = arguments.image()?;
    let samples = Samples::shared().await?;
    // A host keeps every release that its VM has run, and a hundred of them do not fit on a small disk.
    let disks = if matches!(arguments.scene, Scene::Servicing) { Disks::Large } else { Disks::Small };
    let mut hosts = common::boot(options, &image, arguments.hosts, disks).await?;
    let played = play_all(arguments, &mut hosts, &image, &samples).await;
    if let Err(error) = &played {
        // Also before the logs: the output may be truncated.
        eprintln!("failed: {error:#}\n{}", hosts.consoles());
        eprintln!("{}", hosts.journals().await);
        if arguments.keep {
            return Err(anyhow::anyhow!("{error:#}; the run's files are in {}", hosts.directory().display()));
        }
    }
    hosts.end()?;
    options.conclude(played?, arguments.report.as_deref())
}

async fn play_all(
    arguments: &Arguments,
    hosts: &mut ContainerHosts,
    image: &Image,
    samples: &Samples,
) -> anyhow::Result<RunReport> {
    hosts.set_conditions(arguments.conditions()).await?;
    let mut report = play(arguments, &arguments.scene, hosts, image, samples).await?;
    for scene in &arguments.following {
        Show::Stdout.heading(&format!("{scene:?}, on the same cluster"));
        hosts.remove_apps().await?;
        report.append(play(arguments, scene, hosts, image, samples).await?);
    }
    Ok(report)
}

async fn play(
    arguments: &Arguments,
    scene: &Scene,
    hosts: &mut ContainerHosts,
    image: &Image,
    samples: &Samples,
) -> anyhow::Result<RunReport> {
    let mut report = RunReport::default();
    match scene {
        Scene::Check => {}
        Scene::Chaos { full, fault, go_on, minutes, cells, seed } => {
            let sample = || {
                let seed = common::seed(*seed);
                chaos_tests::sampling::spread(Cell::selection(seed), cells.unwrap_or(usize::MAX), seed)
            };
            let options = ChaosOptions {
                cells: if *full { Cell::all() } else { sample() },
                is_consistent: *full && fault.is_empty(),
                report: arguments.report.clone(),
                goes_on: *go_on,
                limit: minutes.map(|minutes| Duration::from_secs(minutes * 60)),
            };
            if fault.is_empty() && !go_on {
                return chaos::play(hosts, samples, options, Show::Stdout).await;
            }
            let chosen = |cell: &Cell| fault.is_empty() || fault.contains(&cell.fault);
            let options =
                ChaosOptions { cells: options.cells.into_iter().filter(chosen).collect(), ..options };
            return chaos::play_cells(hosts, samples, options, Show::Stdout).await;
        }
        Scene::Idle { minutes } => {
            let how_long = Duration::from_secs(minutes * 60);
            let samples = Samples::proxied().await?;
            report.extend(Box::pin(proxy::idle::play(hosts, &samples, how_long, Show::Stdout)).await?);
        }
        Scene::Walk { minutes, seed, leg, from } => {
            let seed = seed.unwrap_or_else(|| relupd_sys::clock::wall().as_millisecond().unsigned_abs());
            let histories = arguments.report.as_ref().and_then(|path| path.parent()).map(Path::to_owned);
            let limit = Duration::from_secs(*minutes * 60);
            let walk_options = WalkOptions { seed, limit, only: *leg, from: from.clone(), histories };
            return walk::play(hosts, samples, walk_options, Show::Stdout).await;
        }
        Scene::Ansible => report.extend(ansible::play(hosts, samples, Show::Stdout).await?),
        Scene::Setup { quick: true } => report.extend(setup::play_quick(hosts, Show::Stdout).await?),
        Scene::Setup { quick: false } => report.extend(setup::play(hosts, Show::Stdout).await?),
        Scene::Builder { .. } => setup::builder::play(hosts, &arguments.downloads()?, Show::Stdout).await?,
        Scene::FirstSite(project) => {
            let system = (arguments.host_suite()?, &arguments.downloads()?);
            report.extend(Box::pin(first_site::play(hosts, system, project, Show::Stdout)).await?);
        }
        Scene::Year(project) => {
            let system = (arguments.host_suite()?, &arguments.downloads()?);
            report
                .extend(Box::pin(first_site::year::play(hosts, image, system, project, Show::Stdout)).await?);
        }
        Scene::Toolchain(project) => {
            let system = (arguments.host_suite()?, &arguments.downloads()?);
            Box::pin(first_site::toolchain::play(hosts, system, project, Show::Stdout)).await?;
        }
        Scene::Rotation => {
            report.extend(rotation::play(hosts, &arguments.choirs().await?, Show::Stdout).await?)
        }
        Scene::Takeover => chaos_tests::hosts::scenes::takeover::play(hosts, samples, Show::Stdout).await?,
        Scene::Moves => report.extend(moves::play(hosts, samples, Show::Stdout).await?),
        Scene::Overlap { requests } => {
            report.extend(overlap::play(hosts, samples, *requests, Show::Stdout).await?)
        }
        Scene::Proxy { requests } => {
            report.extend(proxy::play(hosts, &Samples::proxied().await?, *requests, Show::Stdout).await?)
        }
        Scene::Throughput => report.extend(
            Box::pin(proxy::throughput::play(hosts, &Samples::proxied().await?, Show::Stdout)).await?,
        ),
        Scene::Https { full } => report.extend(
            Box::pin(proxy::https::play(hosts, &Samples::proxied().await?, *full, Show::Stdout)).await?,
        ),
        Scene::Domains { full } => report.extend(
            Box::pin(proxy::domains::play(hosts, &Samples::proxied().await?, *full, Show::Stdout)).await?,
        ),
        Scene::Realistic => {
            let samples = Samples::proxied().await?;
            let scene = proxy::realistic::play(hosts, arguments.host_suite()?, &samples, Show::Stdout);
            report.extend(Box::pin(scene).await?);
        }
        Scene::Sites => report
            .extend(Box::pin(proxy::sites::play(hosts, &Samples::proxied().await?, Show::Stdout)).await?),
        Scene::Failover { case } => report
            .extend(Box::pin(failover::play(hosts, &Samples::proxied().await?, case, Show::Stdout)).await?),
        Scene::Servicing => report.extend(servicing::play(hosts, samples, Show::Stdout).await?),
        Scene::Distribution { ipv6, .. } => {
            report.extend(distribution::play(hosts, &arguments.choirs().await?, *ipv6, Show::Stdout).await?)
        }
        Scene::Audit => report.extend(audit::play(hosts, &arguments.choirs().await?, Show::Stdout).await?),
        Scene::Recovery => report.extend(recovery::play(hosts, samples, Show::Stdout).await?),
        Scene::Once => report.extend(Box::pin(once::play(hosts, image, Show::Stdout)).await?),
        Scene::Incidents { incident } => {
            report.extend(incidents::play(hosts, image, incident, Show::Stdout).await?)
        }
        Scene::Upgrade { to, one_way } => {
            let today = Binaries::in_directory(to)?;
            report.extend(match one_way {
                Some(way) => upgrade::one_way::play(hosts, samples, &today, *way, Show::Stdout).await?,
                None => upgrade::play(hosts, samples, &today, Show::Stdout).await?,
            });
        }
        Scene::Smoke { full } => report.extend(smoke::play(hosts, samples, *full, Show::Stdout).await?),
    }
    Ok(report)
}
