//! Decides what a host does about the lease of an app with `instances = 1`, so that two hosts never run it (S23).
//!
//! The cluster's state says who has the lease. The host turns each renewal into a [`Permit`], which is all that its
//! launcher and its guard read: the launcher starts no VM without one, and the guard stops the VM when it ends. Both
//! work without the daemon. Times are uptimes, which all processes of a host share, and which count a suspension.

use crate::ids::NodeId;
use crate::state::app::App;
use crate::state::command::Command;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const RENEW_EVERY: Duration = Duration::from_secs(5);
/// How long a permit lasts, from the moment at which the host asked for the renewal. A restart of the daemon or an
/// election takes a fraction of it.
pub const TERM: Duration = Duration::from_secs(45);
/// How long a VM has to exit after that, before it is killed.
pub const STOP_GRACE: Duration = Duration::from_secs(5);
/// How long the leader waits after it has seen a renewal. The ten seconds beyond the kill cover clocks that run at
/// different rates, and a host that is slow.
pub const EXPIRES_AFTER: Duration = Duration::from_secs(60);

/// What a host allows its instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Permit {
    /// It may run, also after a reboot: the app needs no lease, or has one that does not expire.
    #[default]
    Unneeded,
    /// It must not run. A reboot turns the two below into this.
    Missing,
    /// It may run until this uptime.
    Until(Duration),
    /// An operator has started it without a quorum.
    Forced,
}

impl Permit {
    #[must_use]
    pub fn allows(self, uptime: Duration) -> bool {
        match self {
            Self::Unneeded | Self::Forced => true,
            Self::Missing => false,
            Self::Until(end) => uptime < end,
        }
    }
}

/// The app's process on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Process {
    Stopped,
    Guarded,
    /// It was started before it needed a permit, or its guard was killed.
    Unguarded,
}

/// What a host knows about its place in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// No quorum has confirmed the state since the daemon started, so it may be older than the permit.
    Unconfirmed,
    Member,
    /// An operator has removed the host, so another one may get the lease at once.
    Removed,
}

/// What a host knows about itself.
#[derive(Clone, Copy, Debug)]
pub struct Holder {
    pub node: NodeId,
    pub standing: Standing,
    pub permit: Permit,
    /// Found out after `permit` was written.
    pub process: Process,
    /// Whether the cluster has several voters, or is about to. With one, a lease that expires would stop the app
    /// whenever that voter is down, and nobody could move it meanwhile.
    pub has_voters: bool,
    pub uptime: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
pub enum LeaseStep {
    Wait,
    /// Start a guard for the running process. If that fails, stop the process.
    Guard,
    Write(Permit),
    /// Propose the command, and write the permit if it is applied.
    Propose(Command, Permit),
}

impl Holder {
    pub fn next(&self, app: &App) -> LeaseStep {
        let Self { node, standing, permit, process, has_voters, uptime } = *self;
        if permit != Permit::Unneeded && process == Process::Unguarded {
            return LeaseStep::Guard;
        }
        let settle = |wanted| if permit == wanted { LeaseStep::Wait } else { LeaseStep::Write(wanted) };
        match (standing, app.is_singleton()) {
            (Standing::Member, true) => {}
            (Standing::Member, false) => return settle(Permit::Unneeded),
            (Standing::Removed, true) => return settle(Permit::Missing),
            (Standing::Removed, false) | (Standing::Unconfirmed, _) => return LeaseStep::Wait,
        }
        let is_done = app.ends_on(node) && process == Process::Stopped;
        let Some(lease) = app.placement.leases.get(&node) else {
            return match permit {
                // Its release root may be purged now.
                _ if is_done => LeaseStep::Wait,
                Permit::Unneeded => LeaseStep::Write(Permit::Missing),
                _ if app.offers_lease_to(node) => self.renew(app, None),
                Permit::Missing => LeaseStep::Wait,
                Permit::Until(_) | Permit::Forced => LeaseStep::Write(Permit::Missing),
            };
        };
        match permit {
            Permit::Missing if is_done => {
                let release = Command::ReleaseLease { node, app: app.name().clone(), number: lease.number };
                LeaseStep::Propose(release, Permit::Missing)
            }
            _ if is_done => LeaseStep::Write(Permit::Missing),
            Permit::Unneeded if lease.expires => LeaseStep::Write(Permit::Missing),
            // The guard must be in place before the cluster learns that it may rely on one.
            Permit::Unneeded if has_voters => LeaseStep::Write(Permit::Until(uptime + TERM)),
            Permit::Unneeded => LeaseStep::Wait,
            Permit::Until(end) if lease.expires == has_voters && uptime + TERM < end + RENEW_EVERY => {
                LeaseStep::Wait
            }
            Permit::Missing | Permit::Until(_) | Permit::Forced => self.renew(app, Some(lease.number)),
        }
    }

    fn renew(&self, app: &App, after: Option<u64>) -> LeaseStep {
        let renewal =
            Command::RenewLease { node: self.node, app: app.name().clone(), after, expires: self.has_voters };
        LeaseStep::Propose(
            renewal,
            if self.has_voters { Permit::Until(self.uptime + TERM) } else { Permit::Unneeded },
        )
    }
}
