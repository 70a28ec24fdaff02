//! The state of an app's instance on one host. The agent, the proxy's route and `status` all get it from
//! [`InstanceState::of`]. It is never stored. Other hosts learn it from that host's [`Reports`].

use crate::clock::Monotonic;
use crate::driver::{Liveness, Observation, Running};
use crate::health::{Health, Verdict};
use std::fmt;
use std::time::Duration;

/// A silent VM may only be slow, so relupd waits this long for it. After that, no step waits for it again.
pub const GRACE: Duration = Duration::from_secs(60);

/// A silent VM is hung as soon as its health checks fail. A TCP check never does, so it is also hung after this long.
const HUNG_AFTER: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceState {
    /// The daemon has just started.
    Unknown,
    /// No process of relupd's is running.
    Stopped,
    /// The same, but relupd did not stop it.
    Exited(Exit),
    /// Its process runs, and its VM has not connected yet.
    Booting,
    /// It runs, and its health checks have no verdict yet.
    Checking,
    Healthy,
    Unhealthy,
    Hung {
        silent_for: Duration,
    },
}

/// An [`InstanceState`] without its details, as gossip and the API name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateName<'a> {
    Unknown,
    Stopped,
    Exited,
    Booting,
    Checking,
    Healthy,
    Unhealthy,
    Hung,
    /// A process runs the app, and relupd did not start it.
    Unmanaged,
    /// A state that only a newer daemon knows.
    Other(&'a str),
}

/// What a host has reported about its instance, through the log and through gossip.
#[derive(Clone, Copy, Debug)]
pub struct Reports<'a> {
    /// The last reports of an unreachable host may be stale.
    pub is_reachable: bool,
    pub observed: Option<&'a Observation>,
    /// The verdict of the health checks in the log.
    pub healthy: Option<bool>,
    pub gossiped: Option<Gossiped<'a>>,
}

/// The state that a host gossips.
#[derive(Clone, Copy, Debug)]
pub struct Gossiped<'a> {
    pub name: StateName<'a>,
    /// The instance has exited by itself, and the next one has no verdict on its health yet.
    pub has_crashed: bool,
}

/// Whether an instance's VM answers the daemon's pings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contact {
    /// It does, or there is no VM to ask.
    #[default]
    Normal,
    /// The process is running, and still has time to connect.
    Awaited,
    /// Its last answer was this long ago.
    Silent(Duration),
}

/// How a process ended, according to its service manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Code(i32),
    Signal(i32),
    OutOfMemory,
    /// Only a parent learns the cause, and this process was started by an earlier daemon.
    Unknown,
}

impl InstanceState {
    #[must_use]
    pub fn of(liveness: &Liveness, contact: Contact, health: &Health) -> Self {
        let state = match liveness {
            Liveness::Up { boot_nonce } => match health.of(boot_nonce, Monotonic::default()) {
                Verdict::Unknown => Self::Checking,
                Verdict::Healthy { .. } => Self::Healthy,
                Verdict::Unhealthy { .. } => Self::Unhealthy,
            },
            Liveness::Down if contact == Contact::Normal => Self::Stopped,
            Liveness::Down => Self::Booting,
            Liveness::Unknown => Self::Unknown,
        };
        match contact {
            Contact::Silent(silent_for) if state == Self::Unhealthy || silent_for >= HUNG_AFTER => {
                Self::Hung { silent_for }
            }
            Contact::Silent(_) | Contact::Awaited | Contact::Normal => state,
        }
    }

    /// Whether it is running, and known not to work.
    #[must_use]
    pub const fn is_failing(self) -> bool {
        matches!(self, Self::Unhealthy | Self::Hung { .. })
    }

    /// The name in gossip and in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        let name = match self {
            Self::Unknown => StateName::Unknown,
            Self::Stopped => StateName::Stopped,
            Self::Exited(_) => StateName::Exited,
            Self::Booting => StateName::Booting,
            Self::Checking => StateName::Checking,
            Self::Healthy => StateName::Healthy,
            Self::Unhealthy => StateName::Unhealthy,
            Self::Hung { .. } => StateName::Hung,
        };
        name.as_str()
    }
}

