//! The `proxy` check: the host's proxy can serve the app, and the ports of both are free.

use crate::audit::sockets::ListeningSocket;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::{Message, message};
use relupd_host::driver::checks::{check, reason_and_remedy, warning};
use std::net::SocketAddr;

pub struct ProxyFacts {
    /// Whether HAProxy is installed, and can run.
    pub available: Result<(), Message>,
    /// The addresses that the proxy has yet to bind.
    pub unbound: Vec<SocketAddr>,
    /// The app's address in slot a.
    pub app: SocketAddr,
    /// The sockets of everything but the app's VM, which releases its own when it stops. An error means unknown.
    pub others: Result<Vec<ListeningSocket>, Message>,
    /// Whether the app is behind the proxy on this node already.
    pub is_behind_proxy: bool,
}

/// An app that is behind the proxy already only gets a warning, because the rollout may be the fix for an incident.
#[must_use]
pub fn check_proxy(facts: &ProxyFacts) -> Check {
    let taken = |address: &SocketAddr, whose: &str| {
        let port = address.port();
        facts.others.iter().flatten().any(|socket| conflicts(socket, *address)).then(|| {
            message!(
                "another program listens on port {port}, which {whose} needs";
                hint: "stop it (see `ss -tlpn sport = {port}`), or move one of them to another port"
            )
        })
    };
    let problem = (facts.available.clone().err())
        .or_else(|| facts.unbound.iter().find_map(|address| taken(address, "the proxy")))
        .or_else(|| taken(&facts.app, "the app"));
    let result = match problem {
        None => match &facts.others {
            Ok(_) => CheckResult::Passed,
            Err(why) => warning(why.clone().context("cannot check whether the ports are free")),
        },
        Some(problem) if facts.is_behind_proxy => warning(problem),
        Some(problem) => {
            let (reason, remedy) = reason_and_remedy(problem);
            CheckResult::Failed { reason, remedy }
        }
    };
    check(CheckName::PROXY, result)
}

fn conflicts(socket: &ListeningSocket, address: SocketAddr) -> bool {
    let (one, other) = (socket.address.ip(), address.ip());
    !socket.is_udp
        && socket.address.port() == address.port()
        && (one == other || one.is_unspecified() || other.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(other: &str) -> ProxyFacts {
        ProxyFacts {
            available: Ok(()),
            unbound: vec!["0.0.0.0:80".parse().unwrap()],
            app: "127.0.0.1:4000".parse().unwrap(),
            others: Ok(vec![ListeningSocket {
                is_udp: false,
                address: other.parse().unwrap(),
                uid: 0,
                inode: 1,
            }]),
            is_behind_proxy: false,
        }
    }

    #[test]
    fn a_taken_port_refuses_the_move() {
        for (other, refuses) in
            [("10.0.0.1:80", true), ("0.0.0.0:4000", true), ("127.0.0.2:4000", false), ("0.0.0.0:22", false)]
        {
            let result = check_proxy(&facts(other)).result;
            assert_eq!(matches!(result, CheckResult::Failed { .. }), refuses, "{other}: {result:?}");
        }
    }

    #[test]
    fn a_broken_proxy_only_warns_an_app_that_is_behind_it() {
        let broken =
            ProxyFacts { available: Err(message!("no proxy"; hint: "install it")), ..facts("0.0.0.0:22") };
        let refused = CheckResult::Failed { reason: "no proxy".to_owned(), remedy: "install it".to_owned() };
        assert_eq!(check_proxy(&broken).result, refused);
        let result = check_proxy(&ProxyFacts { is_behind_proxy: true, ..broken }).result;
        assert!(matches!(result, CheckResult::Warning { .. }));
    }

    #[test]
    fn unknown_sockets_do_not_pass_as_free_ports() {
        let unknown = ProxyFacts { others: Err(message!("no access")), ..facts("0.0.0.0:22") };
        let result = check_proxy(&unknown).result;
        assert!(
            matches!(&result, CheckResult::Warning { reason } if reason.contains("no access")),
            "{result:?}"
        );
    }
}
