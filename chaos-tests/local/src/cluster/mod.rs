//! A cluster of real daemons as child processes, each with its own directories and log, on loopback addresses. Dropping
//! it stops all daemons, proxies and app VMs, unless it is kept.

mod config;

pub use config::listen_by_socket;
pub use config::{ProxyConfig, SpecConfig, free_port};

use crate::artifacts::Binaries;
use crate::ctl::{Ctl, StatusJson};
use crate::proxy::{self, LocalProxy};
use crate::wait;
use crate::witness::{self, ProcessId};
use anyhow::{Context as _, bail};
use config::NodeConfig;
use rustix::process::Signal;
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// The sample app.
pub const APP: &str = "shop";

/// From starting a daemon until it answers. The machine may be busy building.
const START_PATIENCE: Duration = Duration::from_secs(60);

const STOP_PATIENCE: Duration = Duration::from_secs(60);

/// The default of `raft.max_voters`.
const MAX_VOTERS: usize = 5;

/// Sockets below a longer directory would exceed the limit for their paths.
const MAX_RUN_DIRECTORY: usize = 48;

#[derive(Debug)]
pub struct LocalCluster {
    directory: PathBuf,
    binaries: Binaries,
    members: Vec<LocalNode>,
    app_port: u16,
    environment: Vec<(String, String)>,
    kept: bool,
    // Holds the sockets if the directory's own path is too long.
    _short: Option<TempDir>,
}

/// One daemon and its directories, running or not.
#[derive(Debug)]
pub struct LocalNode {
    config: NodeConfig,
    directory: PathBuf,
    daemon: Option<Child>,
}

impl LocalNode {
    #[must_use]
    pub fn name(&self) -> &str {
        &self.config.name
    }

    #[must_use]
    pub const fn app(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.config.listen.ip(), port)
    }

    #[must_use]
    pub const fn listen(&self) -> SocketAddr {
        self.config.listen
    }

    #[must_use]
    pub fn state_dir(&self) -> &Path {
        &self.config.state_dir
    }

    /// For files that must not survive a boot.
    #[must_use]
    pub fn run_dir(&self) -> &Path {
        &self.config.run_dir
    }

    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.daemon.as_ref().map(Child::id)
    }

    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.directory.with_extension("log")
    }

    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.directory.join("relupd.toml")
    }

    fn identity(&self) -> PathBuf {
        self.directory.join("daemon.json")
    }
}

impl LocalCluster {
    /// Creates directories and configurations, and starts nothing.
    pub fn prepare(directory: &Path, binaries: Binaries, size: u8) -> anyhow::Result<Self> {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let directory = directory.canonicalize()?;
        let (run, short) = run_directory(&directory)?;
        let addresses: Vec<Ipv4Addr> = (1..=size).map(|last| Ipv4Addr::new(127, 0, 0, last)).collect();
        let mut members = Vec::new();
        for (number, address) in (1..).zip(&addresses) {
            let name = format!("n{number}");
            let at = directory.join(&name);
            let config = NodeConfig {
                listen: SocketAddr::from((*address, free_daemon_port(*address)?)),
                state_dir: at.join("state"),
                run_dir: run.join(&name),
                roots: at.join("opt"),
                proxy_port: None,
                name,
            };
            fs::create_dir_all(&config.roots)?;
            fs::create_dir_all(&config.run_dir)?;
            let member = LocalNode { config, directory: at, daemon: None };
            fs::write(member.config(), member.config.text())?;
            members.push(member);
        }
        let app_port = free_port(&addresses)?;
        Ok(Self {
            directory,
            binaries,
            members,
            app_port,
            environment: Vec::new(),
            kept: false,
            _short: short,
        })
    }

    /// Starts every daemon and joins them into one cluster.
    pub async fn form(&mut self) -> anyhow::Result<()> {
        for index in 0..self.members.len() {
            self.start_daemon(index).await?;
        }
        self.ctl(0).run(&["cluster", "init"]).await?;
        for index in 1..self.members.len() {
            let token = self.ctl(0).token().await?;
            self.ctl(index).run(&["cluster", "join", &token]).await?;
        }
        self.wait_until_settled().await?;
        Ok(())
    }

    /// Appends to every daemon's configuration, for daemons that are not started yet.
    pub fn configure(&self, settings: &str) -> anyhow::Result<()> {
        for member in &self.members {
            fs::write(member.config(), member.config.text() + settings)?;
        }
        Ok(())
    }

    /// Gives a host another address, which its daemon uses after a restart.
    pub fn move_host(&mut self, index: usize, to: Ipv4Addr) -> anyhow::Result<()> {
        let member = &mut self.members[index];
        member.config.listen = SocketAddr::from((to, free_daemon_port(to)?));
        fs::write(member.config(), member.config.text())?;
        Ok(())
    }

