//! A developer's git checkout, by default of the project in `chaos-tests/hello`, and a client of that app.

use crate::files::copy;
use crate::wait::is_under_nextest;
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

const PROJECT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../hello");
const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/usr/bin");

/// A VM that waits busily takes a core from the other tests. Suites that measure keep the defaults, as users do.
pub const NO_BUSY_WAIT: &str = "+sbwt none +sbwtdcpu none +sbwtdio none";

pub const GREETING: &str = "lib/greeting.ex";
pub const SPEC: &str = "relupd.app.toml";

#[derive(Debug)]
pub struct Checkout {
    /// Holds the project, and the developer's configuration and local cluster. Its `bin` comes first in `PATH`.
    pub home: PathBuf,
    pub directory: PathBuf,
    /// The daemon that commands use by default.
    pub socket: PathBuf,
    /// Commands run in the network and mounts of this process, and use no socket.
    pub machine: Option<u32>,
    relupctl: PathBuf,
}

impl Checkout {
    pub fn empty(home: &Path, relupctl: &Path) -> anyhow::Result<Self> {
        let (directory, socket) = (home.join("hello"), home.join("none.sock"));
        fs::create_dir_all(&directory)?;
        Ok(Self { home: home.to_owned(), directory, socket, machine: None, relupctl: relupctl.to_owned() })
    }

    pub async fn of_hello(home: &Path, relupctl: &Path) -> anyhow::Result<Self> {
        let checkout = Self::empty(home, relupctl)?;
        copy(Path::new(PROJECT), &checkout.directory).await?;
        if is_under_nextest() {
            fs::create_dir_all(checkout.directory.join("rel"))?;
            checkout.write("rel/vm.args.eex", &format!("{NO_BUSY_WAIT}\n"))?;
        }
        checkout.shell("git init -q").await?;
        checkout.commit("Greet visitors").await?;
        Ok(checkout)
    }

    pub fn program(&self, program: &Path) -> Command {
        let path =
            format!("{}/bin:{}:{TOOLS}", self.home.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(if self.machine.is_some() { Path::new("nsenter") } else { program });
        command.env_clear().envs([("PATH", &*path), ("LANG", "C.UTF-8")]).env("HOME", &self.home);
        if is_under_nextest() {
            command.env("ERL_AFLAGS", NO_BUSY_WAIT);
        }
        match self.machine {
            Some(pid) => command
                .args([&format!("--target={pid}"), "--net", "--mount", "env", "--chdir"])
                .args([&self.directory, program]),
            None => command.env("RELUPCTL_SOCKET", &self.socket),
        };
        command.current_dir(&self.directory).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Not started yet.
    #[must_use]
    pub fn command(&self, arguments: &str) -> Command {
        let mut command = self.program(&self.relupctl);
        command.args(arguments.split(' '));
        command
    }

    /// Runs relupctl, which must exit with `code`. Returns stderr and stdout, in that order.
    pub async fn expect(&self, code: i32, arguments: &str) -> anyhow::Result<String> {
        let output = self.command(arguments).output().await?;
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        ensure!(
            output.status.code() == Some(code),
            "relupctl {arguments} ended with {}:\n{text}",
            output.status
        );
        Ok(text)
    }

    pub async fn shell(&self, script: &str) -> anyhow::Result<String> {
        let output = self.program(Path::new("sh")).args(["-ec", script]).output().await?;
        ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
    }

    /// Returns the short ID.
    pub async fn commit(&self, subject: &str) -> anyhow::Result<String> {
        let commit = "git -c user.name=Developer -c user.email=developer@example.com commit -q --allow-empty";
        self.shell(&format!("git add -A; {commit} -m '{subject}'; git rev-parse --short=7 HEAD")).await
    }

    pub fn write(&self, file: &str, text: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.directory.join(file), text)?)
    }

    /// Commits a `config/runtime.exs` with these lines.
    pub async fn configure_at_boot(&self, lines: &str) -> anyhow::Result<()> {
        self.shell("mkdir config; echo 'import Config' > config/config.exs").await?;
        self.write("config/runtime.exs", &format!("import Config\n{lines}\n"))?;
        self.commit("Configure at boot").await.map(drop)
    }

    /// Build tools compare times in whole seconds, so the file is dated after the last build.
    pub fn edit(&self, file: &str, from: &str, to: &str) -> anyhow::Result<()> {
        let path = self.directory.join(file);
        let text = fs::read_to_string(&path)?;
        ensure!(text.contains(from), "{file} does not contain {from:?}");
        fs::write(&path, text.replacen(from, to, 1))?;
        let file = fs::File::options().write(true).open(path)?;
        Ok(file.set_modified(file.metadata()?.modified()? + std::time::Duration::from_secs(1))?)
    }

    /// Adds these lines of TOML to the spec, or replaces the values that it has for their keys.
    pub fn set_keys(&self, lines: &str) -> anyhow::Result<()> {
        let mut spec = fs::read_to_string(self.directory.join(SPEC))?.parse()?;
        merge(&mut spec, lines.parse()?);
        self.write(SPEC, &spec.to_string())
    }

    /// Changes a [`quick_spec`] with the first of these ports to restart as `init`'s spec for a web app does.
    pub fn overlap_behind_proxy(&self, ports: [u16; 2]) -> anyhow::Result<()> {
        let spec = fs::read_to_string(self.directory.join(SPEC))?;
        let spec = spec.replace(&format!("{}\"", ports[0]), "{{app.port}}\"");
        self.write(SPEC, &format!("{spec}upgrade.restart = 'overlap'\nproxy.ports = {ports:?}\n"))
    }
}

pub fn merge(spec: &mut toml::Table, keys: toml::Table) {
    for (name, value) in keys {
        match (spec.get_mut(&name), value) {
            (Some(toml::Value::Table(section)), toml::Value::Table(keys)) => merge(section, keys),
            (_, value) => drop(spec.insert(name, value)),
        }
    }
}

/// Stops the local cluster when dropped, because it outlives the commands that use it.
#[derive(Debug)]
pub struct Stopper<'c>(pub &'c Checkout);

impl Drop for Stopper<'_> {
    fn drop(&mut self) {
        let _or_stopped = self.0.command("local stop --purge").as_std_mut().output();
    }
}

/// A spec for the project that takes no time to bake. `first` are lines for the top level.
#[must_use]
pub fn quick_spec(first: &str, port: u16) -> String {
    format!(
        r#"name = "hello"
{first}
distribution.mode = "off"
environment = {{ ADDRESS = "{{{{node.address}}}}", PORT = "{port}" }}
health = {{ interval = "100ms", healthy_after = 1, unhealthy_after = 100, check = [{{ tcp = "{{{{node.address}}}}:{port}" }}] }}
upgrade.stateful = "hot"
upgrade.bake = "0s"
"#
    )
}

/// One connection to the app.
#[derive(Debug)]
pub struct Visitor(BufReader<TcpStream>);

impl Visitor {
    pub async fn connect(app: SocketAddr) -> anyhow::Result<Self> {
        Ok(Self(BufReader::new(
            TcpStream::connect(app).await.with_context(|| format!("cannot connect to {app}"))?,
        )))
    }

    pub async fn visit(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        self.0.write_all(b"\n").await?;
        ensure!(self.0.read_line(&mut line).await? > 0, "the connection was closed");
        Ok(line.trim_end().to_owned())
    }
}
