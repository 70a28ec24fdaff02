//! Who may propose each command.

use super::actor::Actor;
use super::command::{Command, Entry};
use crate::ids::NodeId;
use crate::state::app::schedule::ScheduleChange;
use crate::state::authority::rotation::KeyCommand;
use crate::{Message, bail};

/// Who may propose a command.
enum Source {
    /// Only this node.
    Node(NodeId),
    /// Any daemon: the command carries its own proof, or `apply` checks it.
    AnyDaemon,
    Reconciler,
    Person,
    /// The reconciler proposes these for catch-ups.
    PersonOrReconciler,
}

impl Entry {
    /// Checks that this authenticated peer may propose the entry and does not claim another identity. An operator's
    /// identity is not verified here: the peer is trusted to have authenticated the operator.
    pub fn may_come_from(&self, peer: NodeId) -> Result<(), Message> {
        let (by, reconciler) = match &self.actor {
            Actor::Operator(_) => (None, false),
            Actor::Local { node, .. } | Actor::Agent(node) => (Some(*node), false),
            Actor::Reconciler(node) => (Some(*node), true),
        };
        if let Some(claimed) = by.filter(|claimed| *claimed != peer) {
            bail!("node {peer} proposed a command as node {claimed}");
        }
        let person = matches!(self.actor, Actor::Operator(_) | Actor::Local { .. });
        match self.command.source() {
            Source::Node(about) if about != peer => {
                bail!("node {peer} proposed a command on behalf of node {about}")
            }
            Source::Reconciler if !reconciler => {
                bail!("node {peer} proposed a rollout decision, but not as the reconciler")
            }
            Source::PersonOrReconciler if reconciler => Ok(()),
            Source::Person | Source::PersonOrReconciler if !person => {
                bail!("node {peer} proposed a command that only an operator may issue")
            }
            Source::Node(_)
            | Source::AnyDaemon
            | Source::Reconciler
            | Source::Person
            | Source::PersonOrReconciler => Ok(()),
        }
    }
}