impl<'a> StateName<'a> {
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let known = [
            Self::Unknown,
            Self::Stopped,
            Self::Exited,
            Self::Booting,
            Self::Checking,
            Self::Healthy,
            Self::Unhealthy,
            Self::Hung,
            Self::Unmanaged,
        ];
        known.into_iter().find(|name| name.as_str() == text).unwrap_or(Self::Other(text))
    }

    /// Released versions compare these names, so they never change.
    #[must_use]
    pub const fn as_str(self) -> &'a str {
        match self {
            Self::Unknown => "unknown",
            Self::Stopped => "stopped",
            Self::Exited => "exited",
            Self::Booting => "booting",
            Self::Checking => "checking",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Hung => "hung",
            Self::Unmanaged => "unmanaged",
            Self::Other(name) => name,
        }
    }
}

impl<'a> Reports<'a> {
    /// Chooses the state to show. Gossip can lag behind the log, so a verdict in the log comes first, except for a
    /// hang, which the log cannot record, and a crash, which it may record only after the next boot.
    #[must_use]
    pub fn state(&self) -> StateName<'a> {
        if !self.is_reachable {
            return StateName::Unknown;
        }
        if self.observed.and_then(Observation::without_relupd).is_some() {
            return StateName::Unmanaged;
        }
        let running = self.observed.map(|observed| &observed.running);
        match (self.gossiped, running, self.healthy) {
            (Some(gossiped), ..) if gossiped.name == StateName::Hung || gossiped.has_crashed => gossiped.name,
            (_, Some(Running::Up { .. }), Some(true)) => StateName::Healthy,
            (_, Some(Running::Up { .. }), Some(false)) => StateName::Unhealthy,
            (Some(gossiped), ..) if gossiped.name != StateName::Healthy => gossiped.name,
            (_, Some(Running::Down), _) => StateName::Stopped,
            _ => StateName::Unknown,
        }
    }

    /// Whether the gossip describes [`Self::state`], so that its time and its cause apply.
    #[must_use]
    pub fn is_gossip_current(&self) -> bool {
        self.gossiped.is_some_and(|gossiped| gossiped.name == self.state())
    }

    /// The log's verdict on the instance's health, unless a hang or a crash has overtaken it. `None` if it is unknown.
    #[must_use]
    pub fn health(&self) -> Option<bool> {
        if !self.is_reachable {
            return None;
        }
        if self.state() == StateName::Hung {
            return Some(false);
        }
        let has_crashed =
            self.is_gossip_current() && self.gossiped.is_some_and(|gossiped| gossiped.has_crashed);
        if has_crashed && self.healthy == Some(true) { None } else { self.healthy }
    }
}

impl Contact {
    #[must_use]
    pub fn has_spent_grace(self) -> bool {
        matches!(self, Self::Silent(silent_for) if silent_for >= GRACE)
    }

    /// What is left of a request's time limit. The time that the VM has already been silent counts toward it.
    #[must_use]
    pub fn time_left(self, limit: Duration) -> Duration {
        match self {
            Self::Silent(_) if self.has_spent_grace() => Duration::ZERO,
            Self::Silent(silent_for) => limit.saturating_sub(silent_for),
            Self::Normal | Self::Awaited => limit,
        }
    }
}

