//! Fifty daemons of relupd, then fifty agents of serf with its defaults for a LAN: what they use while idle, and how
//! long it takes until all of them have logged that one was killed. serf only gossips; relupd also keeps its raft
//! cluster.

use super::agents::Agent;
use super::percentile::percentile;
use crate::artifacts::Binaries;
use crate::cluster::{LocalCluster, free_port};
use crate::report::{Figure, RunReport};
use crate::wait;
use crate::witness::{ProcessId, Usage, read_lossy};
use anyhow::Context as _;
use relupd_sys::clock::monotonic;
use rustix::process::Signal;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const NODES: u8 = 50;

/// Killed one after the other. The last two do the most for relupd's cluster: a hub, and the first leader.
const VICTIMS: [usize; 5] = [49, 30, 15, 1, 0];

/// Joining is not idle time, and its connections linger.
const SETTLE: Duration = Duration::from_secs(25);

/// The figures are about time, so this waits for time to pass. The kernel counts CPU time in steps of 10 ms,
/// which are 0.025 % of this.
const IDLE: Duration = Duration::from_secs(40);

const PATIENCE: Duration = Duration::from_secs(120);

/// A process of either tool.
struct Member {
    pid: u32,
    log: PathBuf,
    /// How the others name it in their logs.
    mention: String,
}

/// A tool's name in the report, and the text with which it logs a dead node.
struct Tool {
    name: &'static str,
    death: &'static str,
}

