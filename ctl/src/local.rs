//! The private one-node cluster of `--local`: a daemon of the user's own for each project, on loopback.

use crate::connection::{Session, Target, answer};
use crate::error::Context as _;
use crate::output::OutputFormat;
use crate::project::tool::Tool;
use crate::project::{Project, Selected, merged};
use regex::Regex;
use relupd_core::format::Format;
use relupd_core::{bail, ensure, message};
use relupd_proto::api::v1;
use relupd_release::Digest;
use relupd_sys::durable::if_found;
use relupd_sys::program::haproxy;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, DirBuilder, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::net::UnixStream;
use toml::{Table, Value, toml};

pub(crate) const POLL: Duration = Duration::from_millis(50);
const RAISE_TIMEOUT: Duration = Duration::from_secs(30);

const CONFIGURATION: &str = "relupd.toml";

#[derive(Clone, Debug)]
pub(crate) struct Local {
    /// Holds the configuration, the state, the log and the release root.
    pub(crate) directory: PathBuf,
    /// Elsewhere, because a socket's path must be short, and a reboot must empty it.
    pub(crate) run: PathBuf,
}

impl Local {
    /// Returns the cluster of the build tool's project, wherever the spec is, so a command without `--spec` finds it too.
    pub(crate) fn of(project: Option<&Project>) -> anyhow::Result<Self> {
        let here = std::env::current_dir()?;
        let base = project.map_or(here.as_path(), Project::directory);
        let root = Tool::around(base)
            .or_else(|_| Tool::around(&here))
            .map_or_else(|_| base.to_owned(), |found| found.1);
        Ok(Self::at(all_directory()?.join(id(&root.canonicalize()?))))
    }

    /// Returns the local clusters of all of this user's projects.
    pub(crate) fn all() -> anyhow::Result<Vec<Self>> {
        Self::all_in(&all_directory()?)
    }

    fn all_in(directory: &Path) -> anyhow::Result<Vec<Self>> {
        let entries = if_found(fs::read_dir(directory))
            .with_context(|| format!("cannot read {}", directory.display()))?;
        entries.into_iter().flatten().map(|entry| Ok(Self::at(entry?.path()))).collect()
    }

    fn at(directory: PathBuf) -> Self {
        Self { run: Path::new("/tmp").join(format!("relupd-{}", id(&directory))), directory }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.run.join("relupd.sock")
    }

    /// The daemon's process ID, if it runs.
    pub(crate) async fn daemon(&self) -> Option<i32> {
        let peer = UnixStream::connect(self.socket()).await.ok()?.peer_cred().ok()?;
        if peer.uid() == rustix::process::geteuid().as_raw() { peer.pid() } else { None }
    }

    /// Where the daemon's proxy listens while an app is behind it.
    /// `None` before the first start, or if the file is unusable. The next start then chooses a new address.
    pub(crate) fn proxy_address(&self) -> Option<SocketAddr> {
        let configuration: Table =
            fs::read_to_string(self.directory.join(CONFIGURATION)).ok()?.parse().ok()?;
        configuration.get("proxy")?.get("listen")?.as_str()?.parse().ok()
    }

    /// The proxy's master process, unless its number now belongs to another program.
    /// Also `None` if that cannot be established, so that no other process is taken for it.
    pub(crate) fn proxy(&self) -> Option<Pid> {
        let file = self.run.join("proxy.pid");
        let pid: i32 = fs::read_to_string(&file).ok()?.trim().parse().ok()?;
        let arguments = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let is_own =
            arguments.split(|byte| *byte == 0).any(|word| word == file.as_os_str().as_encoded_bytes());
        if is_own { Pid::from_raw(pid) } else { None }
    }

    /// The spec that the local cluster gets.
    pub(crate) fn select(&self, project: &Project) -> anyhow::Result<Selected> {
        let selected = self.adapt(project)?;
        if haproxy().is_some() { Ok(selected) } else { without_proxy(selected) }
    }

    /// Whether the project asks for the proxy on this machine, even if it cannot have it.
    pub(crate) fn wants_proxy(&self, project: &Project) -> bool {
        self.adapt(project).is_ok_and(|selected| selected.spec.is_behind_proxy())
    }

