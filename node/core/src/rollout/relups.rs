//! What the catalog says about a hot upgrade between two releases, before any node has checked it.

use super::stale_state::failed_pair;
use crate::checks::CheckId;
use crate::format::FactOrText;
use crate::spec::{AppSpec, DriverKind, MethodPolicy};
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::rejection::Rejection;
use crate::state::release::{ReleaseRecord, RevisionId};
use crate::state::rollout::{Because, PlanStep, RelupBack};

/// The libraries that TLS distribution uses. It runs their code in `kernel` processes, which their appups do not cover.
const TLS_LIBRARIES: [&str; 4] = ["ssl", "crypto", "public_key", "asn1"];

/// Whether the upgrade can be hot, and the reason that the plan shows.
pub(super) fn can_be_hot(
    state: &ClusterState,
    app: &App,
    from: Option<&RevisionId>,
    to: &ReleaseRecord,
) -> (bool, Because) {
    let Some(from) = from else { return (false, Because::First) };
    match (app.spec.upgrade.method, hot_reason(state, app, from, to)) {
        (MethodPolicy::Restart, found) => (found.is_ok(), Because::Policy),
        (MethodPolicy::Auto | MethodPolicy::Hot, Ok(because)) => (true, because),
        (MethodPolicy::Auto, Err(because)) => (false, because),
        (MethodPolicy::Hot, Err(because)) => (false, Because::HotRequired { against: Box::new(because) }),
    }
}

/// Whether the catalog has a relup between the two versions. A downgrade uses the newer version's relup, as OTP does
/// (release_handler(3), `install_release`).
fn hot_reason(
    state: &ClusterState,
    app: &App,
    from: &RevisionId,
    to: &ReleaseRecord,
) -> Result<Because, Because> {
    match app.spec.driver {
        DriverKind::Restart { .. } => return Err(Because::Driver),
        DriverKind::Fake => return Ok(Because::Fake),
        DriverKind::Erlang => {}
    }
    let (there, here) = (&to.id.version, &from.version);
    let Ok(left) = state.release(&from.name, here) else {
        return Err(Because::Unknown { version: here.clone() });
    };
    if left.erts != to.erts {
        return Err(Because::OtherErts { from: left.erts.clone(), to: to.erts.clone() });
    }
    // A hot upgrade leaves the settings as they are.
    let has_tls = app.settings.get(&from.settings).is_some_and(|spec| spec.distribution.mode.has_tls());
    if let Some(library) = TLS_LIBRARIES.iter().find(|name| has_tls && left.library(name) != to.library(name))
    {
        return Err(Because::CarriesTls { library: (*library).to_owned() });
    }
    if state.derived_relup(&from.name, here, there).is_some() {
        if app.spec.upgrade.method == MethodPolicy::Auto
            && let Some(rollout) = failed_pair(state, &app.spec.name, from.manifest, to.id.manifest)
        {
            return Err(Because::FailedHot { rollout });
        }
        return Ok(Because::Derived { from: here.clone(), to: there.clone() });
    }
    let one_way = if app.spec.upgrade.preflight.checks.contains_key(CheckId::RelupDown.number()) {
        RelupBack::Accepted
    } else {
        RelupBack::Missing
    };
    if to.hot_up_from.contains(here) {
        // A restart could roll back, but the author of a relup expects a hot upgrade. So preflight
        // rejects a relup without a downgrade, unless the policy accepts it (P3b).
        let back = if to.hot_down_to.contains(here) { RelupBack::Hot } else { one_way };
        return Ok(Because::Up { from: here.clone(), to: there.clone(), back });
    }
    if !left.hot_down_to.contains(there) {
        return Err(Because::NoRelup { from: here.clone(), to: there.clone() });
    }
    let back = if left.hot_up_from.contains(there) { RelupBack::Hot } else { one_way };
    let down = Because::Down { from: here.clone(), to: there.clone(), back };
    if back == RelupBack::Missing { Err(down) } else { Ok(down) }
}

/// Rejects a plan that is incompatible with TLS distribution. `spec` is the spec that the nodes will run with.
pub(super) fn refuse_against_tls(
    spec: &AppSpec,
    to: &ReleaseRecord,
    steps: &[PlanStep],
) -> Result<(), Rejection> {
    if spec.distribution.mode.has_tls() && to.library("ssl").is_none() {
        return Err(Rejection::NoSsl { version: to.id.version.clone() });
    }
    for step in steps {
        if let FactOrText::Fact(Because::HotRequired { against }) = &step.because
            && let Because::CarriesTls { library } = &**against
        {
            return Err(Rejection::TlsNeedsRestart { library: library.clone() });
        }
    }
    Ok(())
}
