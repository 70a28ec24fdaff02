//! Finds security exposures in and around an app's VM. The facts come from the kernel and the VM, never from the
//! configuration. Evaluating them has no side effects.

pub mod ports;
pub mod report;
pub mod runtime;
pub mod sockets;

use crate::launcher::inspect::ProcessFacts;
use relupd_core::spec::{ListenBy, Listening};
use sockets::ListeningSocket;
use std::collections::BTreeSet;
use std::path::PathBuf;

pub(crate) const CLOSE_DISTRIBUTION: &str =
    "set `mode = \"tls\"` or `\"off\"` under [distribution] in the app's spec, and roll it out";

/// The maximum number of files that a finding lists.
const MAX_LISTED: usize = 3;

#[derive(Clone, Debug)]
pub struct VmFacts {
    pub process: ProcessFacts,
    /// The error explains why the VM did not report it.
    pub distribution: Result<DistributionFacts, String>,
    /// The `[listen]` or `[proxy]` that the VM was started with. The error explains why it did not report that.
    pub listening: Result<Option<Listening>, String>,
}

#[derive(Clone, Debug)]
pub struct DistributionFacts {
    /// Ports without TLS.
    pub plain: Vec<u16>,
    pub tls: Vec<u16>,
    /// Whether TLS requires a certificate from both sides.
    pub verifies: bool,
    pub cookie: CookieStrength,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CookieStrength {
    Template,
    Short,
    Strong,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exposure {
    /// A machine-readable identifier.
    pub code: &'static str,
    pub text: String,
    pub remedy: String,
}

impl Exposure {
    fn new(code: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { code, text: text.into(), remedy: remedy.into() }
    }
}

impl VmFacts {
    /// Findings that let an attacker run code in the VM, or make that easier.
    #[must_use]
    pub fn open_distribution(&self) -> Vec<Exposure> {
        let known = self.distribution.as_ref().ok();
        if !known.map_or(self.process.is_named, |known| !known.plain.is_empty() || !known.tls.is_empty()) {
            return Vec::new();
        }
        let mut found = Vec::new();
        let mut add = |code, text: String| found.push(Exposure::new(code, text, CLOSE_DISTRIBUTION));
        if let Some(known) = known {
            for socket in &self.process.sockets {
                let (address, is_of) =
                    (socket.address, |ports: &[u16]| ports.iter().any(|port| socket.is_open_on(*port)));
                if is_of(&known.plain) {
                    add("plain-distribution", format!("distribution listens on {address} without TLS"));
                } else if is_of(&known.tls) && !known.verifies {
                    add(
                        "unverified-distribution",
                        format!("distribution on {address} does not verify both sides"),
                    );
                }
            }
            match known.cookie {
                CookieStrength::Template => {
                    add("template-cookie", "the cookie is a default or easy to guess".to_owned())
                }
                CookieStrength::Short => {
                    add("short-cookie", "the cookie has fewer than 20 characters".to_owned())
                }
                CookieStrength::Strong => {}
            }
        }
        if self.process.shows_cookie {
            add("cookie-in-arguments", "any user on the host can read the cookie with `ps`".to_owned());
        }
        found
    }

    /// The sockets at which clients can reach a proxied app directly.
    fn open_past_proxy(&self, is_closed: impl Fn(u16) -> bool) -> Vec<Exposure> {
        let Ok(Some(Listening { by: ListenBy::Proxy, ports, .. })) = &self.listening else {
            return Vec::new();
        };
        let remedy = "run `relupctl setup --close-ports` in the app's project, or make the app listen on 127.0.0.1; \
                      the audit does not inspect other firewalls";
        let is_open = |socket: &&ListeningSocket| {
            ports.iter().any(|port| socket.is_open_on(*port) && !is_closed(*port))
        };
        let open = self.process.sockets.iter().filter(is_open);
        open.map(|ListeningSocket { address, .. }| {
            let text = format!(
                "the app listens on {address}, and relupd's nftables table is not loaded or lacks that port, so \
                 clients may bypass the proxy and forge X-Forwarded-* headers"
            );
            Exposure::new("proxy-bypass", text, remedy)
        })
        .collect()
    }

    /// Files that other users on the host can read.
    #[must_use]
    pub fn open_files(&self) -> Vec<Exposure> {
        let finding = |code, what: &str, paths: &BTreeSet<PathBuf>| {
            let text = format!("any user on the host can read {what}: {}", list_paths(paths)?);
            let remedy =
                "assign the files to the app's group, run `chmod o-r` on them, and rotate their secrets";
            Some(Exposure::new(code, text, remedy))
        };
        let dumps = finding("readable-dump", "crash dumps", &self.process.public_dumps);
        dumps
            .into_iter()
            .chain(finding("readable-configuration", "configuration", &self.process.public_configuration))
            .collect()
    }
}

/// Names the first few paths and counts the rest. `None` if there are none.
pub(crate) fn list_paths<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Option<String> {
    let paths: Vec<_> = paths.into_iter().map(|path| path.to_string_lossy()).collect();
    match paths.len() {
        0 => None,
        1..=MAX_LISTED => Some(paths.join(", ")),
        count => Some(format!("{} and {} more", paths[..MAX_LISTED].join(", "), count - MAX_LISTED)),
    }
}

/// `sockets` are epmd's sockets.
#[must_use]
pub fn open_epmd(sockets: &[ListeningSocket]) -> Option<Exposure> {
    let open = sockets.iter().find(|socket| socket.is_open_on(socket.address.port()))?.address;
    let remedy =
        "stop it with `pkill -x epmd` once no app needs it, or start it with ERL_EPMD_ADDRESS=127.0.0.1";
    Some(Exposure::new("open-epmd", format!("epmd exposes node names and ports on {open}"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn only_a_proxied_apps_own_port_on_a_reachable_address_bypasses_the_proxy() {
        for (by, address, expected) in [
            (ListenBy::Proxy, "0.0.0.0:4001", 1),
            (ListenBy::Proxy, "[::]:4002", 1),
            (ListenBy::Proxy, "10.0.0.5:4001", 1),
            (ListenBy::Proxy, "127.0.0.1:4001", 0),
            (ListenBy::Proxy, "[::1]:4001", 0),
            (ListenBy::Proxy, "0.0.0.0:9568", 0),
            (ListenBy::Redirect, "0.0.0.0:4001", 0),
        ] {
            let socket =
                ListeningSocket { is_udp: false, address: address.parse().unwrap(), uid: 0, inode: 0 };
            let listening = Listening {
                address: "127.0.0.1:4001".parse().unwrap(),
                by,
                ports: [4001, 4002],
                of_b: BTreeMap::new(),
            };
            let facts = VmFacts {
                process: ProcessFacts { sockets: vec![socket], ..ProcessFacts::default() },
                distribution: Err(String::new()),
                listening: Ok(Some(listening)),
            };
            assert_eq!(facts.open_past_proxy(|_| false).len(), expected, "{by:?} on {address}");
            assert_eq!(facts.open_past_proxy(|_| true), []);
        }
    }
}
