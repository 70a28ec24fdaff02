//! What the proxy's own checks say about its peers, for `status`.

use super::master::Backend;
use super::peers::LINKS;
use super::site::Site;
use relupd_core::failover::Tier;
use relupd_core::ids::AppName;
use relupd_net::membership::Forwarding;
use std::collections::BTreeMap;

/// This mirrors `find_peer` in relupd.lua. A peer that the proxy does not know yet is neither used nor unreachable.
pub(super) fn of(
    backends: &BTreeMap<String, Backend>,
    app: &AppName,
    site: &Site,
    forwards_to: Option<Tier>,
) -> Forwarding {
    let mut forwarding = Forwarding::default();
    for tier in Tier::BEST_FIRST {
        let is_used = forwarding.to.is_empty() && forwards_to.is_some_and(|lowest| tier >= lowest);
        for node in site.peers.keys() {
            let check = |backend: &str| backends.get(backend)?.peers.get(&node.to_string());
            let Some((link, offer)) = check(LINKS).zip(check(&format!("{app}.{}", tier.name()))) else {
                continue;
            };
            if !link.is_up || !(offer.is_up || offer.has_responded) {
                forwarding.unreachable.insert(*node);
            } else if offer.is_up && is_used {
                forwarding.to.insert(*node);
            }
        }
    }
    forwarding
}
