//! The scenes on real systemd hosts. A new scene should follow an existing one, with `then`, instead of booting hosts.

use super::builds::releases;
use super::chaos::{self, DEBUG, PACKAGED};
use crate::job::Job;
use crate::results::read_json;
use crate::sources;
use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::fs;

/// `line` starts with the number of hosts.
fn play(job: &mut Job<'_>, line: &str) -> anyhow::Result<()> {
    chaos::play(job, &format!("hosts --hosts {line}"))
}

fn play_all_or_one(job: &mut Job<'_>, lines: &[&str]) -> anyhow::Result<()> {
    chaos::each(job, job.all_or_one(lines)?, play)
}

pub(crate) fn failover(job: &mut Job<'_>) -> anyhow::Result<()> {
    if job.is_whole() {
        let lines = [
            "3 failover",
            "1 failover --case all-stuck",
            "3 --debian 13 failover --case takeover,streams,removed-leader",
        ];
        return chaos::each(job, lines, play);
    }
    let cases =
        vec!["firewall", "hold", "partial-outage", "canary", "reboot", "trust", "streams", "silent-database"];
    let case = job.sample(1, cases)?.concat();
    play(job, &format!("3 --debian 13 failover --case drain,takeover,crash-loop,hang,{case}"))
}

/// The whole suite `failover` includes these.
pub(crate) fn healing(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, "3 failover --case all-stuck,busy,dead-proxy,private,removed-leader")
}

/// The whole suite `failover` includes these.
pub(crate) fn alerts(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, "3 failover --case failing-site,false-alerts,database")
}

pub(crate) fn first_site(job: &mut Job<'_>) -> anyhow::Result<()> {
    chaos::each(job, job.all_or_one(&["12", "13"])?, |job, debian| {
        play(job, &format!("4 --debian {debian} --round-trip-ms 80 --uplink-kbit 1000 first-site"))
    })
}

pub(crate) fn year(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, "4 year")
}

/// Plays the scene `toolchain` with the Hex team's newest image of each series of OTP.
pub(crate) fn newest_otp(job: &mut Job<'_>) -> anyhow::Result<()> {
    const TOOLCHAIN: &str = "target/newest-otp";
    job.install("images")?;
    let images = job.output(&mut job.command("chaos-tests/images/newest.sh"))?;
    chaos::each(job, images.lines(), |job, image| {
        job.run(&format!("chaos-tests/images/unpack.sh {image} {TOOLCHAIN}"))?;
        play(job, &format!("3 toolchain --elixir {TOOLCHAIN}")).with_context(|| image.to_owned())
    })
}

pub(crate) fn distribution(job: &mut Job<'_>) -> anyhow::Result<()> {
    play_all_or_one(job, &["3 distribution", "3 distribution --ipv6"])
}

pub(crate) fn operations(job: &mut Job<'_>) -> anyhow::Result<()> {
    play_all_or_one(job, &["5 moves", "5 setup", "3 builder", "5 rotation", "1 audit", "3 smoke --full"])
}

pub(crate) fn once(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, "3 once")
}

pub(crate) fn https(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, "3 idle then https --full")
}

/// Debian 12 has HAProxy 2.6, and Debian 13 has 3.0.
pub(crate) fn domains(job: &mut Job<'_>) -> anyhow::Result<()> {
    let full = if job.is_whole() { "3 domains --full" } else { "3 domains" };
    chaos::each(job, [full, "3 --debian 13 domains"], play)
}

pub(crate) fn faults(job: &mut Job<'_>) -> anyhow::Result<()> {
    let cells = if job.is_whole() { "" } else { "--cells 6" };
    play(job, &format!("5 chaos {cells} --seed {}", job.seed))
}

pub(crate) fn servicing(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, "3 servicing")
}

