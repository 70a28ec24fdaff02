//! Keeps apps from sharing a domain or a port, and applies maintenance.

use super::settings::settings_of;
use crate::ids::{AppName, NodeId, SettingsId};
use crate::spec::{AppSpec, Proxy};
use crate::state::app::{App, Maintenance};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::rejection::Rejection;
use crate::state::rollout::Plan;
use crate::state::{ClusterState, Outcome};
use std::collections::BTreeSet;
use std::sync::Arc;

impl ClusterState {
    /// Plans stay valid, because nothing in them depends on it.
    pub(in crate::state) fn set_maintenance(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        on: bool,
    ) -> Outcome {
        let app = self.apps.get_mut(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))?;
        if on && !app.uses_proxy() {
            return Err(Rejection::NotBehindProxy(name.clone()));
        }
        if app.maintenance.is_some() != on {
            app.maintenance =
                on.then(|| Arc::new(Maintenance { by: context.actor.clone(), since: context.at }));
            self.add_event(context, About::app(name), EventDetail::Maintenance { on });
        }
        DONE
    }

    pub(in crate::state) fn set_proxy_authority(&mut self, node: NodeId, certificate: &[u8]) -> Outcome {
        self.present(node)?;
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.proxy_authority = Some(certificate.to_vec());
        }
        DONE
    }

    pub(in crate::state) fn set_runs_proxy(&mut self, node: NodeId, runs_proxy: bool) -> Outcome {
        self.present(node)?;
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.runs_proxy = runs_proxy;
        }
        DONE
    }

    /// Placement is ignored, because a change of labels can bring any two apps onto one host.
    pub(in crate::state) fn refuse_claimed(&self, spec: &AppSpec) -> Result<(), Rejection> {
        let others = self.apps.values().filter(|app| spec.listen.is_some() && *app.name() != spec.name);
        let mut claims = others.flat_map(|app| self.specs_in_use(app));
        claims.find_map(|other| conflict(spec, &other)).map_or(Ok(()), Err)
    }

    /// A rollback brings back earlier domains and ports, which another app may have taken since.
    pub(in crate::state) fn refuse_claimed_target(&self, plan: &Plan) -> Result<(), Rejection> {
        match &plan.proposal {
            Some(proposal) => self.refuse_claimed(&proposal.spec),
            None => self.refuse_claimed(&self.app(&plan.app)?.spec_with(plan.to.settings)),
        }
    }

    /// The applied spec, the one that a failed deploy restores, and those that a node runs with or may get without a new
    /// plan.
    fn specs_in_use(&self, app: &App) -> Vec<AppSpec> {
        let rollout = app.rollout.and_then(|id| self.rollouts.get(&id));
        let rolling = rollout.into_iter().flat_map(|one| one.previous.iter().chain([&one.plan.to]));
        let of_app = rolling.chain(&app.current).map(|revision| revision.settings);
        let used: BTreeSet<SettingsId> =
            app.instances.values().flat_map(|instance| settings_of(instance)).chain(of_app).collect();
        let applied = [&app.spec].into_iter().chain(app.previous_spec()).cloned();
        applied.chain(used.into_iter().map(|id| app.spec_with(id))).collect()
    }
}

impl App {
    /// Copies a `[proxy]` policy to the stored settings. Their copy applies once the section is removed from the spec,
    /// and must not bring back domains that the app gave up earlier.
    pub(in crate::state) fn keep_proxy_policy(&mut self, applied: &Proxy) {
        for settings in self.settings.values_mut() {
            if settings.proxy.as_deref().is_some_and(|stored| stored != applied) {
                Arc::make_mut(settings).proxy = Some(Box::new(applied.clone()));
            }
        }
    }
}

fn conflict(spec: &AppSpec, other: &AppSpec) -> Option<Rejection> {
    let app = other.name.clone();
    if let (Some(ours), Some(theirs)) = (&spec.proxy, &other.proxy) {
        let taken = BTreeSet::from_iter(theirs.names());
        let domain = ours.names().find(|name| taken.contains(name)).cloned();
        if let Some((domain, path)) = domain.as_ref().zip(ours.paths.intersection(&theirs.paths).next()) {
            return Some(Rejection::DomainTaken { app, domain: Some(format!("{domain}{path}")) });
        }
        let shares_domains = !ours.paths.is_empty() || !theirs.paths.is_empty();
        if (domain.is_some() && !shares_domains) || (ours.domains.is_empty() && theirs.domains.is_empty()) {
            return Some(Rejection::DomainTaken { app, domain });
        }
        if ours.default_certificate && theirs.default_certificate {
            return Some(Rejection::DefaultCertificateTaken(app));
        }
    }
    // Two apps with `[listen]` may share ports, as in earlier formats. So may apps with a fixed port, which cannot
    // choose another one, and can still run on different hosts.
    let is_proxied = spec.is_behind_proxy() || other.is_behind_proxy();
    let pair = |spec: &AppSpec| spec.listen.as_ref().map(|listen| listen.ports).filter(|[a, b]| a != b);
    if !is_proxied {
        return None;
    }
    let (ours, theirs) = pair(spec).zip(pair(other))?;
    ours.into_iter().find(|port| theirs.contains(port)).map(|port| Rejection::SlotPortTaken { app, port })
}
