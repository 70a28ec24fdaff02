//! Runs the preflight checks for a plan on this node. If they need the release, it is fetched and placed first.

use super::open::OpenDrivers;
use super::own_port;
use super::plan_placement::PlanPlacement;
use super::settings::NodeSettings;
use crate::preflight::{PreflightAnswer, PreflightQuestion, Responder, with_policy};
use crate::proxy::host::HostProxy;
use async_trait::async_trait;
use relupd_core::checks::CheckId;
use relupd_core::driver::{
    Check, CheckResult, CheckStatus, DriverError, Method, PlannedCheck, Revision, Running, Transition,
};
use relupd_core::ids::{PlanId, SettingsId};
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::{Message, message};
use relupd_host::driver::backend::{FinishedChecks, NextStart, PlannedTransition};
use relupd_host::driver::checks::host_setup;
use relupd_host::packages::check_packages;
use relupd_otp::audit::sockets::ListeningSocket;
use relupd_otp::preflight::proxy::{ProxyFacts, check_proxy};
use relupd_sys::failure::LogFailure as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long a request waits for the release to be placed. Placing continues, so a later request will find it.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(3);

const PLAN_ARRIVES_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct LocalResponder {
    pub(crate) node: NodeSettings,
    pub(crate) open: OpenDrivers,
    pub(crate) placement: PlanPlacement,
    pub(crate) proxy: HostProxy,
}

impl LocalResponder {
    /// The state with the plan's spec. This node may apply the plan a moment after the one that asks.
    async fn planned_state(&self, plan: Option<PlanId>) -> Result<Arc<ClusterState>, Message> {
        let Some(plan) = plan else { return Ok(self.node.cluster.state()) };
        let mut states = self.node.cluster.states();
        let _or_unknown =
            timeout(PLAN_ARRIVES_WITHIN, states.wait_for(|state| state.plans.contains_key(&plan)))
                .await
                .map(drop);
        let state = self.node.cluster.state();
        let proposal = state.plans.get(&plan).and_then(|plan| plan.proposal.as_deref());
        let proposal =
            proposal.ok_or_else(|| message!("plan {plan} is not known here yet"; hint: "plan again"))?;
        state.supposing(proposal).map(Arc::new).map_err(|rejection| Message::of(&rejection))
    }

    /// Whether nothing is installed here, and the open driver would place and check the release in the wrong way.
    fn starts_over(&self, proposed: &App) -> bool {
        let (state, me) = (self.node.cluster.state(), self.node.cluster.me());
        state.apps.get(proposed.name()).is_some_and(|applied| {
            applied.instances.get(&me).is_none_or(|instance| instance.is_empty())
                && !installs_alike(&applied.spec, &proposed.spec)
        })
    }
}

#[async_trait]
impl Responder for LocalResponder {
    async fn answer(&self, question: &PreflightQuestion, finished: &FinishedChecks) -> PreflightAnswer {
        self.node.cluster.state().require_live().map_err(|rejection| Message::of(&rejection))?;
        let state = self.planned_state(question.proposed_in).await?;
        let app = state.apps.get(&question.app);
        let app =
            app.ok_or_else(|| message!("app {} is not known here yet", question.app; hint: "plan again"))?;
        let [from, to] = question.settings;
        let proxy = proxy_check(&self.node, &self.open, &self.proxy, app, to).await.map(PlannedCheck::from);
        let packages = check_packages(&app.spec.packages).await;
        let driver = self.open.get(&question.app);
        if question.proposed_in.is_some() && (driver.is_none() || self.starts_over(app)) {
            // Opening the driver of an app that this node does not have yet would create files.
            return Ok(host_setup(self.node.resolve_to_open(&app.spec).err())
                .into_iter()
                .chain(proxy)
                .chain(packages)
                .collect());
        }
        let driver = driver.ok_or_else(|| {
            message!(
                "cannot manage app {0}", question.app;
                hint: "see `relupctl app show {0}` for the reason", question.app
            )
        })?;
        driver.checks.work_on(Some(question.plan)).await;
        let transition = Transition {
            from: question.from.clone().map(|version| Revision { version, settings: from }),
            to: Revision { version: question.to.version.clone(), settings: to },
            method: question.method,
            operation: "plan".to_owned(),
            hot: app.spec.upgrade.hot_options(),
        };
        // The size of an unknown release is taken as 0, so the check only reports the free space.
        let size = state.release(&question.to.name, &question.to.version).map_or(0, |record| record.size);
        let spec = self.node.resolve(&app.spec_with(to)).ok().map(Arc::new);
        let (manifest, finished) = (question.to.manifest, finished.clone());
        let planned = PlannedTransition { transition, manifest, size, spec, finished };
        let cannot_check = |error: DriverError| Message::of(&error).context("cannot run the checks");
        let check = async || driver.checks.dry_run(&planned).await.map_err(cannot_check);
        let mut found = check().await?;
        // A request may name any release, but only those known to the cluster are fetched.
        let is_known = state
            .release(&question.to.name, &question.to.version)
            .is_ok_and(|record| record.id == question.to);
        if is_known && is_worth_placing(&found) {
            match self.placement.place(&question.app, &question.to, PLACEMENT_TIMEOUT).await {
                Ok(()) => found = check().await?,
                Err(status) => report_missing(&mut found, &status),
            }
        }
        found.extend(proxy);
        found.extend(packages);
        planned.finished.set(found.clone());
        // A hot upgrade may turn out to need a restart. If it does not, the requesting node drops these checks.
        let may_restart = question.method == Method::Hot;
        let may_overlap =
            question.method == Method::Overlap || (may_restart && app.spec.upgrade.overlap.is_some());
        if may_overlap {
            found.extend(driver.checks.overlap_checks().await.map_err(cannot_check)?);
        }
        if found.iter().any(is_placed) {
            let settings = self
                .node
                .start_settings_in(&state, &app.spec_with(to), to)
                .ok_or_debug("cannot determine the planned settings");
            let brings_tls = question.proposed_in.is_some() && app.spec.distribution.mode.has_tls();
            let own = state.app_peers(app).find(|(node, ..)| *node == self.node.cluster.me());
            let node_name = if brings_tls { own.map(|(_, _, identity)| identity.name.clone()) } else { None };
            let next = NextStart { transition: &planned.transition, settings, may_overlap, node_name };
            for check in driver.start_checks(&next).await.map_err(cannot_check)? {
                // Several checks run the start script, and each reports the call that it has skipped.
                let check = PlannedCheck::from(check);
                if !found.iter().any(|known| known.name == check.name && known.status == check.status) {
                    found.push(check);
                }
            }
        }
        Ok(found.into_iter().map(|found| with_policy(&app.spec, found)).collect())
    }
}