/// Upgrades from the previous release and back, and one way from the release before it.
pub(crate) fn upgrade(job: &mut Job<'_>) -> anyhow::Result<()> {
    let previous = crate::releases::all(&job.run.root)?.pop();
    let mut parts = Vec::new();
    for version in releases(job)? {
        if previous.as_ref() == Some(&version) {
            parts.push(version);
        } else {
            parts.extend(["command", "promote", "abort"].map(|way| format!("{version} --one-way {way}")));
        }
    }
    chaos::each(job, parts, |job, part| {
        let (version, options) = part.split_once(' ').unwrap_or((&part, ""));
        let programs = format!("target/released/{version}/programs");
        chaos::play_with(job, DEBUG, &programs, &format!("hosts --hosts 4 upgrade --to {PACKAGED} {options}"))
    })
}

pub(crate) fn incidents(job: &mut Job<'_>) -> anyhow::Result<()> {
    if job.is_whole() {
        return chaos::each(job, ["3 incidents", "1 incidents --incident lost-hosts"], play);
    }
    let all = vec![
        "down-app",
        "dead-host",
        "slow-host",
        "boot-crash",
        "long-command",
        "full-disk",
        "hung-vm",
        "exits",
        "lost-hosts",
    ];
    let incident = job.sample(1, all)?.concat();
    play(job, &format!("3 incidents --incident {incident}"))
}

pub(crate) fn zoo(job: &mut Job<'_>) -> anyhow::Result<()> {
    if job.is_whole() {
        return chaos::play(job, "zoo");
    }
    let picked = job.sample(6, sources::names_in(&job.run.root, "chaos-tests/zoo/animals", "toml")?)?;
    chaos::play(job, &format!("zoo {}", picked.join(" ")))
}

pub(crate) fn overlap(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, if job.is_whole() { "3 overlap" } else { "3 overlap --requests 10000" })
}

pub(crate) fn proxy(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, if job.is_whole() { "3 proxy" } else { "3 proxy --requests 0" })
}

pub(crate) fn walk(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, &format!("5 walk --minutes 2 --seed {}", job.seed))
}

pub(crate) fn long_walk(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, &format!("5 walk --minutes 30 --seed {}", job.seed))
}

pub(crate) fn rehearsals(job: &mut Job<'_>) -> anyhow::Result<()> {
    play_all_or_one(job, &["3 recovery", "2 recovery", "3 ansible"])
}

pub(crate) fn realistic(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, "3 realistic")
}

/// The tests play this scene on Debian 12, whose HAProxy needs a different configuration.
pub(crate) fn sites(job: &mut Job<'_>) -> anyhow::Result<()> {
    play(job, "1 --debian 13 --ufw sites")
}

/// Every fault at every phase, on every kind of host. A part checks its history at its end, so an interruption loses its
/// cells. Short parts keep that loss small.
pub(crate) fn fault_matrix(job: &mut Job<'_>) -> anyhow::Result<()> {
    let directory = format!("{}/{}", job.directory, job.run.digests.sources);
    let path = job.run.root.join(&directory);
    let cells_left =
        || read_json::<Value>(&path.join("cells.json"))?["left"].as_u64().context("cells.json has no count");
    let matrix = format!(
        "{DEBUG} --measure --programs {PACKAGED} hosts --hosts 5 --report {directory}/report.json chaos --full"
    );
    // The figures that are measured without faults come first. A run resumes only after they have passed.
    let measured = path.join("measured");
    if !measured.exists() || cells_left()? == 0 {
        job.run(&format!("rm -rf {directory}"))?;
        job.run(&format!("mkdir -p {directory}"))?;
        job.run(&format!("{matrix} --minutes 0"))?;
        fs::write(measured, "")?;
    }
    // Each part also judges the parts before it.
    let mut passed = true;
    let mut left = cells_left()?;
    while left > 0 {
        passed &= job.exit_code(&mut job.command(&format!("{matrix} --go-on --minutes 20")))? == 0;
        let before = std::mem::replace(&mut left, cells_left()?);
        ensure!(left < before, "a part of the matrix played no cell");
    }
    job.collect(&path.join("report.json"))?;
    ensure!(passed, "a part of the matrix failed");
    Ok(())
}
