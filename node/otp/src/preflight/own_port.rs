//! The `proxy` check of a private site: clients cannot reach the app at its own port, where nothing checks them.

use relupd_core::Message;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::state::rollout::kind::RolloutKind;
use relupd_host::driver::checks::{check, failed, warning};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// A variable whose name ends with one of these words sets the address that the app listens on.
const ADDRESS_WORDS: [&str; 6] = ["ADDR", "ADDRESS", "BIND", "INTERFACE", "IP", "LISTEN"];

/// The other words that such a name may have. `REDIS_ADDRESS` is not about the app's own socket.
const SERVER_WORDS: [&str; 6] = ["APP", "HOST", "HTTP", "PHX", "SERVER", "WEB"];

#[derive(Default)]
pub struct OwnPortFacts {
    /// Why clients must go through the proxy, as a clause.
    pub guarded: &'static str,
    /// The app's next ports that setup has not closed on this host.
    pub unclosed: Vec<u16>,
    /// The addresses at which something listens on the app's ports now.
    pub listening: Vec<IpAddr>,
    /// The variables of the running instance, and those of the next one.
    pub running: BTreeMap<String, String>,
    pub next: BTreeMap<String, String>,
    /// The daemon runs the app itself, and only this machine can reach the proxy.
    pub is_for_development: bool,
}

/// Returns a check only if it fails. An app that has never run here may listen anywhere, unless its variables say where.
#[must_use]
pub fn check_own_port(facts: &OwnPortFacts) -> Option<Check> {
    let declared = declared_addresses(&facts.next);
    let moves = !declared.is_empty() && declared != declared_addresses(&facts.running);
    let addresses = if moves || facts.listening.is_empty() { &declared } else { &facts.listening };
    let is_local = if addresses.is_empty() {
        facts.is_for_development
    } else {
        addresses.iter().all(IpAddr::is_loopback)
    };
    if is_local || facts.unclosed.is_empty() {
        return None;
    }
    let ports = Vec::from_iter(facts.unclosed.iter().map(u16::to_string)).join(", ");
    let reason = format!(
        "{}, but the app's own port is open ({ports}), so clients could bypass the proxy",
        facts.guarded
    );
    let remedy =
        "run `relupctl setup` in the app's project, which closes it, or make the app listen on 127.0.0.1";
    Some(check(CheckName::OWN_PORT, failed(reason, remedy)))
}

/// Turns a failure of this check into a warning if the rollout only brings back what the host has already run. That is
/// the way out of an outage, and opens nothing.
#[must_use]
pub fn excuse_own_port(found: Check, kind: RolloutKind, is_installed: bool) -> Check {
    let is_excused = match kind {
        RolloutKind::Rollback | RolloutKind::Restart | RolloutKind::RestartOne => true,
        RolloutKind::CatchUp => is_installed,
        RolloutKind::Deploy | RolloutKind::Planned => false,
    };
    if is_excused
        && found.name == CheckName::OWN_PORT
        && let CheckResult::Failed { reason, remedy } = &found.result
    {
        return check(CheckName::OWN_PORT, warning(Message::from_line(reason).with_hint(remedy.as_str())));
    }
    found
}

fn declared_addresses(variables: &BTreeMap<String, String>) -> Vec<IpAddr> {
    let is_about_socket = |name: &str| {
        name.rsplit('_').next().is_some_and(|last| ADDRESS_WORDS.contains(&last))
            && name.split('_').all(|word| ADDRESS_WORDS.contains(&word) || SERVER_WORDS.contains(&word))
    };
    let address = |text: &str| {
        text.parse::<IpAddr>().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|address| address.ip()))
    };
    variables.iter().filter(|(name, _)| is_about_socket(name)).filter_map(|(_, text)| address(text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `listening` is an address, and the others are `NAME=VALUE`. Each may be empty.
    fn facts(listening: &str, running: &str, next: &str) -> OwnPortFacts {
        let variables = |text: &str| {
            BTreeMap::from_iter(text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())))
        };
        OwnPortFacts {
            guarded: "the site is private",
            unclosed: vec![4000],
            listening: Vec::from_iter(listening.parse::<IpAddr>().ok()),
            running: variables(running),
            next: variables(next),
            is_for_development: false,
        }
    }

    #[test]
    fn an_unclosed_port_passes_only_if_the_app_is_known_to_listen_on_loopback() {
        for (listening, running, next, passes) in [
            ("0.0.0.0", "", "", false),
            ("127.0.0.1", "", "", true),
            ("", "", "", false),
            ("", "", "LISTEN_IP=127.0.0.1", true),
            ("", "", "REDIS_ADDRESS=127.0.0.1:6379", false),
            ("127.0.0.1", "", "IP=0.0.0.0", false),
            ("0.0.0.0", "IP=0.0.0.0", "IP=::1", true),
            ("0.0.0.0", "IP=127.0.0.1", "IP=127.0.0.1", false),
        ] {
            let facts = facts(listening, running, next);
            assert_eq!(check_own_port(&facts).is_none(), passes, "{listening} {running} {next}");
            assert!(check_own_port(&OwnPortFacts { unclosed: Vec::new(), ..facts }).is_none());
        }
    }

    #[test]
    fn only_what_the_host_has_run_before_is_excused() {
        for (kind, is_installed, refuses) in [
            (RolloutKind::Deploy, true, true),
            (RolloutKind::CatchUp, false, true),
            (RolloutKind::CatchUp, true, false),
            (RolloutKind::Rollback, true, false),
            (RolloutKind::Restart, true, false),
        ] {
            let found =
                excuse_own_port(check_own_port(&facts("0.0.0.0", "", "")).unwrap(), kind, is_installed);
            assert_eq!(matches!(found.result, CheckResult::Failed { .. }), refuses, "{kind:?}");
        }
    }
}