/// Runs the `proxy` check, if these settings put the app behind the proxy. A plan and a rollout both use it.
pub(super) async fn proxy_check(
    node: &NodeSettings,
    open: &OpenDrivers,
    proxy: &HostProxy,
    app: &App,
    settings: SettingsId,
) -> Option<Check> {
    let spec = Some(app.spec_with(settings)).filter(AppSpec::is_behind_proxy)?;
    let address = node.resolve(&spec).ok()?.network.listening?.address;
    let instance = app.instances.get(&node.cluster.me());
    let settled = instance.and_then(|instance| app.deployed_settings(instance.settled.as_ref()?.settings));
    let is_behind_proxy = settled.is_some_and(AppSpec::is_behind_proxy);
    let seen = instance.and_then(|instance| instance.observed.as_ref());
    let is_down = seen.is_none_or(|seen| seen.running == Running::Down);
    let vm = open.erlang(app.name()).map(|erlang| erlang.app_vm.clone());
    let facts = match vm {
        Some(vm) => vm.facts().await,
        None => Ok(None),
    };
    let all = ListeningSocket::all().map_err(|error| message!("cannot list the sockets: {error}"));
    let others = all.and_then(|mut others| {
        match facts {
            Ok(Some(facts)) => others.retain(|socket| !facts.process.sockets.contains(socket)),
            Ok(None) | Err(_) if is_down => {}
            // Any socket may be the app's own.
            Ok(None) => others.clear(),
            Err(error) => return Err(Message::of(&error)),
        }
        Ok(others)
    });
    // This follows the listing, because the proxy may take its ports for another app at any time.
    let is_bound = is_behind_proxy || proxy.has_taken_ports().await;
    let unbound = match node.node.proxy_listen {
        _ if is_bound => Vec::new(),
        Some(address) => vec![address],
        None => [80, 443].map(|port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))).to_vec(),
    };
    let available = proxy.check_available().await;
    let found = check_proxy(&ProxyFacts { available, unbound, app: address, others, is_behind_proxy });
    if matches!(found.result, CheckResult::Failed { .. }) {
        return Some(found);
    }
    Some(own_port::check(node, app, &spec).unwrap_or(found))
}

/// Whether both specs put a release in the same place, for the same user and service manager.
fn installs_alike(one: &AppSpec, other: &AppSpec) -> bool {
    (&one.root, &one.release, &one.driver, &one.service, &one.user)
        == (&other.root, &other.release, &other.driver, &other.service, &other.user)
}

/// Whether this is the `release-present` check, and the release is not on this node.
fn is_missing(found: &PlannedCheck) -> bool {
    found.name.id == Some(CheckId::ReleasePresent) && matches!(found.status, CheckStatus::Unknown { .. })
}

fn is_placed(found: &PlannedCheck) -> bool {
    found.name.id == Some(CheckId::ReleasePresent) && found.status == CheckStatus::Known(CheckResult::Passed)
}

/// Whether placing the release would allow more checks: it is missing, and no check (such as disk space) has failed.
fn is_worth_placing(found: &[PlannedCheck]) -> bool {
    let fails = |found: &PlannedCheck| matches!(found.status, CheckStatus::Known(CheckResult::Failed { .. }));
    found.iter().any(is_missing) && !found.iter().any(fails)
}

fn report_missing(found: &mut [PlannedCheck], status: &CheckStatus) {
    found.iter_mut().filter(|found| is_missing(found)).for_each(|found| found.status = status.clone());
}
