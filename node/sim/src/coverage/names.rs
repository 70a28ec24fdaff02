//! The coverage names. One list generates both the match and the table, so they always agree. The names are keys in the
//! JSON report, and those of attempts and effects are part of the trace digest.

use super::situations::Situation;
use crate::host::{HostFault, ProxyEvent};
use relupd_core::agent::action::{Attempt, Authority, Effect};
use relupd_core::driver::{CheckResult, Condition, RollbackStrategy, Running};
use relupd_core::rollout::Waiting;
use relupd_core::route::Action;
use relupd_core::state::app::Order;
use relupd_core::state::authority::rotation::KeyCommand;
use relupd_core::state::command::{Command, Decision, Report};
use relupd_core::state::rollout::{AbortMode, Failure, HaltReason, Phase, Stage, Step};

/// A type whose values have names from a fixed set.
pub trait Named {
    const GROUP: &'static str;
    const NAMES: &'static [&'static str];
    fn name(&self) -> &'static str;
}

macro_rules! names {
    ($($type:ty as $group:literal { $($pattern:pat => $name:literal,)+ })+) => {
        $(impl Named for $type {
            const GROUP: &'static str = $group;
            const NAMES: &'static [&'static str] = &[$($name),+];

            fn name(&self) -> &'static str {
                match self { $($pattern => $name,)+ }
            }
        })+

        /// Every group, with its names.
        pub(super) const GROUPS: &[(&str, &[&str])] = &[$((<$type>::GROUP, <$type>::NAMES)),+];
    };
}

