//! Runs scripts as root on a host. They share one ssh connection, so the user is asked for a passphrase at most once.

use super::posix;
use crate::commands::hidden::hidden_line;
use crate::connection::DEFAULT_SOCKET;
use crate::error::{Context as _, describe};
use crate::ssh::{self, Host, Prompts};
use relupd_core::{Message, bail, ensure, message};
use std::fs::Permissions;
use std::io::{self, IsTerminal as _};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Child;

/// Longer than any step, including a wait for dpkg's lock.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);

/// Prints where ssh arrived, and how to become root.
const LOGIN: &str = r#"echo "$SSH_CONNECTION" | cut -d ' ' -f 3
if [ "$(id -u)" = 0 ]; then echo root
elif ! command -v sudo >/dev/null; then echo none
elif sudo -k -n true 2>/dev/null; then echo sudo
else echo password; fi"#;

enum Privilege {
    /// Scripts run as the user who logged in.
    Own,
    Sudo,
    /// sudo reads this from the first line of stdin.
    Password(String),
}

pub(crate) struct Shell {
    pub(crate) host: Host,
    /// The host's address that ssh connected to.
    pub(super) arrival: Option<IpAddr>,
    privilege: Privilege,
    /// Holds the socket of the shared connection.
    control: TempDir,
}

impl Shell {
    pub(crate) fn new(host: Host) -> anyhow::Result<Self> {
        // A socket's path must be short, which $TMPDIR on macOS is not.
        let mut directory = tempfile::Builder::new();
        let directory = directory.prefix("relupctl-").permissions(Permissions::from_mode(0o700));
        let control = directory.tempdir_in("/tmp").context("cannot create a directory in /tmp")?;
        Ok(Self { host, arrival: None, privilege: Privilege::Own, control })
    }

    /// Returns whether sudo still needs a password.
    pub(crate) async fn log_in(&mut self, prompts: Prompts) -> anyhow::Result<bool> {
        let output = finish(self.spawn(prompts, LOGIN, &[])?, &[]).await.with_context(|| {
            message!("cannot log in"; hint: "check that the host is up, and that `ssh {}` works", self.host)
        })?;
        self.arrival = output.lines().next().and_then(|address| address.parse().ok());
        match output.lines().last().unwrap_or_default() {
            "root" => Ok(false),
            "sudo" => {
                self.privilege = Privilege::Sudo;
                Ok(false)
            }
            "password" => Ok(true),
            _ => bail!("cannot become root: sudo is not installed"; hint: "install it, or log in as root"),
        }
    }

    /// Asks the user for whatever a login without prompts has lacked.
    pub(crate) async fn finish_login(&mut self, first_try: anyhow::Result<bool>) -> anyhow::Result<()> {
        let needs_password = match first_try {
            Err(error) if ssh::can_ask(&describe(&error).text) => self.log_in(Prompts::Allowed).await?,
            other => other?,
        };
        if needs_password { self.ask_for_password().await } else { Ok(()) }
    }

    /// Runs a script without input. If the shared connection has ended, ssh may ask the user again.
    pub(crate) async fn run_or_ask(&mut self, script: &str, arguments: &[&str]) -> anyhow::Result<String> {
        match self.run(script, arguments, &[]).await {
            Err(error) if ssh::can_ask(&describe(&error).text) => {
                self.privilege = Privilege::Own;
                self.finish_login(Err(error)).await?;
                self.run(script, arguments, &[]).await
            }
            other => other,
        }
    }

    /// Asks for this host's own password: one host must not learn another's.
    async fn ask_for_password(&mut self) -> anyhow::Result<()> {
        ensure!(
            io::stdin().is_terminal(),
            "cannot become root: sudo needs a password, but stdin is not a terminal";
            hint: "run this in a terminal, allow sudo without a password, or log in as root"
        );
        let password = hidden_line(&format!("sudo password for {}: ", self.host)).await?;
        self.privilege = Privilege::Password(password.unwrap_or_default());
        match self.run("true", &[], &[]).await {
            Err(error) if error.to_string().contains("incorrect password") => {
                bail!("cannot become root: sudo rejected the password"; hint: "run this command again")
            }
            checked => checked.map(drop).context(message!(
                "cannot become root"; hint: "allow this user to use sudo"
            )),
        }
    }

    /// Returns the script's output. Other users of both machines can read `arguments`, so secrets go in `input`.
    pub(crate) async fn run(&self, script: &str, arguments: &[&str], input: &[u8]) -> anyhow::Result<String> {
        finish(self.start(script, arguments).await?, input).await
    }

    /// Runs the host's relupctl on the host's own daemon.
    pub(crate) async fn relupctl(&self, arguments: &[&str], input: &[u8]) -> anyhow::Result<String> {
        self.run(r#"exec relupctl "$@""#, &[&["--socket", DEFAULT_SOCKET], arguments].concat(), input).await
    }

    /// The script's own output starts after the first NUL.
    pub(super) async fn start(&self, script: &str, arguments: &[&str]) -> anyhow::Result<Child> {
        let mut ssh = self.spawn(Prompts::Never, script, arguments)?;
        if let (Privilege::Password(password), Some(stdin)) = (&self.privilege, &mut ssh.stdin) {
            // If ssh has failed, its own message explains why.
            let _or_closed = stdin.write_all(format!("{password}\n").as_bytes()).await;
        }
        Ok(ssh)
    }

    fn spawn(&self, prompts: Prompts, script: &str, arguments: &[&str]) -> anyhow::Result<Child> {
        let sudo = match self.privilege {
            Privilege::Own => "",
            Privilege::Sudo => "sudo -n ",
            Privilege::Password(_) => "sudo -k -S -p '' ",
        };
        // The NUL sets the output apart from whatever the user's shell prints when it starts.
        let script = format!("printf '\\0'; export LC_ALL=C.UTF-8 PATH=\"$PATH:/usr/sbin:/sbin\"\n{script}");
        let shared = ["-oControlMaster=auto", "-oControlPersist=300", &self.control_path()];
        let options = [&shared[..], &[prompts.connect_timeout(), "-oServerAliveInterval=10"]].concat();
        let mut command = self.host.command(prompts, &options);
        command.arg(format!("{sudo}{}", posix::command(&script, arguments)));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().with_context(ssh::missing)
    }

    fn control_path(&self) -> String {
        format!("-oControlPath={}/ssh", self.control.path().display())
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let mut exit = self.host.command(Prompts::Never, &[&self.control_path(), "-Oexit"]).into_std();
        // Otherwise the connection ends with ControlPersist.
        let _or_never_opened = exit.stdin(Stdio::null()).output();
    }
}

pub(super) async fn finish(mut ssh: Child, input: &[u8]) -> anyhow::Result<String> {
    let stdin = ssh.stdin.take();
    let write = async move {
        if let Some(mut stdin) = stdin {
            // A script that fails early closes its input, and its own message explains why.
            let _or_closed = stdin.write_all(input).await;
        }
    };
    let both = tokio::time::timeout(STEP_TIMEOUT, async { tokio::join!(write, ssh.wait_with_output()).1 });
    let output = both.await.ok().context("timed out")??;
    if !output.status.success() {
        let cause = ssh::last_lines(&output.stderr);
        ensure!(!cause.is_empty(), "ssh ended with {}", output.status);
        return Err(Message::from_line(cause.trim_start_matches("error: ")).into());
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.split_once('\0').context("the host ran another command than the one given")?.1.to_owned())
}