impl Exit {
    /// A process that was killed had no chance to say why. A VM aborts itself after it has printed the reason.
    #[must_use]
    pub const fn may_be_explained_by_output(self) -> bool {
        const SIGABRT: i32 = 6;
        matches!(self, Self::Code(1..) | Self::Signal(SIGABRT))
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with status {code}"),
            Self::Signal(signal) => write!(f, "killed by signal {signal}"),
            Self::OutOfMemory => f.write_str("out of memory"),
            Self::Unknown => f.write_str("cause unknown"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::Condition;
    use crate::ids::BootNonce;
    use crate::samples::{boot, version};

    fn silent(seconds: u64) -> Contact {
        Contact::Silent(Duration::from_secs(seconds))
    }

    #[test]
    fn an_instance_has_one_state() {
        let up = Liveness::Up { boot_nonce: BootNonce("a".to_owned()) };
        let restarted = Liveness::Up { boot_nonce: BootNonce("b".to_owned()) };
        let passes = Verdict::Healthy { since: Monotonic::default() };
        let fails = Verdict::Unhealthy { check: String::new(), reason: String::new() };
        for (liveness, contact, verdict, expected) in [
            (&Liveness::Unknown, Contact::Awaited, &Verdict::Unknown, "unknown"),
            (&Liveness::Down, Contact::Normal, &fails, "stopped"),
            (&Liveness::Down, Contact::Awaited, &fails, "booting"),
            (&restarted, Contact::Normal, &passes, "checking"),
            (&up, Contact::Normal, &passes, "healthy"),
            (&up, Contact::Normal, &fails, "unhealthy"),
            (&up, silent(5), &passes, "healthy"),
            (&up, silent(5), &fails, "hung"),
            (&up, silent(20), &passes, "hung"),
            (&Liveness::Unknown, silent(70), &Verdict::Unknown, "hung"),
        ] {
            let health = Health {
                boot_nonce: Some(BootNonce("a".to_owned())),
                verdict: verdict.clone(),
                ..Health::UNKNOWN
            };
            assert_eq!(
                InstanceState::of(liveness, contact, &health).name(),
                expected,
                "{liveness:?} {contact:?}"
            );
        }
    }

    #[test]
    fn the_grace_is_spent_once() {
        for (contact, limit, left) in
            [(Contact::Normal, 20, 20), (silent(15), 20, 5), (silent(25), 20, 0), (silent(60), 300, 0)]
        {
            assert_eq!(contact.time_left(Duration::from_secs(limit)).as_secs(), left);
        }
    }

    #[test]
    fn the_log_comes_before_gossip_except_for_a_hang_or_a_crash() {
        let seen =
            |running, condition| Observation { permanent: None, running, condition, old_instance: None };
        let up =
            seen(Running::Up { version: version("1.0.0").into(), boot_nonce: boot("a") }, Condition::Clean);
        let down = seen(Running::Down, Condition::Stopped);
        let foreign = seen(Running::Unknown { reason: String::new() }, Condition::Stopped);
        let gossip =
            |name: &'static str, has_crashed| Some(Gossiped { name: StateName::parse(name), has_crashed });
        for (observed, healthy, gossiped, expected) in [
            (&up, Some(true), None, ("healthy", Some(true))),
            (&up, Some(true), gossip("checking", false), ("healthy", Some(true))),
            (&up, Some(false), gossip("healthy", false), ("unhealthy", Some(false))),
            (&up, Some(true), gossip("hung", false), ("hung", Some(false))),
            (&up, Some(true), gossip("booting", true), ("booting", None)),
            (&up, Some(false), gossip("exited", true), ("exited", Some(false))),
            (&up, None, gossip("healthy", false), ("unknown", None)),
            (&up, None, gossip("hibernating", false), ("hibernating", None)),
            (&down, None, gossip("booting", false), ("booting", None)),
            (&down, None, gossip("healthy", false), ("stopped", None)),
            (&foreign, None, gossip("hung", false), ("unmanaged", None)),
        ] {
            let reports = Reports { is_reachable: true, observed: Some(observed), healthy, gossiped };
            assert_eq!((reports.state().as_str(), reports.health()), expected, "{reports:?}");
            let stale = Reports { is_reachable: false, ..reports };
            assert_eq!((stale.state(), stale.health()), (StateName::Unknown, None));
        }
    }
}