const RELUPD: Tool = Tool { name: "relupd", death: r#""liveness":"dead""# };
const SERF: Tool = Tool { name: "serf", death: "EventMemberFailed" };

pub(super) async fn play(binaries: &Binaries, directory: &Path) -> anyhow::Result<RunReport> {
    let (cluster, members) = start_relupd(binaries, directory).await?;
    let mut report = measure(&RELUPD, &members).await?;
    drop(cluster);
    let (_agents, members) = start_serf(directory).await?;
    report.append(measure(&SERF, &members).await?);
    Ok(report)
}

async fn start_relupd(binaries: &Binaries, directory: &Path) -> anyhow::Result<(LocalCluster, Vec<Member>)> {
    let mut cluster = LocalCluster::prepare(directory, binaries.clone(), NODES)?;
    cluster.configure("\n[log]\nformat = \"json\"\n")?;
    cluster.form().await?;
    let mut members = Vec::new();
    for node in cluster.members() {
        let pid = node.pid().context("a daemon has exited")?;
        members.push(Member { pid, log: node.log(), mention: format!("\"{}\"", node.listen()) });
    }
    Ok((cluster, members))
}

async fn start_serf(directory: &Path) -> anyhow::Result<(Vec<Agent>, Vec<Member>)> {
    let (mut agents, mut members, mut first) = (Vec::new(), Vec::new(), None);
    for number in 1..=NODES {
        let (name, address) = (format!("serf{number}"), Ipv4Addr::new(127, 0, 0, number));
        let free = || free_port(&[address]).map(|port| SocketAddr::from((address, port)));
        let bind = free()?;
        let mut command = Command::new("serf");
        command.args([
            "agent",
            "-node",
            &name,
            "-bind",
            &bind.to_string(),
            "-rpc-addr",
            &free()?.to_string(),
        ]);
        command.args(first.map(|first| format!("-join={first}")));
        first.get_or_insert(bind);
        let agent = Agent::start(&mut command, &directory.join(format!("{name}.log")))?;
        let member = Member { pid: agent.pid(), log: agent.log().to_owned(), mention: format!(" {name} ") };
        let has_joined = async || Ok((member.lines(0, &["EventMemberJoin"]) >= number.into()).then_some(()));
        wait::until(&format!("{name} has joined"), PATIENCE, has_joined).await?;
        agents.push(agent);
        members.push(member);
    }
    wait::until("every agent of serf knows all", PATIENCE, async || {
        Ok(members.iter().all(|member| member.lines(0, &["EventMemberJoin"]) >= NODES.into()).then_some(()))
    })
    .await?;
    Ok((agents, members))
}

async fn measure(tool: &Tool, members: &[Member]) -> anyhow::Result<RunReport> {
    tokio::time::sleep(SETTLE).await;
    let logged: Vec<usize> = members.iter().map(|member| member.text().len()).collect();
    let (cpu, rss) = idle(members).await?;
    let mut alive: Vec<_> = members.iter().zip(logged).collect();
    let mut deaths = Vec::new();
    for victim in VICTIMS.map(|index| &members[index]) {
        alive.retain(|(member, _)| member.pid != victim.pid);
        deaths.push(kill(tool, victim, &alive).await?);
    }
    let told: usize = alive.iter().map(|(member, from)| member.lines(*from, &[tool.death])).sum();
    let false_deaths = told.saturating_sub(alive.len() * VICTIMS.len());

    let name = |what: &str| format!("{}_{what}", tool.name);
    let (median, busiest, mut report) = (percentile(&cpu, 50), percentile(&cpu, 100), RunReport::default());
    report.push(Figure::measured(&name("idle_cpu_p50_percent"), median, "% of a core"));
    report.push(Figure::measured(&name("idle_cpu_max_percent"), busiest, "% of a core"));
    if tool.name == RELUPD.name {
        report.push(Figure::exactly(&name("false_deaths"), false_deaths as u64, 0));
    } else {
        report.push(Figure::counted(&name("false_deaths"), false_deaths as u64));
    }
    report.extend([
        Figure::measured(
            &name("idle_cpu_mean_percent"),
            cpu.iter().sum::<f64>() / cpu.len() as f64,
            "% of a core",
        ),
        Figure::measured(&name("idle_rss_p50_mb"), percentile(&rss, 50), "MB"),
        Figure::measured(&name("death_seen_by_all_p50_s"), percentile(&deaths, 50), "s"),
    ]);
    report.note(format!("{}: {NODES} nodes, idle for {IDLE:?}; deaths seen after {deaths:.1?} s", tool.name));
    Ok(report)
}

/// Returns each member's share of a core in percent, and its memory in MB.
async fn idle(members: &[Member]) -> anyhow::Result<(Vec<f64>, Vec<f64>)> {
    let usages = || {
        let usages = members.iter().map(|member| Usage::of(member.pid)).collect::<Option<Vec<_>>>();
        usages.context("a member has exited")
    };
    let before = usages()?;
    tokio::time::sleep(IDLE).await;
    let share = |(after, before): (Usage, Usage)| {
        (100.0 * (after.cpu_seconds - before.cpu_seconds) / IDLE.as_secs_f64(), after.rss_mb)
    };
    Ok(usages()?.into_iter().zip(before).map(share).unzip())
}

/// Returns the seconds until all that are alive have logged the death. Each comes with the offset to read its log from.
async fn kill(tool: &Tool, victim: &Member, alive: &[(&Member, usize)]) -> anyhow::Result<f64> {
    let mut unaware = alive.to_vec();
    let began = monotonic();
    ProcessId::of(victim.pid).context("the victim has exited")?.signal(Signal::KILL, false);
    wait::until(&format!("all of {} see a death", tool.name), PATIENCE, async || {
        unaware.retain(|(member, from)| member.lines(*from, &[tool.death, &victim.mention]) == 0);
        Ok(unaware.is_empty().then(|| monotonic().since(began).as_secs_f64()))
    })
    .await
}

impl Member {
    fn text(&self) -> String {
        read_lossy(&self.log).unwrap_or_default()
    }

    /// Counts the lines after byte `from` that have all these words.
    fn lines(&self, from: usize, words: &[&str]) -> usize {
        let text = self.text();
        let lines = text.get(from..).unwrap_or_default().lines();
        lines.filter(|line| words.iter().all(|word| line.contains(word))).count()
    }
}