    /// Adapts the spec to this machine. It drops what belongs to real hosts or could reach them, and shortens the waits.
    fn adapt(&self, project: &Project) -> anyhow::Result<Selected> {
        let root = self.directory.join("root").display().to_string();
        project.select_local(|mut spec| {
            for key in ["user", "packages", "nodes", "service", "hooks", "distribution"] {
                spec.remove(key);
            }
            let nested = [
                ("build", "host"),
                ("health", "restart_stuck"),
                ("upgrade", "canary_bake"),
                ("upgrade", "gates"),
                ("upgrade", "promote"),
                ("upgrade", "window"),
                ("proxy", "allow"),
                ("proxy", "domains"),
                ("proxy", "failover"),
                ("proxy", "https"),
                ("proxy", "password"),
                ("proxy", "redirects"),
                ("proxy", "services"),
                ("proxy", "trusted"),
            ];
            for (section, key) in nested {
                if let Some(Value::Table(section)) = spec.get_mut(section) {
                    section.remove(key);
                }
            }
            // Phoenix rejects the websockets of pages from any other host.
            let sets_host = spec.get("environment").is_some_and(|all| all.get("PHX_HOST").is_some());
            if spec.contains_key("proxy") && (sets_host || has_phoenix(project)) {
                spec = merged(spec, toml! { environment.PHX_HOST = "localhost" });
            }
            let own = toml! {
                root = root
                distribution.mode = "off"
                health.restart_after = "never"
                health.interval = "1s"
                health.unhealthy_after = 10
                upgrade.bake = "3s"
            };
            merged(spec, own)
        })
    }

    /// Starts the daemon and its apps, unless it runs.
    pub(crate) async fn start(&self, format: OutputFormat) -> anyhow::Result<()> {
        let program = program()?;
        for directory in [&self.directory, &self.run] {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
            let is_own = fs::symlink_metadata(directory)?.uid() == rustix::process::geteuid().as_raw();
            ensure!(is_own, "{} belongs to another user", directory.display(); hint: "have it removed");
        }
        let daemon = self.daemon().await.and_then(Pid::from_raw);
        let is_started = daemon.is_none();
        // A daemon reads its configuration only when it starts. Its apps keep running meanwhile.
        let is_outdated = !is_started && haproxy().is_some() && self.proxy_address().is_none();
        if is_outdated && let Some(daemon) = daemon {
            terminate(daemon).await?;
        }
        if is_started || is_outdated {
            self.spawn(&program).await?;
        }
        let session = Session::open(Target::Socket(self.socket()), format, false, None).await?;
        match answer(session.cluster().init_cluster(v1::InitClusterRequest {}).await) {
            Err(error) if !error.has_code("already-member") => return Err(error.into()),
            Ok(_) | Err(_) => {}
        }
        if is_started {
            wait_until_live(&session).await?;
            format.note(format!("started a local cluster in {}", self.directory.display()));
            let apps = answer(session.apps().list_apps(v1::ListAppsRequest {}).await)?.apps;
            for v1::App { name, .. } in apps.into_iter().filter(|app| !app.running) {
                answer(session.apps().start_app(v1::StartAppRequest { name, without_lease: false }).await)?;
            }
        }
        Ok(())
    }

