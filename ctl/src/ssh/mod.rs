//! Runs the system's `ssh`, so that the user's configuration, agent, jump hosts and host key checks apply.

mod destination;
pub(crate) mod posix;
mod settings;
mod sockets;

pub(crate) use destination::Destination;

use crate::identity::{FROM_VARIABLE, VARIABLE};
use relupd_core::{Message, message};
use serde::{Deserialize, Serialize};
use settings::Settings;
use std::fmt;
use std::io::{self, IsTerminal as _};
use std::process::Stdio;
use std::str::FromStr;
use tokio::process::Command;

pub(crate) fn missing() -> Message {
    message!("cannot run ssh"; hint: "install the OpenSSH client")
}

/// An ssh destination that can never be read as an option, or by a shell that a `ProxyCommand` starts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Host(String);

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Err("the host is empty".to_owned());
        }
        let url = text.strip_prefix("ssh://");
        let is_name = |name: &str, others: &str| {
            !name.is_empty()
                && !name.starts_with('-')
                && name.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
        };
        let (user, host) = match url.unwrap_or(text).rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, url.unwrap_or(text)),
        };
        let others = if url.is_some() { "._-:[]" } else { "._-:" };
        if !user.is_none_or(|user| is_name(user, "._-@")) || !is_name(host, others) {
            return Err(format!("{text:?} is not HOST, USER@HOST or ssh://USER@HOST:PORT"));
        }
        // An IPv6 address has more colons.
        if url.is_none() && host.matches(':').count() == 1 {
            return Err(format!("ssh takes a port only in a URL, such as ssh://{text}"));
        }
        Ok(Self(text.to_owned()))
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// Whether ssh may ask for a password, a passphrase or trust in a host key. Only one ssh at a time can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prompts {
    Never,
    Allowed,
}

impl Prompts {
    /// With prompts, it includes the time that the user takes to answer a jump host.
    const fn connect_timeout(self) -> &'static str {
        match self {
            Self::Never => "-oConnectTimeout=10",
            Self::Allowed => "-oConnectTimeout=120",
        }
    }
}

impl Host {
    /// `options` must not contain user input. Append the remote command, if any.
    pub(crate) fn command(&self, prompts: Prompts, options: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        if prompts == Prompts::Never {
            // BatchMode does not reach the ssh of a jump host, but the environment does.
            command.arg("-oBatchMode=yes").envs([("SSH_ASKPASS_REQUIRE", "force"), ("SSH_ASKPASS", "false")]);
            // In a console, Ctrl-C must not end the connection.
            command.process_group(0);
        }
        // Settings for interactive logins would garble the data.
        command.args(["-T", "-oRemoteCommand=none", "-oClearAllForwardings=yes", "-oPermitLocalCommand=no"]);
        command
            .args([prompts.connect_timeout(), "-oServerAliveInterval=10"])
            .args(options)
            .args(self.sharing());
        command.args(["--", &self.0]).env_remove(VARIABLE).env_remove(FROM_VARIABLE).kill_on_drop(true);
        command
    }

    /// The options that let all commands share one login. The user's own shared connection saves even that one.
    fn sharing(&self) -> Vec<String> {
        let settings = Settings::of(&self.0);
        if settings.keeps_connections() {
            return Vec::new();
        }
        match sockets::path(&self.0) {
            Some(path) if !settings.has_open_connection() => {
                let path = format!("-oControlPath={}", path.display());
                vec![path, "-oControlMaster=auto".to_owned(), "-oControlPersist=1h".to_owned()]
            }
            // As the master of the user's connection, relupctl would cut their other sessions when it exits.
            Some(_) | None => vec!["-oControlMaster=no".to_owned()],
        }
    }

    /// Logs in once more, without a shared connection, and returns ssh's own account of that. It is empty if ssh cannot run.
    pub(crate) async fn login_log(&self) -> String {
        let mut command = self.command(Prompts::Never, &["-v", "-oControlPath=none"]);
        let output = command.arg("true").stdin(Stdio::null()).output().await;
        String::from_utf8_lossy_owned(output.map(|output| output.stderr).unwrap_or_default())
    }

    /// Whether this process has a connection that further commands share.
    pub(crate) fn is_logged_in(&self) -> bool {
        sockets::path(&self.0).is_some_and(|path| path.exists())
    }

    pub(crate) fn is_behind_jump_host(&self) -> bool {
        let settings = Settings::of(&self.0);
        settings.get("proxyjump").or(settings.get("proxycommand")).is_some()
    }

    /// What the user's ssh configuration makes of this name.
    pub(crate) fn destination(&self) -> Option<Destination> {
        let settings = Settings::of(&self.0);
        Some(Destination {
            user: settings.get("user")?.to_owned(),
            name: settings.get("hostname")?.to_owned(),
            port: settings.get("port")?.parse().ok()?,
        })
    }
}

/// Whether somebody is at the terminal who could answer the prompt that this failure calls for.
pub(crate) fn can_ask(failure: &str) -> bool {
    // The last one is all that ssh reports when the login to a jump host fails.
    let signs = ["Host key verification failed", "Permission denied", "closed by UNKNOWN port"];
    io::stdin().is_terminal() && signs.iter().any(|sign| failure.contains(sign))
}

/// The last lines of a program's stderr, which name the cause, as one line.
pub(crate) fn last_lines(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(3)..].join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_never_an_option_or_shell_code() {
        for good in ["web", "root@203.0.113.7", "a.b@c.example@web-1", "2001:db8::1", "ssh://ada@[::1]:2222"]
        {
            assert_eq!(good.parse::<Host>().unwrap().to_string(), good);
        }
        let options = ["-oProxyCommand=x", "root@-oX", "-l@web", "ssh://-oX", "ssh://a@-oX"];
        for bad in options.into_iter().chain(["", "@web", "root@", "a b", "a;b", "$(a)", "a\nb", "web:22"]) {
            assert!(bad.parse::<Host>().is_err(), "{bad:?}");
        }
    }
}
