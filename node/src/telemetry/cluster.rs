//! The gauges that the alert rules in `deploy/prometheus` need from the replicated state and from gossip.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use relupd_core::https;
use relupd_core::ids::NodeId;
use relupd_core::serving::ProxyState;
use relupd_core::state::ClusterState;
use relupd_core::state::rollout::Phase;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_net::membership::GossipView;
use relupd_sys::clock::wall;
use std::collections::BTreeMap;

type Labelled = Family<Vec<(&'static str, String)>, Gauge>;

#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterMetrics {
    lost_nodes: Gauge,
    certificate_expiry: Gauge,
    last_rollouts: Labelled,
    failing_webhooks: Labelled,
    site_expiry: Labelled,
    site_failures: Labelled,
    unconnected_vms: Labelled,
    split_mnesia: Labelled,
    proxy_down: Labelled,
    near_limit: Labelled,
    old_proxy_workers: Gauge,
    listed_domains: Labelled,
}

impl ClusterMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Nodes that are unreachable and not drained";
        registry.register("lost_nodes", help, self.lost_nodes.clone());
        let help = "When this node's certificate expires";
        registry.register("certificate_expiry_timestamp_seconds", help, self.certificate_expiry.clone());
        let help = "1 for the phase of each app's newest rollout";
        registry.register("app_last_rollout", help, self.last_rollouts.clone());
        let help = "1 while deliveries to a webhook fail";
        registry.register("webhook_failing", help, self.failing_webhooks.clone());
        let help = "When the certificate of a domain expires";
        registry.register("https_certificate_expiry_timestamp_seconds", help, self.site_expiry.clone());
        let help = "Consecutive failures to get a certificate for a domain";
        registry.register("https_certificate_failures", help, self.site_failures.clone());
        let help = "Running VMs of an app that its VM on this host should be connected to, and is not";
        registry.register("app_unconnected_vms", help, self.unconnected_vms.clone());
        let help = "Connected VMs of an app whose Mnesia runs apart from the one on this host";
        registry.register("app_split_mnesia_vms", help, self.split_mnesia.clone());
        let help =
            "1 while this host is not drained, and its proxy does not listen for an app that is behind it";
        registry.register("app_proxy_down", help, self.proxy_down.clone());
        let help = "1 while an app's VM on this host has nearly run out of atoms, processes or ports";
        registry.register("app_near_vm_limit", help, self.near_limit.clone());
        let help = "Workers of this host's proxy from before a reload, which still have clients";
        registry.register("proxy_old_workers", help, self.old_proxy_workers.clone());
        let help = "Names that an app has listed, and that the proxies serve";
        registry.register("app_listed_domains", help, self.listed_domains.clone());
    }

    pub(crate) fn record(&self, state: &ClusterState, me: NodeId, is_alive: impl Fn(NodeId) -> bool) {
        let nodes = state.present_nodes().filter(|node| node.drain.is_none() && !is_alive(node.id)).count();
        self.lost_nodes.set(i64::try_from(nodes).unwrap_or(i64::MAX));
        let own = state.present(me).ok().and_then(|node| node.certificates.last());
        self.certificate_expiry
            .set(own.map(|certificate| certificate.not_after.as_second()).unwrap_or_default());
        self.last_rollouts.clear();
        let newest: BTreeMap<_, _> = state
            .rollouts
            .values()
            .filter(|rollout| rollout.plan.purpose != Purpose::CatchUp)
            .map(|rollout| (&rollout.plan.app, &rollout.phase))
            .collect();
        for (app, phase) in newest.into_iter().filter(|(app, _)| state.apps.contains_key(*app)) {
            self.last_rollouts
                .get_or_create(&vec![("app", app.to_string()), ("phase", phase_word(phase).to_owned())])
                .set(1);
        }
        self.failing_webhooks.clear();
        for (name, webhook) in &state.webhooks {
            self.failing_webhooks
                .get_or_create(&vec![("webhook", name.clone())])
                .set(webhook.failure.is_some().into());
        }
        self.record_domains(state);
    }

    pub(crate) fn record_instances(&self, state: &ClusterState, me: NodeId, gossip: &GossipView) {
        self.unconnected_vms.clear();
        self.split_mnesia.clear();
        self.proxy_down.clear();
        self.near_limit.clear();
        let proxy = gossip.members.get(&me).and_then(|own| own.facts.proxy.as_ref());
        self.old_proxy_workers
            .set(proxy.and_then(|proxy| proxy.old_workers.try_into().ok()).unwrap_or_default());
        let is_drained = state.present(me).is_ok_and(|node| node.drain.is_some());
        for name in state.apps.keys() {
            let labels = vec![("app", name.to_string())];
            let unconnected = gossip.unconnected(name, me).len();
            self.unconnected_vms.get_or_create(&labels).set(unconnected.try_into().unwrap_or(i64::MAX));
            let split = gossip.split_mnesia(name, me).len();
            self.split_mnesia.get_or_create(&labels).set(split.try_into().unwrap_or(i64::MAX));
            let own = gossip.members.get(&me).and_then(|own| own.facts.apps.get(name));
            let is_proxy_down = own.is_some_and(|own| matches!(own.proxy, Some(ProxyState::Down(_))));
            self.proxy_down.get_or_create(&labels).set((is_proxy_down && !is_drained).into());
            self.near_limit
                .get_or_create(&labels)
                .set(own.is_some_and(|own| own.near_limit.is_some()).into());
        }
    }

    fn record_domains(&self, state: &ClusterState) {
        self.site_expiry.clear();
        self.site_failures.clear();
        self.listed_domains.clear();
        for (name, app) in &state.apps {
            if !app.listed.is_unused() {
                let names = app.listed.names.len().try_into().unwrap_or(i64::MAX);
                self.listed_domains.get_or_create(&vec![("app", name.to_string())]).set(names);
            }
            for domain in https::domains_of(app, wall()) {
                let mut labels = vec![("app", name.to_string()), ("domain", domain.name.to_owned())];
                self.site_failures.get_or_create(&labels).set(domain.failures().into());
                if let Some(served) = domain.served {
                    labels.push(("source", if domain.is_own { "own" } else { "acme" }.to_owned()));
                    self.site_expiry.get_or_create(&labels).set(served.chain.not_after.as_second());
                }
            }
        }
    }
}

pub(super) const PHASE_WORDS: [&str; 10] = [
    "preparing",
    "rolling",
    "committing",
    "halted",
    "reverting",
    "completed",
    "refused",
    "reverted",
    "held",
    "needs-operator",
];

pub(super) const fn phase_word(phase: &Phase) -> &'static str {
    match phase {
        Phase::Preparing => PHASE_WORDS[0],
        Phase::Rolling => PHASE_WORDS[1],
        Phase::Committing { .. } => PHASE_WORDS[2],
        Phase::Halted { .. } => PHASE_WORDS[3],
        Phase::Reverting { .. } => PHASE_WORDS[4],
        Phase::Completed => PHASE_WORDS[5],
        Phase::Refused { .. } => PHASE_WORDS[6],
        Phase::Reverted { .. } => PHASE_WORDS[7],
        Phase::Held { .. } => PHASE_WORDS[8],
        Phase::NeedsOperator { .. } => PHASE_WORDS[9],
    }
}