names! {
    Phase as "phase" {
        Phase::Preparing => "preparing",
        Phase::Rolling => "rolling",
        Phase::Committing { decided: false } => "committing",
        Phase::Committing { decided: true } => "commit decided",
        Phase::Halted { .. } => "halted",
        Phase::Reverting { .. } => "reverting",
        Phase::Completed => "completed",
        Phase::Refused { .. } => "refused",
        Phase::Reverted { .. } => "reverted",
        Phase::Held { .. } => "held",
        Phase::NeedsOperator { .. } => "needs operator",
    }
    Step as "step" {
        Step::Planned => "planned",
        Step::Preparing { .. } => "preparing",
        Step::Prepared { .. } => "prepared",
        Step::PrepareFailed { .. } => "prepare failed",
        Step::Skipped { .. } => "skipped",
        Step::Upgrading { stage: Stage::Assigned, .. } => "assigned",
        Step::Upgrading { stage: Stage::Installing, .. } => "installing",
        Step::Upgrading { stage: Stage::Baking, .. } => "baking",
        Step::Healthy { .. } => "healthy",
        Step::Failed { .. } => "failed",
        Step::Draining { .. } => "draining",
        Step::ReadyToCommit { .. } => "ready to commit",
        Step::Committing { .. } => "committing",
        Step::Committed => "committed",
        Step::Reverting { .. } => "reverting",
        Step::Reverted { .. } => "reverted",
        Step::RevertFailed { .. } => "revert failed",
    }
    Decision as "decision" {
        Decision::Assign { .. } => "assign",
        Decision::Skip { .. } => "skip",
        Decision::ExcuseHarms { .. } => "excuse harms",
        Decision::MarkFailing { .. } => "mark failing",
        Decision::RunTask { .. } => "run task",
        Decision::BeginRolling => "begin rolling",
        Decision::Refuse { .. } => "refuse",
        Decision::Promote => "promote",
        Decision::BeginCommitting => "begin committing",
        Decision::CommitDecided => "commit decided",
        Decision::Halt { .. } => "halt",
        Decision::BeginReverting => "begin reverting",
        Decision::Hold { .. } => "hold",
        Decision::Complete => "complete",
        Decision::FinishReverting => "finish reverting",
        Decision::CallOperator { .. } => "call operator",
        Decision::RecordElapsed { .. } => "record elapsed",
        Decision::GiveTurn { .. } => "give turn",
        Decision::TakeTurn { .. } => "take turn",
    }
    Order as "order" {
        Order::Prepare => "prepare",
        Order::Upgrade => "upgrade",
        Order::Drain => "drain",
        Order::Commit => "commit",
        Order::Revert => "revert",
    }
    HaltReason as "halt reason" {
        HaltReason::NodeFailed { failure: Failure::Install { .. }, .. } => "installation failed",
        HaltReason::NodeFailed { failure: Failure::Verify { .. }, .. } => "verification failed",
        HaltReason::NodeFailed { failure: Failure::Health { .. }, .. } => "health failed",
        HaltReason::NodeFailed { failure: Failure::VmDied { .. }, .. } => "vm died",
        HaltReason::NodeFailed { failure: Failure::Commit { .. }, .. } => "commit failed",
        HaltReason::NodeFailed { failure: Failure::Gate { .. }, .. } => "gate failed",
        HaltReason::NoProgress { .. } => "no progress",
        HaltReason::Unreachable { .. } => "unreachable",
        HaltReason::RolloutDeadline { .. } => "rollout deadline",
        HaltReason::Orphaned { .. } => "orphaned",
        HaltReason::Aborted { how: AbortMode::Hold, .. } => "aborted to hold",
        HaltReason::Aborted { how: AbortMode::Revert, .. } => "aborted to revert",
        HaltReason::NoNodesLeft => "nobody left",
        HaltReason::PeersFailed { .. } => "peers failed",
        HaltReason::StillFailing { .. } => "still failing",
        HaltReason::TooFewHealthy(_) => "too few healthy",
    }
    Failure as "failure" {
        Failure::Install { .. } => "install",
        Failure::Verify { .. } => "verify",
        Failure::Health { .. } => "health",
        Failure::VmDied { .. } => "vm died",
        Failure::Commit { .. } => "commit",
        Failure::Gate { .. } => "gate",
    }
    Report as "report" {
        Report::Prepared { .. } => "prepared",
        Report::PrepareFailed { .. } => "prepare failed",
        Report::Stage { stage: Stage::Assigned } => "assigned",
        Report::Stage { stage: Stage::Installing } => "installing",
        Report::Stage { stage: Stage::Baking } => "baking",
        Report::Healthy { .. } => "healthy",
        Report::Failed { .. } => "failed",
        Report::ReadyToCommit { .. } => "ready to commit",
        Report::CannotFetch { .. } => "cannot fetch",
        Report::Fetched => "fetched",
        Report::NeedsRestart { .. } => "needs restart",
        Report::AskTurn => "ask turn",
        Report::Committed => "committed",
        Report::Reverted { .. } => "reverted",
        Report::RevertFailed { .. } => "revert failed",
    }
    Waiting as "waiting for" {
        Waiting::Resume { .. } => "resume",
        Waiting::Promotion { .. } => "promotion",
        Waiting::Preparing { .. } => "preparing",
        Waiting::Fetching { .. } => "fetching",
        Waiting::FirstHealth { .. } => "first health",
        Waiting::Installing { .. } => "installing",
        Waiting::Baking { .. } => "baking",
        Waiting::InFlight { .. } => "in flight",
        Waiting::OutOfReach { .. } => "out of reach",
        Waiting::Draining { .. } => "draining",
        Waiting::Committing { .. } => "committing",
        Waiting::Reverting { .. } => "reverting",
        Waiting::Reinstalling { .. } => "reinstalling",
        Waiting::Recovery { .. } => "recovery",
        Waiting::MinHealthy { .. } => "min healthy",
        Waiting::Restarted { .. } => "restarted",
        Waiting::Turn { .. } => "turn",
        Waiting::Secrets { .. } => "secrets",
        Waiting::Task { .. } => "task",
        Waiting::TaskNodeUnreachable { .. } => "task out of reach",
        Waiting::TaskUnknown { .. } => "end of a task unknown",
        Waiting::EarlierTask { .. } => "earlier task",
        Waiting::NoNodeForTask { .. } => "nobody for a task",
    }
    Attempt as "attempt" {
        Attempt::Observe => "observe",
        Attempt::Place { .. } => "place",
        Attempt::Preflight { .. } => "preflight",
        Attempt::Verify { .. } => "verify",
        Attempt::Drain { .. } => "drain",
        Attempt::DrainOld => "drain the life beside",
        Attempt::Report { .. } => "report",
        Attempt::ReportOrphan { .. } => "report an orphan",
        Attempt::Announce { .. } => "announce",
        Attempt::ReportGone => "report gone",
    }
    Effect as "effect" {
        Effect::Install { .. } => "install",
        Effect::Commit { .. } => "commit",
        Effect::RollBack { unhealthy: true, .. } => "restart of what is ill after a relup down",
        Effect::RollBack { by: Authority::Order(_), strategy: RollbackStrategy::RelupDown, .. } => "relup down by order",
        Effect::RollBack { by: Authority::Order(_), strategy: RollbackStrategy::Restart, .. } => "restart back by order",
        Effect::RollBack { by: Authority::Order(_), strategy: RollbackStrategy::Unplace, .. } => "unplace by order",
        Effect::RollBack { by: Authority::Orphan(_), strategy: RollbackStrategy::RelupDown, .. } => "relup down as an orphan",
        Effect::RollBack { by: Authority::Orphan(_), strategy: RollbackStrategy::Restart, .. } => "restart back as an orphan",
        Effect::RollBack { by: Authority::Orphan(_), strategy: RollbackStrategy::Unplace, .. } => "unplace as an orphan",
        Effect::RollBack { by: Authority::Order(_), strategy: RollbackStrategy::Overlap, .. } => "overlap back by order",
        Effect::RollBack { by: Authority::Orphan(_), strategy: RollbackStrategy::Overlap, .. } => "overlap back as an orphan",
        Effect::RollBack { strategy: RollbackStrategy::KeepInstance, .. } => "keep a restarted instance",
        Effect::HandOver { by_order: true } => "hand over",
        Effect::HandOver { by_order: false } => "hand back",
        Effect::SwapSlots => "give a life up",
        Effect::EndOld => "end the life beside",
        Effect::Repair { overlaps: true, .. } => "repair by overlap",
        Effect::Repair { ordered: None, .. } => "repair by itself",
        Effect::Repair { ordered: Some(_), .. } => "repair by order",
        Effect::Replace { .. } => "replace a stuck instance",
        Effect::Start => "start",
        Effect::Stop => "stop",
        Effect::Retire { .. } => "retire",
    }
    Condition as "condition" {
        Condition::Absent => "absent",
        Condition::Clean => "clean",
        Condition::Trial => "trial",
        Condition::Stopped => "stopped",
        Condition::HalfEnvironment { .. } => "half an environment",
        Condition::TornPointers { .. } => "torn pointers",
        Condition::HandlerLies { .. } => "the handler lies",
        Condition::MixedCode { .. } => "mixed code",
        Condition::Debris { .. } => "debris",
        Condition::Unknown { .. } => "unknown",
    }
    Running as "running" {
        Running::Down => "down",
        Running::Up { .. } => "up",
        Running::Unknown { .. } => "unknown",
    }
    RollbackStrategy as "rung" {
        RollbackStrategy::RelupDown => "relup down",
        RollbackStrategy::Restart => "restart",
        RollbackStrategy::Unplace => "unplace",
        RollbackStrategy::Overlap => "overlap",
        RollbackStrategy::KeepInstance => "keep the instance",
    }
    CheckResult as "check" {
        CheckResult::Passed => "passed",
        CheckResult::NotHot { .. } => "not hot",
        CheckResult::Warning { .. } => "warning",
        CheckResult::Failed { .. } => "failed",
    }
    Command as "command" {
        Command::IssueToken { .. } => "issue token",
        Command::AdmitNode { .. } => "admit node",
        Command::DescribeNode { .. } => "describe node",
        Command::RequestCertificate { .. } => "request certificate",
        Command::RenewCertificate { .. } => "renew certificate",
        Command::RemoveNode { .. } => "remove node",
        Command::RenameNode { .. } => "rename node",
        Command::SetHostAddresses { .. } => "set host addresses",
        Command::SetNodeLabels { .. } => "set node labels",
        Command::DrainNode { .. } => "drain node",
        Command::UndrainNode { .. } => "undrain node",
        Command::Certify { .. } => "certify",
        Command::AttachToRelease { .. } => "attach to release",
        Command::RemoveRelease { .. } => "remove release",
        Command::ReportIncident { .. } => "report mishap",
        Command::ReportLateCrash { .. } => "report late crash",
        Command::ReportHarms { .. } => "report harms",
        Command::SetProxyAuthority { .. } => "set proxy authority",
        Command::ClaimReplacement { .. } => "claim replacement",
        Command::ClaimStuckReplacement { .. } => "claim stuck replacement",
        Command::SealAuthorityKey { .. } => "seal authority key",
        Command::Fenced { .. } => "fenced",
        Command::Keys(_) => "change keys",
        Command::AddOperator { .. } => "add operator",
        Command::ReplaceOperatorKey { .. } => "replace operator key",
        Command::RevokeOperator { .. } => "revoke operator",
        Command::SetConsoleRight { .. } => "set console right",
        Command::RecordSession { .. } => "record visit",
        Command::RegisterRelease { .. } => "register release",
        Command::ApplyApp { .. } => "apply app",
        Command::SetRunning { .. } => "set running",
        Command::RemoveApp { .. } => "remove app",
        Command::SavePlan { .. } => "save plan",
        Command::StartRollout { .. } => "start rollout",
        Command::OverrideAndStart { .. } => "override and start",
        Command::SetFreeze { .. } => "set freeze",
        Command::SetMaintenance { .. } => "set maintenance",
        Command::ChangeHttps { .. } => "change https",
        Command::ChangeDomains { .. } => "change domains",
        Command::SetRunsProxy { .. } => "set runs proxy",
        Command::SetWebhook { .. } => "set webhook",
        Command::TestWebhook { .. } => "test webhook",
        Command::ReportDelivery { .. } => "report delivery",
        Command::SetSiteFailure { .. } => "set site failure",
        Command::SetAlerts { .. } => "set alerts",
        Command::Pause { .. } => "pause",
        Command::Resume { .. } => "resume",
        Command::Promote { .. } => "promote",
        Command::Abort { .. } => "abort",
        Command::LiftQuarantine { .. } => "lift quarantine",
        Command::RepairNode { .. } => "repair node",
        Command::RaiseFormat { .. } => "raise format",
        Command::Decide { .. } => "decide",
        Command::Report { .. } => "report",
        Command::Observe { .. } => "observe",
        Command::ReportTask(_) => "report a task",
        Command::SettleTask { .. } => "settle a task",
        Command::SetSecret { .. } => "set secret",
        Command::RemoveSecret { .. } => "remove secret",
        Command::SealSecrets { .. } => "seal secrets",
        Command::ReportGone { .. } => "report gone",
        Command::ReportOrphan { .. } => "report an orphan",
    }
    KeyCommand as "key command" {
        KeyCommand::Rotate => "rotate",
        KeyCommand::SkipOperators => "skip operators",
        KeyCommand::Replace { .. } => "replace",
        KeyCommand::Rekey { .. } => "rekey",
        KeyCommand::Introduce(_) => "introduce",
        KeyCommand::Advance => "advance",
        KeyCommand::Confirm { .. } => "confirm",
        KeyCommand::Reseal { .. } => "reseal",
        KeyCommand::RenewOperator { .. } => "renew operator",
        KeyCommand::ConfirmOperator { .. } => "confirm operator",
    }
    ProxyEvent as "proxy" {
        ProxyEvent::Stop { action: Action::Forward, .. } => "stop the other slot",
        ProxyEvent::Stop { action: Action::Hold | Action::HoldExceptUploads, .. } => "stop during a hold",
        ProxyEvent::Stop { action: Action::Refuse, .. } => "stop while refusing",
        ProxyEvent::Forward { .. } => "forward",
        ProxyEvent::Held { then: Action::Hold | Action::HoldExceptUploads, .. } => "renew a hold",
        ProxyEvent::Held { then: Action::Forward, .. } => "forward after a hold",
        ProxyEvent::Held { then: Action::Refuse, .. } => "refuse after a hold",
        ProxyEvent::Abandoned { .. } => "the daemon dies during a hold",
        ProxyEvent::Overlap { .. } => "overlap",
        ProxyEvent::Reboot => "boot route",
    }
    Situation as "situation" {
        Situation::DeployChangesSpec => "deploy changes spec",
        Situation::DeployIsDeclined => "deploy is declined",
        Situation::DeployIsStale => "deploy is stale",
        Situation::DeployCompletes => "deploy completes",
        Situation::DeployRollsBack => "deploy rolls back",
        Situation::NotHotAtPrepareUnderAuto => "not hot at prepare under auto",
        Situation::NotHotAtPrepareUnderHot => "not hot at prepare under hot",
        Situation::NotHotAtLoadUnderAuto => "not hot at load under auto",
        Situation::NotHotAtLoadUnderHot => "not hot at load under hot",
        Situation::RegressionFails => "regression fails",
        Situation::RegressionIsTolerated => "regression is tolerated",
        Situation::FreezeRefuses => "freeze refuses",
        Situation::FreezeIsOverridden => "freeze is overridden",
        Situation::FrozenRollback => "frozen rollback",
        Situation::FrozenCatchUp => "frozen catch-up",
        Situation::FrozenRolloutCompletes => "frozen rollout completes",
        Situation::DownNodeGoesFirst => "down node goes first",
        Situation::UnhealthyNodeGoesFirst => "unhealthy node goes first",
        Situation::FailingNodeRecovers => "failing node recovers",
        Situation::PlanSkipsDeadHost => "plan skips dead host",
        Situation::PlanSkipsNamedHost => "plan skips named host",
        Situation::RolloutSkipsDeadHost => "rollout skips dead host",
        Situation::DeadHostRefusesDeploy => "dead host refuses deploy",
    }
    HostFault as "accident" {
        HostFault::VmKilled => "vm killed",
        HostFault::LinkCut => "link cut",
        HostFault::DiskRefuses(_) => "disk refuses",
        HostFault::DiskRecovers => "disk recovers",
        HostFault::CannotBoot => "cannot boot",
        HostFault::Overloaded(_) => "overloaded",
        HostFault::CanBoot => "can boot",
        HostFault::ReleasesTorn => "RELEASES torn",
        HostFault::PointerTorn => "start_erl.data torn",
        HostFault::ScriptTorn => "bin/REL torn",
        HostFault::TrialTorn => "trial file torn",
        HostFault::HandlerRestarted => "handler restarted",
        HostFault::HandlerLies(_) => "handler lies",
        HostFault::HandPatched => "patched by hand",
        HostFault::NeedsRestart => "needs restart",
        HostFault::Unhealthy => "unhealthy",
        HostFault::HalfEnvironment(_) => "half an environment",
        HostFault::Debris(_) => "debris",
    }
}

