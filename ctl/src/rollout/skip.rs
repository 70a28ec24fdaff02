//! Leaves nodes out of a deploy, restart or rollback, and says what that risks.

use crate::connection::{Session, answer, present};
use crate::prompt::risk::{Consent, Risks};
use clap::Args;
use relupd_core::risk::{ALLOW_DOWNTIME, Risk, RiskKind, SKIP_NODE};
use relupd_core::spec::AppSpec;
use relupd_proto::api::v1;

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct SkipArgs {
    /// Leave this node out, even if its host is dead; it catches up when it returns or is healthy (can be repeated)
    #[arg(long = "skip-node", value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
    /// Continue even if a restart leaves fewer healthy instances than `min_healthy` or, with a node left out, none; keep a
    /// rollback even if it takes the site down
    #[arg(long)]
    allow_downtime: bool,
}

impl SkipArgs {
    pub(crate) fn added_to(&self, request: v1::CreatePlanRequest) -> v1::CreatePlanRequest {
        v1::CreatePlanRequest {
            skip_nodes: self.nodes.clone(),
            skip_dead: true,
            allow_downtime: self.allow_downtime,
            ..request
        }
    }

    /// Declares these flags. A node that is named is no risk, so `--skip-node` itself never counts as given.
    pub(crate) fn offered_in(&self, consent: Consent) -> Consent {
        consent.with_flag(SKIP_NODE, false).with_flag(ALLOW_DOWNTIME, self.allow_downtime)
    }

    /// What [`review`] will find about dead hosts, for a deploy that would otherwise find out only after its build. Also
    /// fails on a misspelt name.
    pub(crate) async fn foreseen_risk(
        &self,
        session: &Session,
        spec: &AppSpec,
    ) -> anyhow::Result<Option<Risk>> {
        let status = answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?;
        let cluster = present(status.cluster)?;
        let mut named = Vec::new();
        for node in &self.nodes {
            let found = answer(session.nodes().get_node(v1::GetNodeRequest { node: node.clone() }).await)?;
            named.push(present(found.node)?.id);
        }
        let is_dead_host = |node: &&v1::Node| {
            node.liveness() == v1::Liveness::Dead
                && node.drain.is_none()
                && spec.placement.iter().all(|(key, value)| node.labels.get(key) == Some(value))
                && !named.contains(&node.id)
        };
        let dead = Vec::from_iter(cluster.nodes.iter().filter(is_dead_host).map(|node| node.name.clone()));
        Ok(if spec.upgrade.chosen_for_unreachable().is_none() {
            Risk::unreachable_hosts(&dead)
        } else {
            None
        })
    }
}

/// Corrects the risks of leaving nodes out. A stored plan shows neither which of them the operator has named, nor what
/// the checks have found since. `unnamed` has the dead nodes that it skips without being told to.
pub(crate) fn review(risks: &mut Risks, plan: &v1::Plan, unnamed: &[String]) {
    risks.overrule(RiskKind::UnreachableHost, Risk::unreachable_hosts(unnamed));
    risks.overrule(RiskKind::Downtime, Risk::stops_last_healthy(&plan.app, plan.stopped_last_healthy()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::risks::flags;

    #[test]
    fn only_the_dead_hosts_that_were_not_named_are_a_risk() {
        let step =
            v1::PlanStep { node_name: "n1".into(), method: v1::Method::Restart.into(), ..Default::default() };
        let plan = v1::Plan { steps: vec![step], last_healthy: vec!["n1".to_owned()], ..Default::default() };
        let open = |args: SkipArgs, unnamed: &[String]| {
            let mut risks = Risks::of(Risk::unreachable_hosts(&["n2".into(), "n3".into()]));
            review(&mut risks, &plan, unnamed);
            flags(&args.offered_in(Consent::default()).open(&risks.found))
        };
        assert_eq!(open(SkipArgs::default(), &["n3".into()]), "--skip-node n3 --allow-downtime");
        assert_eq!(open(SkipArgs { nodes: vec!["n2".into(), "n3".into()], allow_downtime: true }, &[]), "");
    }
}