    /// Release roots may be anywhere in the cluster's directory.
    pub fn allow_roots_everywhere(&mut self) -> anyhow::Result<()> {
        for member in &mut self.members {
            member.config.roots.clone_from(&self.directory);
            fs::write(member.config(), member.config.text())?;
        }
        Ok(())
    }

    /// Gives each daemon that is not started yet the address of [`Self::apps`] for its proxy. The proxy takes it only
    /// while an app has `[proxy]`.
    pub fn enable_proxies(&mut self) -> anyhow::Result<()> {
        relupd_sys::program::haproxy().context("haproxy is missing: install it with `deploy/setup.sh`")?;
        for member in &mut self.members {
            member.config.proxy_port = Some(self.app_port);
            fs::write(member.config(), member.config.text())?;
        }
        Ok(())
    }

    /// Call [`Self::enable_proxies`] first.
    #[must_use]
    pub fn proxy(&self, index: usize) -> LocalProxy {
        let member = &self.members[index];
        LocalProxy { address: member.app(self.app_port), run_dir: member.run_dir().to_owned() }
    }

    /// For daemons started from now on.
    pub fn set_environment(&mut self, name: &str, value: &str) {
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    #[must_use]
    pub fn members(&self) -> &[LocalNode] {
        &self.members
    }

    pub fn index_of(&self, name: &str) -> anyhow::Result<usize> {
        let found = self.members.iter().position(|member| member.name() == name);
        found.with_context(|| format!("there is no node {name:?}"))
    }

    /// Addresses of the app, node by node.
    #[must_use]
    pub fn apps(&self) -> Vec<(String, SocketAddr)> {
        self.apps_at(self.app_port)
    }

    /// The same, if the app listens on another port.
    #[must_use]
    pub fn apps_at(&self, port: u16) -> Vec<(String, SocketAddr)> {
        self.members.iter().map(|member| (member.name().to_owned(), member.app(port))).collect()
    }

    /// A port that the app could use on every node.
    pub fn another_app_port(&self) -> anyhow::Result<u16> {
        let ipv4 = |member: &LocalNode| match member.listen().ip() {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        };
        free_port(&self.members.iter().filter_map(ipv4).collect::<Vec<_>>())
    }

    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// relupctl, connected to this node.
    #[must_use]
    pub fn ctl(&self, index: usize) -> Ctl {
        Ctl::new(&self.binaries.relupctl, &self.members[index].config.socket())
    }

    /// While this file exists, release 0.3.0 fails its health checks on this node.
    #[must_use]
    pub fn unhealthy_file(&self, index: usize) -> PathBuf {
        self.directory.join(format!("sick-{}", self.members[index].name()))
    }

    pub fn write_spec(&self, spec: &SpecConfig) -> anyhow::Result<PathBuf> {
        let path = self.directory.join("app.toml");
        fs::write(&path, spec.text(&self.directory, self.app_port))?;
        Ok(path)
    }

    /// Starts a daemon and waits until it answers.
    pub async fn start_daemon(&mut self, index: usize) -> anyhow::Result<()> {
        self.spawn_daemon(index)?;
        let ctl = self.ctl(index);
        let member = &mut self.members[index];
        let what = format!("relupd on {} answers", member.config.name);
        let (log, daemon) = (member.log(), member.daemon.as_mut());
        let daemon = daemon.context("the daemon was not started")?;
        wait::until(&what, START_PATIENCE, async || match daemon.try_wait()? {
            Some(_) => Ok(Some(false)),
            None => ctl.status().await.map(|_| Some(true)),
        })
        .await?
        .then_some(())
        .with_context(|| format!("relupd has exited: {}", last_line(&log)))
    }

    /// Starts a daemon without waiting for it.
    pub fn spawn_daemon(&mut self, index: usize) -> anyhow::Result<()> {
        let relupd = &self.binaries.relupd;
        let member = &mut self.members[index];
        let log = File::options().create(true).append(true).open(member.log())?;
        let mut command = Command::new(relupd);
        command.arg("--config").arg(member.config());
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // Ctrl-C in a terminal reaches the whole group: the harness, not the terminal, stops daemons.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let child = command.spawn().with_context(|| format!("cannot start {}", relupd.display()))?;
        if let Some(identity) = ProcessId::of(child.id()) {
            fs::write(member.identity(), serde_json::to_vec(&identity)?)?;
        }
        member.daemon = Some(child);
        Ok(())
    }

    /// Starts the daemon again if it has exited, as a service manager would.
    pub fn ensure_daemon(&mut self, index: usize) -> anyhow::Result<()> {
        if let Some(daemon) = &mut self.members[index].daemon
            && daemon.try_wait()?.is_none()
        {
            return Ok(());
        }
        self.spawn_daemon(index)
    }

    /// Waits until a daemon exits on its own. Returns whether it failed, and its last log line.
    pub async fn wait_for_exit(&mut self, index: usize) -> anyhow::Result<(bool, String)> {
        let member = &mut self.members[index];
        let log = member.log();
        let daemon = member.daemon.as_mut().context("the daemon was not started")?;
        let ended = wait::until("relupd exits", STOP_PATIENCE, async || Ok(daemon.try_wait()?)).await?;
        member.daemon = None;
        Ok((!ended.success(), last_line(&log)))
    }

    pub fn kill_daemon(&mut self, index: usize) -> anyhow::Result<()> {
        let Some(mut daemon) = self.members[index].daemon.take() else { bail!("the daemon is not running") };
        daemon.kill()?;
        daemon.wait()?;
        Ok(())
    }

    /// Sends SIGTERM and waits for the exit.
    pub async fn stop_daemon(&mut self, index: usize) -> anyhow::Result<()> {
        let Some(mut daemon) = self.members[index].daemon.take() else { bail!("the daemon is not running") };
        let identity = ProcessId::of(daemon.id()).context("the daemon has exited")?;
        identity.signal(Signal::TERM, false);
        wait::until("relupd exits", STOP_PATIENCE, async || Ok(daemon.try_wait()?)).await?;
        Ok(())
    }

    /// Waits until every node sees all of them alive, a leader, and as many voters as there can be.
    pub async fn wait_until_settled(&self) -> anyhow::Result<StatusJson> {
        let size = self.members.len();
        let voters = if size.is_multiple_of(2) { size - 1 } else { size }.min(MAX_VOTERS);
        let what = format!("every node sees {size} nodes, {voters} of them voters");
        wait::until(&what, START_PATIENCE, async || {
            let mut seen = None;
            for index in 0..size {
                let status = self.ctl(index).status().await?;
                let cluster = &status.cluster;
                let alive = cluster.nodes.iter().filter(|node| node.liveness == "alive").count();
                let voting = cluster.nodes.iter().filter(|node| node.raft_role == "voter").count();
                if alive != size || voting != voters || cluster.leader.is_empty() {
                    return Ok(None);
                }
                seen = Some(status);
            }
            Ok(seen)
        })
        .await
    }

    /// Starts `relupctl web` on the first node, which [`clean_up`] stops. Returns its link.
    pub fn serve_dashboard(&self) -> anyhow::Result<String> {
        let mut command = self.ctl(0).command(&["web"]).into_std();
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let directory = self.directory.join("dashboard");
        fs::create_dir_all(&directory)?;
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        fs::write(directory.join("daemon.json"), serde_json::to_vec(&ProcessId::of(process.id()))?)?;
        let output = std::io::BufReader::new(process.stdout.take().context("no output")?);
        Ok(std::io::BufRead::lines(output).next().context("relupctl web has exited")??)
    }

    /// Leaves everything running on drop.
    pub fn keep(&mut self) {
        self.kept = true;
        if let Some(short) = &mut self._short {
            short.disable_cleanup(true);
        }
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        // Daemons first: a running one would start its app again.
        for member in &mut self.members {
            if let Some(mut daemon) = member.daemon.take() {
                // It may have exited already.
                let _ended = daemon.kill();
                let _reaped = daemon.wait();
            }
        }
        clean_up(&self.directory);
    }
}

/// Stops the daemons, proxies and app VMs that an earlier run has left below a directory.
pub fn clean_up(directory: &Path) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    let nodes: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    for node in &nodes {
        let identity = fs::read(node.join("daemon.json")).ok();
        if let Some(identity) = identity.and_then(|text| serde_json::from_slice::<ProcessId>(&text).ok()) {
            identity.signal(Signal::KILL, false);
        }
    }
    let states: Vec<PathBuf> = nodes.iter().map(|node| node.join("state")).collect();
    for app in states.iter().flat_map(|state| witness::app_processes(state)) {
        app.signal(Signal::KILL, true);
    }
    for left in states.iter().flat_map(|state| witness::leftover_processes(state)) {
        left.signal(Signal::KILL, false);
    }
    for state in &states {
        proxy::stop(state);
    }
}

/// The proxy takes the next two ports for failover, so no app may get them.
fn free_daemon_port(address: Ipv4Addr) -> anyhow::Result<u16> {
    let port = free_port(&[address])?;
    for _ in 0..2 {
        free_port(&[address])?;
    }
    Ok(port)
}

/// Below the cluster's directory if socket paths fit there, otherwise a short temporary one.
fn run_directory(directory: &Path) -> anyhow::Result<(PathBuf, Option<TempDir>)> {
    let run = directory.join("run");
    if run.as_os_str().len() + "/n9".len() <= MAX_RUN_DIRECTORY {
        return Ok((run, None));
    }
    let short = tempfile::Builder::new().prefix("relupd-").tempdir()?;
    Ok((short.path().to_owned(), Some(short)))
}

fn last_line(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    text.lines().next_back().unwrap_or("nothing was logged").to_owned()
}