/// The group and name of each case that a simulation cannot reach, and the reason.
pub(super) const EXCUSED: &[(&str, &str, &str)] =
    &[("report", "assigned", "every order starts in this stage, so nodes never report it")];

/// The valid phase transitions of a rollout, as shown in `docs/reference/rollouts.md`. An abort is possible in every phase that
/// is not terminal.
pub(super) const PHASE_CHANGES: &[&str] = &[
    "preparing -> rolling",
    "preparing -> refused",
    "preparing -> halted",
    "rolling -> committing",
    "rolling -> halted",
    "committing -> commit decided",
    "committing -> halted",
    "commit decided -> completed",
    "commit decided -> halted",
    "commit decided -> needs operator",
    // The reason changes when an operator aborts a halted rollout.
    "halted -> halted",
    "halted -> reverting",
    "halted -> reverted",
    "halted -> held",
    "reverting -> halted",
    "reverting -> reverted",
    "reverting -> needs operator",
];

/// The valid step transitions of a node. A node that is removed from the cluster is skipped in any step, and an orphan
/// may report in any step that it has rolled back or is stuck.
pub(super) const STEP_CHANGES: &[&str] = &[
    "planned -> preparing",
    "planned -> skipped",
    "preparing -> prepared",
    "preparing -> prepare failed",
    "preparing -> skipped",
    "prepared -> assigned",
    "prepared -> skipped",
    "assigned -> installing",
    "assigned -> baking",
    "assigned -> healthy",
    "assigned -> failed",
    "assigned -> reverting",
    "assigned -> skipped",
    "installing -> baking",
    "installing -> healthy",
    "installing -> failed",
    "installing -> reverting",
    "installing -> reverted",
    "baking -> healthy",
    "baking -> failed",
    "baking -> reverting",
    "baking -> reverted",
    "healthy -> draining",
    "healthy -> failed",
    "healthy -> reverting",
    "healthy -> reverted",
    "healthy -> skipped",
    "draining -> ready to commit",
    "draining -> failed",
    "draining -> reverting",
    "draining -> reverted",
    "ready to commit -> committing",
    "ready to commit -> failed",
    "ready to commit -> reverting",
    "ready to commit -> reverted",
    "committing -> committed",
    "committing -> failed",
    "committing -> reverting",
    "committed -> failed",
    "committed -> reverting",
    "failed -> reverting",
    "reverting -> reverted",
    "reverting -> revert failed",
    "installing -> skipped",
    "baking -> skipped",
    "draining -> skipped",
    "ready to commit -> skipped",
    "committing -> skipped",
    "committed -> skipped",
    "failed -> skipped",
    "prepare failed -> skipped",
    "reverted -> skipped",
    "revert failed -> skipped",
    "reverting -> skipped",
    "baking -> revert failed",
    "installing -> revert failed",
    "healthy -> revert failed",
    "draining -> revert failed",
    "ready to commit -> revert failed",
    "assigned -> reverted",
    "assigned -> revert failed",
    "failed -> reverted",
    "failed -> revert failed",
    "committing -> reverted",
    "committing -> revert failed",
];
