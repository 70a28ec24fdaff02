//! Checks that a new instance listens wherever the old one did.
//!
//! This applies to an app that has neither a health check nor the proxy. Without it, a release that no client can reach
//! would count as healthy.

use super::executor::ActionExecutor;
use relupd_core::agent::action::Effect;
use relupd_core::agent::ledger::Trial;
use relupd_core::driver::{DriverError, Method, Transition};
use relupd_core::spec::AppSpec;
use relupd_core::state::rollout::kind::RolloutKind;
use relupd_core::{Message, message};
use relupd_otp::queries::app_vm::AppVm;
use relupd_sys::clock::monotonic;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(500);

/// The addresses that the new instance must take over.
struct Inheritance {
    vm: AppVm,
    addresses: BTreeSet<SocketAddr>,
    /// Whether the settings have changed, which may move a listener on purpose.
    may_move: bool,
    grace: Duration,
}

impl ActionExecutor {
    pub(super) async fn apply_keeping_listeners(&self, effect: &Effect) -> Result<(), DriverError> {
        let inheritance = match effect {
            Effect::Install { transition, trial } => self.inheritance(transition, trial).await,
            _ => None,
        };
        self.apply_with_files(effect).await?;
        match inheritance {
            Some(inheritance) => inheritance.expect_taken().await,
            None => Ok(()),
        }
    }

    /// Only a deploy inherits. The release that a rollback undoes may have added a listener.
    async fn inheritance(&self, transition: &Transition, trial: &Trial) -> Option<Inheritance> {
        let state = self.context.state().borrow().clone();
        let app = state.apps.get(&self.app)?;
        let (old, new) =
            (app.spec_with(transition.from.as_ref()?.settings), app.spec_with(transition.to.settings));
        let is_deploy = matches!(
            state.rollout(trial.rollout).ok()?.plan.kind(),
            RolloutKind::Deploy | RolloutKind::Planned
        );
        if !is_deploy
            || trial.method != Method::Restart
            || trial.attempt > 1
            || !is_unchecked(&new)
            || !is_unserved(&old)
        {
            return None;
        }
        let vm = self.context.app_vm(&self.app)?;
        let addresses =
            vm.fixed_listeners().await.ok_or_debug("cannot list the old instance's listeners")??;
        let may_move = !old.starts_like(&new);
        (!addresses.is_empty()).then_some(Inheritance {
            vm,
            addresses,
            may_move,
            grace: new.health.start_grace,
        })
    }
}

impl Inheritance {
    /// Waits until the new instance listens on all addresses. One that has exited passes, because the agent reports that.
    async fn expect_taken(self) -> Result<(), DriverError> {
        let deadline = monotonic() + self.grace;
        loop {
            let missing = match self.vm.fixed_listeners().await {
                Ok(Some(found)) => match first_missing(&self.addresses, &found, self.may_move) {
                    Some(address) => message!(
                        "the new instance does not listen on {address}, as the old one did";
                        hint: "if that is intended, add a [[health.check]] to the spec, which replaces this check"
                    ),
                    None => return Ok(()),
                },
                Ok(None) => return Ok(()),
                Err(error) => Message::of(&error).context("cannot tell where the new instance listens"),
            };
            if monotonic() >= deadline {
                return Err(DriverError::Failed { what: "install", reason: missing });
            }
            sleep(POLL).await;
        }
    }
}

/// A spec from before format 16 has no derived values, and keeps its behavior until its next deploy.
fn is_unchecked(spec: &AppSpec) -> bool {
    spec.derived.is_some() && spec.health.checks.is_empty() && is_unserved(spec)
}

const fn is_unserved(spec: &AppSpec) -> bool {
    spec.proxy.is_none() && spec.listen.is_none()
}

/// If listeners may move, each new port accounts for one that is gone.
fn first_missing(
    expected: &BTreeSet<SocketAddr>,
    found: &BTreeSet<SocketAddr>,
    may_move: bool,
) -> Option<SocketAddr> {
    let covers = |new: &SocketAddr, old: &SocketAddr| {
        new.port() == old.port() && (new.ip() == old.ip() || new.ip().is_unspecified())
    };
    let added = found.iter().filter(|new| !expected.iter().any(|old| covers(new, old)));
    let added = BTreeSet::from_iter(added.map(SocketAddr::port));
    let missing = Vec::from_iter(expected.iter().filter(|old| !found.iter().any(|new| covers(new, old))));
    let have_moved =
        may_move && BTreeSet::from_iter(missing.iter().map(|old| old.port())).len() <= added.len();
    missing.first().filter(|_| !have_moved).map(|address| **address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_may_reach_more_clients_than_before_but_not_fewer() {
        let set = |address: &str| BTreeSet::from([address.parse().unwrap()]);
        for (old, new, is_missing) in [
            ("127.0.0.1:4000", "127.0.0.1:4000", false),
            ("127.0.0.1:4000", "0.0.0.0:4000", false),
            ("0.0.0.0:4000", "[::]:4000", false),
            ("0.0.0.0:4000", "127.0.0.1:4000", true),
            ("0.0.0.0:4000", "0.0.0.0:4001", true),
        ] {
            assert_eq!(first_missing(&set(old), &set(new), false).is_some(), is_missing, "{old} to {new}");
            assert_eq!(first_missing(&set(old), &set(new), true), None);
        }
    }

    #[test]
    fn a_listener_that_has_moved_does_not_excuse_one_that_is_gone() {
        let set = |ports: &[u16]| BTreeSet::from_iter(ports.iter().map(|port| ([0; 4], *port).into()));
        assert_eq!(first_missing(&set(&[25, 80]), &set(&[25, 81]), true), None);
        assert_eq!(first_missing(&set(&[25, 80]), &set(&[26, 81]), true), None);
        assert!(first_missing(&set(&[25, 80]), &set(&[81]), true).is_some());
        assert!(first_missing(&set(&[80]), &set(&[]), true).is_some());
    }
}