impl Command {
    fn source(&self) -> Source {
        match self {
            Self::Fenced { command, .. } => command.source(),
            Self::Keys(command) => match **command {
                KeyCommand::Rekey { node, .. } | KeyCommand::Confirm { node, .. } => Source::Node(node),
                KeyCommand::Introduce(_) | KeyCommand::Advance | KeyCommand::Reseal { .. } => {
                    Source::AnyDaemon
                }
                KeyCommand::Rotate
                | KeyCommand::SkipOperators
                | KeyCommand::Replace { .. }
                | KeyCommand::RenewOperator { .. }
                | KeyCommand::ConfirmOperator { .. } => Source::Person,
            },
            Self::DescribeNode { node, .. }
            | Self::RequestCertificate { node, .. }
            | Self::Report { node, .. }
            | Self::Observe { node, .. }
            | Self::ReportOrphan { node, .. }
            | Self::ReportIncident { node, .. }
            | Self::ReportLateCrash { node, .. }
            | Self::ReportHarms { node, .. }
            | Self::SetProxyAuthority { node, .. }
            | Self::SetRunsProxy { node, .. }
            | Self::ClaimReplacement { node, .. }
            | Self::ClaimStuckReplacement { node, .. }
            | Self::ReportData { node, .. }
            | Self::ReportLostName { node, .. }
            | Self::RenewLease { node, .. }
            | Self::ReleaseLease { node, .. }
            | Self::ReportGone { node, .. } => Source::Node(*node),
            Self::ReportTask(report) => Source::Node(report.node),
            Self::ChangeSchedule { change, .. } => match **change {
                ScheduleChange::Claim { node, .. } | ScheduleChange::Report { node, .. } => {
                    Source::Node(node)
                }
                ScheduleChange::Order { firing: None, .. } => Source::Person,
                ScheduleChange::FollowSpec
                | ScheduleChange::Order { .. }
                | ScheduleChange::Reassign { .. }
                | ScheduleChange::Abandon { .. }
                | ScheduleChange::Alert(_) => Source::Reconciler,
            },
            Self::AdmitNode { .. }
            | Self::RenewCertificate { .. }
            | Self::SealAuthorityKey { .. }
            | Self::Certify { .. }
            | Self::UndrainNode { due: Some(_), .. }
            | Self::SealSecrets { .. } => Source::AnyDaemon,
            Self::ChangeHttps { change, .. } if change.is_by_operator() => Source::Person,
            Self::ChangeDomains { change, .. } if change.is_by_operator() => Source::Person,
            Self::ChangeHttps { .. }
            | Self::ChangeDomains { .. }
            | Self::Decide { .. }
            | Self::PlaceInstances { .. }
            | Self::ExpireLease { .. }
            | Self::ReportDelivery { .. }
            | Self::SetSiteFailure { .. }
            | Self::SetAlerts { .. } => Source::Reconciler,
            Self::SavePlan { .. } | Self::StartRollout { .. } => Source::PersonOrReconciler,
            Self::IssueToken { .. }
            | Self::RemoveNode { .. }
            | Self::RenameNode { .. }
            | Self::SetNodeLabels { .. }
            | Self::SetHostAddresses { .. }
            | Self::DrainNode { .. }
            | Self::UndrainNode { due: None, .. }
            | Self::RaiseFormat { .. }
            | Self::AddOperator { .. }
            | Self::ReplaceOperatorKey { .. }
            | Self::RevokeOperator { .. }
            | Self::SetConsoleRight { .. }
            | Self::RecordSession { .. }
            | Self::RegisterRelease { .. }
            | Self::AttachToRelease { .. }
            | Self::RemoveRelease { .. }
            | Self::ApplyApp { .. }
            | Self::SetRunning { .. }
            | Self::RemoveApp { .. }
            | Self::SetSecret { .. }
            | Self::SetGeneratedSecret { .. }
            | Self::RemoveSecret { .. }
            | Self::SettleTask { .. }
            | Self::OverrideAndStart { .. }
            | Self::SetFreeze { .. }
            | Self::SetMaintenance { .. }
            | Self::SetWebhook { .. }
            | Self::TestWebhook { .. }
            | Self::Pause { .. }
            | Self::Resume { .. }
            | Self::Promote { .. }
            | Self::Abort { .. }
            | Self::LiftQuarantine { .. }
            | Self::RepairNode { .. } => Source::Person,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{CommandId, RolloutId};
    use jiff::Timestamp;

    fn node(number: u64) -> NodeId {
        NodeId::from_parts(number, 0)
    }

    fn propose(actor: Actor, command: Command) -> Result<(), Message> {
        let entry = Entry { id: CommandId::from_parts(1, 1), actor, at: Timestamp::UNIX_EPOCH, command };
        entry.may_come_from(node(1))
    }

    fn forbidden(what: &str) -> Result<(), Message> {
        Err(format!("node {} proposed {what}", node(1)).into())
    }

    fn request_of(number: u64) -> Command {
        Command::RequestCertificate { node: node(number), request: vec![] }
    }

    fn decide() -> Command {
        Command::Decide { rollout: RolloutId(1), sequence: 0, decisions: vec![] }
    }

    #[test]
    fn a_node_proposes_in_its_own_name_only() {
        for actor in
            [Actor::Agent(node(2)), Actor::Reconciler(node(2)), Actor::Local { node: node(2), uid: 0 }]
        {
            let result = propose(actor, Command::Pause { rollout: RolloutId(1) });
            assert_eq!(result, forbidden(&format!("a command as node {}", node(2))));
        }
    }

    #[test]
    fn a_node_reports_only_on_itself() {
        assert_eq!(propose(Actor::Agent(node(1)), request_of(1)), Ok(()));
        for actor in [Actor::Agent(node(1)), Actor::Operator("ann".to_owned())] {
            let result = propose(actor, request_of(2));
            assert_eq!(result, forbidden(&format!("a command on behalf of node {}", node(2))));
        }
    }

    #[test]
    fn agents_give_no_orders_and_only_a_reconciler_decides() {
        let pause = || Command::Pause { rollout: RolloutId(1) };
        assert_eq!(
            propose(Actor::Agent(node(1)), pause()),
            forbidden("a command that only an operator may issue")
        );
        assert_eq!(
            propose(Actor::Reconciler(node(1)), pause()),
            forbidden("a command that only an operator may issue")
        );
        assert_eq!(propose(Actor::Operator("ann".to_owned()), pause()), Ok(()));
        assert_eq!(
            propose(Actor::Agent(node(1)), decide()),
            forbidden("a rollout decision, but not as the reconciler")
        );
        assert_eq!(propose(Actor::Reconciler(node(1)), decide()), Ok(()));
    }

    #[test]
    fn only_operators_and_the_reconciler_start_rollouts() {
        let start = || Command::StartRollout { plan: crate::ids::PlanId(1) };
        let local = Actor::Local { node: node(1), uid: 0 };
        for actor in [Actor::Operator("ann".to_owned()), local, Actor::Reconciler(node(1))] {
            assert_eq!(propose(actor, start()), Ok(()));
        }
        assert_eq!(
            propose(Actor::Agent(node(1)), start()),
            forbidden("a command that only an operator may issue")
        );
    }
}