    async fn spawn(&self, program: &Path) -> anyhow::Result<()> {
        let (configuration, log) = (self.directory.join(CONFIGURATION), self.directory.join("relupd.log"));
        fs::write(&configuration, self.configuration()?.to_string())?;
        let mut command = Command::new(program);
        command.arg("--config").arg(configuration).current_dir(&self.directory).stdin(Stdio::null());
        // Its own process group keeps it running after Ctrl-C. It must not take itself for a systemd unit.
        command
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .process_group(0)
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let mut daemon = command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        while self.daemon().await.is_none() {
            if daemon.try_wait()?.is_some() {
                bail!("the local relupd exited: {}", fs::read_to_string(&log).unwrap_or_default().trim_end());
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    fn configuration(&self) -> anyhow::Result<Table> {
        // The proxy keeps its address, and so the app its URL, unless another program has taken it.
        let kept = self
            .proxy_address()
            .filter(|address| self.proxy().is_some() || TcpListener::bind(address).is_ok());
        let mut free = (0..100)
            .filter_map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()?.local_addr().ok())
            .filter(|address| Some(*address) != kept && UdpSocket::bind(address).is_ok());
        let own = free.next().context("cannot find a free port on 127.0.0.1")?;
        let proxy = kept.or_else(|| haproxy().and_then(|_| free.find(|address| *address != own)));
        let listen = own.to_string();
        let [state, run, roots] = [self.directory.join("state"), self.run.clone(), self.directory.clone()]
            .map(|path| path.display().to_string());
        let mut configuration = toml! {
            listen = listen
            state_dir = state
            run_dir = run
            node.name = "local"
            metrics.listen = "off"
            releases.roots = [roots]
        };
        if let Some(address) = proxy.map(|address| address.to_string()) {
            configuration.extend(toml! { proxy.listen = address });
        }
        Ok(configuration)
    }
}

fn has_phoenix(project: &Project) -> bool {
    let has_it = |file| {
        fs::read_to_string(project.directory().join(file)).is_ok_and(|text| text.contains(":phoenix,"))
    };
    ["mix.exs", "mix.lock"].into_iter().any(has_it)
}

/// Makes an app that is behind the proxy serve directly, on the port of slot a.
fn without_proxy(selected: Selected) -> anyhow::Result<Selected> {
    if !selected.spec.is_behind_proxy() {
        return Ok(selected);
    }
    let Some(port) = selected.spec.listen.as_ref().map(|listen| listen.ports[0]) else { return Ok(selected) };
    let mut table: Table = selected.text.parse()?;
    // relupd sets these only behind the proxy.
    let environment = selected.spec.environment;
    if !environment.values().any(|value| value.contains("app.port")) {
        table = merged(toml! { environment.PORT = "{{app.port}}" }, table);
    }
    if environment.contains_key("PHX_HOST") {
        table = merged(toml! { environment.PHX_SERVER = "true" }, table);
    }
    table.remove("proxy");
    if let Some(Value::Table(upgrade)) = table.get_mut("upgrade") {
        upgrade.remove("restart");
        upgrade.remove("drain");
    }
    let text = Regex::new(r"\{\{\s*app\.port\s*\}\}")?
        .replace_all(&table.to_string(), port.to_string())
        .into_owned();
    Ok(Selected { spec: relupd_core::spec::read(&text)?, text, build: selected.build })
}

/// Sends SIGTERM to the process, and returns once it has exited.
pub(crate) async fn terminate(process: Pid) -> anyhow::Result<()> {
    match kill_process(process, Signal::TERM) {
        Ok(()) | Err(Errno::SRCH) => {}
        Err(error) => return Err(error.into()),
    }
    while is_running(process) {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

fn all_directory() -> anyhow::Result<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    Ok(state
        .context(message!("cannot place the local cluster"; hint: "set HOME or XDG_STATE_HOME"))?
        .join("relupctl/local"))
}

fn id(path: &Path) -> String {
    Digest::of(path.as_os_str().as_encoded_bytes()).short()
}

/// Waits until the daemon has raised an old format, before which it takes no commands.
async fn wait_until_live(session: &Session) -> anyhow::Result<()> {
    let raised = async {
        loop {
            let status = answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?;
            if status.cluster.is_some_and(|cluster| cluster.format >= Format::OLDEST_LIVE.0.into()) {
                return anyhow::Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
    };
    let timed_out =
        |_| message!("the local relupd has not raised its format"; hint: "see `relupctl status --local`");
    tokio::time::timeout(RAISE_TIMEOUT, raised).await.map_err(timed_out)?
}

#[cfg(target_os = "linux")]
fn program() -> anyhow::Result<PathBuf> {
    let beside = std::env::current_exe().map(|own| own.with_file_name("relupd")).ok();
    beside.filter(|path| path.is_file()).or_else(|| relupd_sys::program::on_path("relupd")).context(message!(
        "--local needs the relupd program, which is neither next to relupctl nor on the PATH";
        hint: "install relupd's Debian package, or run `cargo install` for both relupd and relupctl"
    ))
}

#[cfg(not(target_os = "linux"))]
fn program() -> anyhow::Result<PathBuf> {
    bail!("--local needs Linux"; hint: "use a Linux VM, or a host from `relupctl setup`")
}

/// Whether the process runs. Unlike a signal, this does not count a zombie.
#[cfg(target_os = "linux")]
fn is_running(process: Pid) -> bool {
    fs::read_link(format!("/proc/{}/exe", process.as_raw_nonzero())).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn is_running(process: Pid) -> bool {
    rustix::process::test_kill_process(process).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::tests::project;
    use relupd_core::spec::ServiceKind;

    #[test]
    fn a_local_spec_has_nothing_of_the_real_hosts() {
        let project = project(
            "root = '/opt/shop'\nuser = 'shop'\nnodes.labels.role = 'web'\nservice.kind = 'systemd'\nbuild.host = 'ci'\n\
             upgrade.window = ['Sun 03:00-04:00 UTC']\nupgrade.canary_bake = '30s'\n\
             hooks.before_stop = ['/bin/balancer']\n[env.production]\nenvironment.A = '1'\n[env.local]\nupgrade.bake = '7s'",
        );
        let Selected { spec, build, .. } =
            Local { directory: "/home/a/state".into(), run: PathBuf::new() }.select(&project).unwrap();
        assert_eq!(
            (&*spec.root, spec.user, spec.service, build.host),
            ("/home/a/state/root", None, ServiceKind::Child, None)
        );
        assert!(
            spec.placement.is_empty()
                && spec.environment.is_empty()
                && spec.programs.hooks.before_stop.is_empty()
        );
        assert!(spec.upgrade.window.is_empty());
        assert_eq!((spec.upgrade.bake.as_secs(), spec.upgrade.canary_bake), (7, None));
    }

    const PROXIED: &str = "proxy = { domains = ['shop.org'], ports = [4001, 4002], https.accept_terms = true }\n\
        environment = { PHX_HOST = 'shop.org', PORT = '{{ app.port }}' }\n\
        health.check = [{ tcp = '127.0.0.1:{{app.port}}' }]\nupgrade = { restart = 'overlap', drain = '5s' }";

    #[test]
    fn a_proxied_app_is_served_as_localhost() {
        let Selected { spec, .. } = Local::at("/state".into()).adapt(&project(PROXIED)).unwrap();
        assert_eq!(spec.environment["PHX_HOST"], "localhost");
        assert!(spec.upgrade.overlap.is_some() && spec.proxy.unwrap().domains.is_empty());
    }

    #[test]
    fn without_haproxy_the_app_serves_on_its_first_port() {
        let proxied = Local::at("/state".into()).adapt(&project(PROXIED)).unwrap();
        let Selected { spec, text, .. } = without_proxy(proxied).unwrap();
        assert_eq!(spec.environment["PORT"], "4001");
        assert!(spec.listen.is_none() && text.contains("127.0.0.1:4001"), "{text}");
    }

    #[test]
    fn the_proxy_keeps_its_address_unless_that_is_taken() {
        let directory = tempfile::tempdir().unwrap();
        let local = Local::at(directory.path().to_owned());
        let next = |address: SocketAddr| {
            let file = directory.path().join(CONFIGURATION);
            fs::write(&file, format!("proxy.listen = '{address}'")).unwrap();
            fs::write(&file, local.configuration().unwrap().to_string()).unwrap();
            local.proxy_address()
        };
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = taken.local_addr().unwrap();
        assert_ne!(next(address), Some(address));
        // Port 0 can always be bound, so this does not race with other tests.
        let free = (Ipv4Addr::LOCALHOST, 0).into();
        assert_eq!(next(free), Some(free));
    }

    #[test]
    fn an_unreadable_directory_does_not_pass_as_having_no_clusters() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("local");
        assert!(Local::all_in(&path).unwrap().is_empty());
        fs::write(&path, "").unwrap();
        assert!(Local::all_in(&path).is_err());
    }
}
