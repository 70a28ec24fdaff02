//! Leaves nodes out of a deploy, restart or rollback, and says what that risks.

use crate::connection::{Session, answer, present};
use crate::prompt::risk::Risk;
use clap::Args;
use relupd_core::message;
use relupd_core::spec::AppSpec;
use relupd_proto::api::v1;

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct SkipArgs {
    /// Leave this node out, even if its host is dead; it catches up when it returns or is healthy (can be repeated)
    #[arg(long = "skip-node", value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
    /// Continue even if a restart leaves fewer healthy instances than `min_healthy` or, with a node left out, none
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

    /// The risks of a plan that no flag has accepted. `dead` holds the nodes that it skips without being told to.
    pub(crate) fn risks(&self, plan: &v1::Plan, dead: &[String]) -> Vec<Risk> {
        let goes_down = |step: &v1::PlanStep| {
            step.hold_limit.is_none() && (step.method() == v1::Method::Restart || step.method_unknown)
        };
        let is_lost =
            |node: &String| plan.steps.iter().any(|step| step.node_name == *node && goes_down(step));
        let has_downtime = !plan.last_healthy.is_empty() && plan.last_healthy.iter().all(is_lost);
        let downtime = (has_downtime && !self.allow_downtime).then(|| Risk {
            what: message!(
                "{} has no healthy instance besides {}, so a restart there takes it down",
                plan.app,
                plan.last_healthy.join(" and ")
            ),
            flags: "--allow-downtime".to_owned(),
        });
        dead_hosts(dead).into_iter().chain(downtime).collect()
    }

    /// What `risks` will find about dead hosts, for a deploy that would otherwise find out only after its build. Also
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
        Ok(if spec.upgrade.chosen_for_unreachable().is_none() { dead_hosts(&dead) } else { None })
    }
}

fn dead_hosts(names: &[String]) -> Option<Risk> {
    let is = match names {
        [] => return None,
        [_] => "is",
        [..] => "are",
    };
    Some(Risk {
        what: message!(
            "{} {is} unreachable; a host that is only cut off keeps serving the old revision until it returns, even \
             against a migrated database",
            names.join(" and ")
        ),
        flags: Vec::from_iter(names.iter().map(|name| format!("--skip-node {name}"))).join(" "),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prompt::risk::refusal;

    /// A plan whose only step is on the last healthy instance.
    fn plan(method: v1::Method, method_unknown: bool) -> v1::Plan {
        let node_name = "n1".to_owned();
        let step = v1::PlanStep { node_name, method: method.into(), method_unknown, ..Default::default() };
        v1::Plan { steps: vec![step], last_healthy: vec!["n1".to_owned()], ..Default::default() }
    }

    fn flags(args: &SkipArgs, plan: &v1::Plan, dead: &[&str]) -> Vec<String> {
        let dead = Vec::from_iter(dead.iter().map(|name| (*name).to_owned()));
        args.risks(plan, &dead).into_iter().map(|risk| risk.flags).collect()
    }

    #[test]
    fn the_last_healthy_instance_is_at_risk_unless_it_is_known_to_keep_serving() {
        use v1::Method::{Hot, Overlap, Restart};
        let plain = SkipArgs::default();
        assert_eq!(flags(&plain, &plan(Restart, false), &[]), ["--allow-downtime"]);
        assert_eq!(flags(&plain, &plan(Hot, true), &[]), ["--allow-downtime"]);
        assert!(flags(&plain, &plan(Hot, false), &[]).is_empty());
        assert!(flags(&plain, &plan(Overlap, false), &[]).is_empty());
        let mut held = plan(Restart, false);
        held.steps[0].hold_limit = Some(Default::default());
        assert!(flags(&plain, &held, &[]).is_empty());
        let allowed = SkipArgs { allow_downtime: true, ..plain };
        assert!(flags(&allowed, &plan(Restart, false), &[]).is_empty());
    }

    #[test]
    fn one_hint_names_every_flag() {
        let risks = SkipArgs::default().risks(&plan(v1::Method::Restart, false), &["n2".into(), "n3".into()]);
        let refused = crate::error::describe(&refusal(&risks, "nothing was deployed")).line();
        assert!(refused.ends_with("`--skip-node n2 --skip-node n3 --allow-downtime`"), "{refused}");
    }
}
