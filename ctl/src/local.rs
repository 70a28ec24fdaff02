//! The private one-node cluster of `--local`: a daemon of the user's own for each project, on loopback.

use crate::connection::{Session, Target, answer};
use crate::error::Context as _;
use crate::output::OutputFormat;
use crate::project::tool::Tool;
use crate::project::{Project, Selected, merged};
use relupd_core::{bail, ensure, message};
use relupd_proto::api::v1;
use relupd_release::Digest;
use rustix::process::Pid;
use std::fs::{self, DirBuilder, File};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::net::UnixStream;
use toml::{Table, Value, toml};

pub(crate) const POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub(crate) struct Local {
    /// Holds the configuration, the state, the log and the release root.
    pub(crate) directory: PathBuf,
    /// Elsewhere, because a socket's path must be short, and a reboot must empty it.
    pub(crate) run: PathBuf,
}

impl Local {
    /// It belongs to the mix or rebar3 project, wherever the spec is, so that a command without `--spec` finds it too.
    pub(crate) fn of(project: Option<&Project>) -> anyhow::Result<Self> {
        let here = std::env::current_dir()?;
        let base = project.map_or(here.as_path(), Project::directory);
        let root = Tool::around(base)
            .or_else(|_| Tool::around(&here))
            .map_or_else(|_| base.to_owned(), |found| found.1);
        Ok(Self::at(all_directory()?.join(id(&root.canonicalize()?))))
    }

    /// Those of all of this user's projects.
    pub(crate) fn all() -> anyhow::Result<Vec<Self>> {
        let entries = fs::read_dir(all_directory()?).into_iter().flatten();
        entries.map(|entry| Ok(Self::at(entry?.path()))).collect()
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
        peer.pid().filter(|_| peer.uid() == rustix::process::geteuid().as_raw())
    }

    /// Leaves out whatever belongs to real hosts or could reach them, and does not keep the user waiting.
    pub(crate) fn select(&self, project: &Project) -> anyhow::Result<Selected> {
        let root = self.directory.join("root").display().to_string();
        project.select_local(|mut spec| {
            for key in ["user", "nodes", "service", "hooks", "distribution"] {
                spec.remove(key);
            }
            let nested =
                [("build", "host"), ("upgrade", "gates"), ("upgrade", "promote"), ("upgrade", "window")];
            for (section, key) in nested {
                if let Some(Value::Table(section)) = spec.get_mut(section) {
                    section.remove(key);
                }
            }
            let own = toml! {
                root = root
                distribution.mode = "off"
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
        let is_started = self.daemon().await.is_none();
        if is_started {
            self.spawn(&program).await?;
        }
        let session = Session::open(Target::Socket(self.socket()), format, false, None).await?;
        match answer(session.cluster().init_cluster(v1::InitClusterRequest {}).await) {
            Err(error) if !error.has_code("already-member") => return Err(error.into()),
            Ok(_) | Err(_) => {}
        }
        if is_started {
            format.note(format!("started a local cluster in {}", self.directory.display()));
            let apps = answer(session.apps().list_apps(v1::ListAppsRequest {}).await)?.apps;
            for v1::App { name, .. } in apps.into_iter().filter(|app| !app.running) {
                answer(session.apps().start_app(v1::StartAppRequest { name }).await)?;
            }
        }
        Ok(())
    }

    async fn spawn(&self, program: &Path) -> anyhow::Result<()> {
        let (configuration, log) = (self.directory.join("relupd.toml"), self.directory.join("relupd.log"));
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
        let is_free = |listener: &TcpListener| {
            listener.local_addr().is_ok_and(|address| UdpSocket::bind(address).is_ok())
        };
        let free = (0..100).filter_map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()).find(is_free);
        let listen = free.context("cannot find a free port on 127.0.0.1")?.local_addr()?.to_string();
        let [state, run, roots] = [self.directory.join("state"), self.run.clone(), self.directory.clone()]
            .map(|path| path.display().to_string());
        Ok(toml! {
            listen = listen
            state_dir = state
            run_dir = run
            node.name = "local"
            metrics.listen = "off"
            releases.roots = [roots]
        })
    }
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

#[cfg(target_os = "linux")]
fn program() -> anyhow::Result<PathBuf> {
    let beside = std::env::current_exe().map(|own| own.with_file_name("relupd")).ok();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|directory| directory.join("relupd"));
    beside.into_iter().chain(on_path).find(|path| path.is_absolute() && path.is_file()).context(message!(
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
pub(crate) fn is_running(process: Pid) -> bool {
    fs::read_link(format!("/proc/{}/exe", process.as_raw_nonzero())).is_ok()
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn is_running(process: Pid) -> bool {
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
             upgrade.window = ['Sun 03:00-04:00 UTC']\n\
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
        assert_eq!(spec.upgrade.bake.as_secs(), 7);
    }
}
