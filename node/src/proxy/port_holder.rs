//! Finds the program that has taken one of the proxy's ports. The daemon cannot see the processes of other users, but
//! `ss` tells anybody which control group a socket belongs to.

use super::config::Binding;
use relupd_sys::failure::LogFailure as _;
use std::fmt;
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(3);

const OWN_UNIT: &str = "relupd-proxy.service";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct PortHolder {
    port: u16,
    program: Option<String>,
    unit: Option<String>,
    uid: u32,
}

impl PortHolder {
    /// `None` if there is none, or if that cannot be found out.
    pub(super) async fn find(binding: Binding) -> Option<Self> {
        let mut command = Command::new("ss");
        command.args(["--no-header", "--listening", "--tcp", "--numeric", "--extended", "--processes"]);
        command.stdin(Stdio::null()).kill_on_drop(true);
        let what = "cannot list the programs that listen on this host";
        let output = timeout(TIMEOUT, command.output()).await.ok_or_debug(what)?.ok_or_debug(what)?;
        String::from_utf8_lossy(&output.stdout).lines().find_map(|line| Self::parse(line, binding))
    }

    /// A line is like `LISTEN 0 511 *:80 *:* users:(("nginx",pid=7,fd=6)) uid:33 cgroup:/system.slice/nginx.service`.
    fn parse(line: &str, binding: Binding) -> Option<Self> {
        let (host, port) = line.split_whitespace().nth(3)?.rsplit_once(':')?;
        let port = port.parse().ok()?;
        let ip = host.split('%').next()?.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let ip = ip.map(|ip| ip.to_canonical()).filter(|ip| !ip.is_unspecified());
        let collides = match binding {
            Binding::Public { .. } => [80, 443].contains(&port),
            Binding::Only(own) => {
                own.port() == port && (own.ip().is_unspecified() || ip.is_none_or(|ip| ip == own.ip()))
            }
        };
        let field = |name: &str| line.split_whitespace().find_map(|field| field.strip_prefix(name));
        let program = line.split('"').nth(1).map(str::to_owned);
        let group = field("cgroup:").and_then(|path| path.rsplit('/').next());
        let unit = group.filter(|name| name.contains('.')).map(str::to_owned);
        // Only the programs of the daemon's own user are named, and that is a proxy which the daemon has started.
        let is_own = program.as_deref() == Some("haproxy") || unit.as_deref() == Some(OWN_UNIT);
        let uid = field("uid:").and_then(|uid| uid.parse().ok()).unwrap_or_default();
        (collides && !is_own).then_some(Self { port, program, unit, uid })
    }

    /// An old kernel does not tell, and the socket may then be the proxy's own.
    pub(super) const fn is_named(&self) -> bool {
        self.program.is_some() || self.unit.is_some()
    }
}

impl fmt::Display for PortHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.program.as_ref().or(self.unit.as_ref()) {
            Some(name) => write!(f, "port {} is held by {name}", self.port),
            None => write!(f, "port {} is held by a program of user {}", self.port, self.uid),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_program_on_the_proxys_address_is_named() {
        let public = Binding::Public { has_ipv6: true };
        let only = Binding::Only("10.0.0.7:8080".parse().unwrap());
        for (binding, rest, expected) in [
            (
                public,
                "[::]:80 *:* cgroup:/system.slice/nginx.service",
                Some("port 80 is held by nginx.service"),
            ),
            (public, "*:443 *:* uid:33 cgroup:/", Some("port 443 is held by a program of user 33")),
            (public, "*:80 *:* cgroup:/system.slice/relupd-proxy.service", None),
            (public, "*:8080 *:* cgroup:/system.slice/nginx.service", None),
            (only, r#"0.0.0.0:8080 *:* users:(("nc",pid=7,fd=3))"#, Some("port 8080 is held by nc")),
            (only, r#"10.0.0.7:8080 *:* users:(("haproxy",pid=7,fd=3))"#, None),
            (only, "10.0.0.8%eth0:8080 *:*", None),
        ] {
            let found = PortHolder::parse(&format!("LISTEN 0 511 {rest}"), binding);
            assert_eq!(found.map(|holder| holder.to_string()).as_deref(), expected, "{rest}");
        }
    }
}
