//! Finds what is open in an app's VM and around it. Facts come from the kernel and from the VM, never from what a
//! configuration intends. Judging them is PURE.

pub mod data_files;
pub mod report;
pub mod runtime;
pub mod sockets;

use crate::launcher::inspect::ProcessFacts;
use sockets::ListeningSocket;
use std::collections::BTreeSet;
use std::path::PathBuf;

pub(crate) const CLOSE_DISTRIBUTION: &str =
    "set `mode = \"tls\"` or `\"off\"` in [distribution] of the app's spec, and roll it out";

/// Files that a finding names.
const NAMED: usize = 3;

#[derive(Clone, Debug)]
pub struct VmFacts {
    pub process: ProcessFacts,
    /// Or why the VM did not tell.
    pub distribution: Result<DistributionFacts, String>,
}

#[derive(Clone, Debug)]
pub struct DistributionFacts {
    /// Ports.
    pub plain: Vec<u16>,
    pub tls: Vec<u16>,
    /// Whether TLS asks both sides for a certificate.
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
pub struct Opening {
    /// For programs.
    pub code: &'static str,
    pub text: String,
    pub remedy: String,
}

impl Opening {
    fn new(code: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { code, text: text.into(), remedy: remedy.into() }
    }
}

impl VmFacts {
    /// What lets strangers run code in the VM, or helps them to.
    #[must_use]
    pub fn open_distribution(&self) -> Vec<Opening> {
        let told = self.distribution.as_ref().ok();
        if !told.map_or(self.process.is_named, |told| !told.plain.is_empty() || !told.tls.is_empty()) {
            return Vec::new();
        }
        let mut found = Vec::new();
        let mut add = |code, text: String| found.push(Opening::new(code, text, CLOSE_DISTRIBUTION));
        if let Some(told) = told {
            for socket in &self.process.sockets {
                let (address, is_of) =
                    (socket.address, |ports: &[u16]| ports.iter().any(|port| socket.is_open_on(*port)));
                if is_of(&told.plain) {
                    add("plain-distribution", format!("distribution listens on {address} without TLS"));
                } else if is_of(&told.tls) && !told.verifies {
                    add(
                        "unverified-distribution",
                        format!("distribution on {address} does not verify both sides"),
                    );
                }
            }
            match told.cookie {
                CookieStrength::Template => {
                    add("template-cookie", "the cookie is a template's, or easy to guess".to_owned())
                }
                CookieStrength::Short => {
                    add("short-cookie", "the cookie has fewer than 20 characters".to_owned())
                }
                CookieStrength::Strong => {}
            }
        }
        if self.process.shows_cookie {
            add("cookie-in-arguments", "every user of the host can read the cookie with `ps`".to_owned());
        }
        found
    }

    /// What other users of the host can read.
    #[must_use]
    pub fn open_files(&self) -> Vec<Opening> {
        let finding = |code, what: &str, paths: &BTreeSet<PathBuf>| {
            let named: Vec<_> = paths.iter().take(NAMED).map(|path| path.to_string_lossy()).collect();
            let more = if paths.len() > NAMED {
                format!(" and {} more", paths.len() - NAMED)
            } else {
                String::new()
            };
            let text = format!("every user of the host can read {what}: {}{more}", named.join(", "));
            let remedy = "give the files to the app's group, and close them with `chmod o-r`; change the secrets in them";
            (!paths.is_empty()).then(|| Opening::new(code, text, remedy))
        };
        let dumps = finding("readable-dump", "crash dumps", &self.process.public_dumps);
        dumps
            .into_iter()
            .chain(finding("readable-configuration", "configuration", &self.process.public_configuration))
            .collect()
    }
}

/// `sockets` are those of epmd.
#[must_use]
pub fn open_epmd(sockets: &[ListeningSocket]) -> Option<Opening> {
    let open = sockets.iter().find(|socket| socket.is_open_on(socket.address.port()))?.address;
    let remedy =
        "end it with `pkill -x epmd` once no app needs it, or start it with ERL_EPMD_ADDRESS=127.0.0.1";
    Some(Opening::new("open-epmd", format!("epmd tells names and ports of nodes on {open}"), remedy))
}
