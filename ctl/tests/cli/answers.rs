//! Canned responses of a small cluster that runs `shop`.

use crate::daemon::Prepared;
use prost_types::Timestamp;
use relupd_proto::api::v1;

pub(super) const CLUSTER: &str = "01M7YW1YVEV352DZAZ4S5PW0EA";
pub(super) const MANIFEST: &str = "98b0876476bc1f2a0c9d1b6a5e4f3d2c1b0a99887766554433221100ffeeddcc";

/// A time in the past. The extra 30 seconds keep the rounding stable, however long the test takes.
pub(super) fn ago(seconds: i64) -> Option<Timestamp> {
    Some(Timestamp { seconds: now() - seconds - 30, nanos: 0 })
}

pub(super) fn in_days(days: i64) -> Option<Timestamp> {
    Some(Timestamp { seconds: now() + days * 86_400 + 3_600, nanos: 0 })
}

#[expect(clippy::disallowed_methods, reason = "relupctl compares the responses with the clock")]
pub(super) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// 2026-11-21 10:58:04 plus `seconds`.
pub(super) fn at(seconds: i64) -> Option<Timestamp> {
    Some(Timestamp { seconds: 1_795_258_684 + seconds, nanos: 0 })
}

pub(super) fn node(number: u8) -> v1::Node {
    v1::Node {
        id: format!("01M7YW1WWTVD2JPH05RJT2PX1{number}"),
        name: format!("web-{number}"),
        address: format!("10.0.0.{}:7400", number + 6),
        labels: [("role".to_owned(), "web".to_owned())].into(),
        daemon_version: "0.6.0-1".to_owned(),
        raft_role: v1::RaftRole::Voter.into(),
        leader: number == 1,
        liveness: v1::Liveness::Alive.into(),
        liveness_since: ago(7_200),
        joined_at: ago(30 * 86_400),
        certificate_expires_at: in_days(20),
        instances: vec![instance(number)],
        ..Default::default()
    }
}

pub(super) fn instance(number: u8) -> v1::Instance {
    v1::Instance {
        app: "shop".to_owned(),
        node_name: format!("web-{number}"),
        permanent: "0.1.0".to_owned(),
        running: "0.1.0".to_owned(),
        run_state: v1::RunState::Up.into(),
        health: v1::Health::Healthy.into(),
        state: "healthy".to_owned(),
        service: v1::Service::Serves.into(),
        condition: "clean".to_owned(),
        assignment: "commit nothing -> 0.1.0 (r1, g4)".to_owned(),
        ..Default::default()
    }
}

/// An instance after a power cut during a commit.
pub(super) fn torn_instance(number: u8) -> v1::Instance {
    v1::Instance {
        run_state: v1::RunState::Down.into(),
        running: String::new(),
        health: v1::Health::Unknown.into(),
        state: "unknown".to_owned(),
        service: v1::Service::NotServing.into(),
        condition: "torn-pointers".to_owned(),
        condition_detail: "the permanent pointer names 0.2.0, but RELEASES names 0.1.0".to_owned(),
        ..instance(number)
    }
}

pub(super) fn cluster() -> v1::ClusterStatus {
    let tolerance = "3 voters: any 1 of them can fail (web-1, web-2, web-3)".to_owned();
    v1::ClusterStatus {
        cluster_id: CLUSTER.to_owned(),
        this_node: node(2).id,
        leader: node(1).id,
        term: 2,
        as_of_index: 1_042,
        confirmed: true,
        nodes: (1..=3).map(node).collect(),
        notes: vec![tolerance.clone()],
        tolerance,
        ..Default::default()
    }
}

pub(super) fn app() -> v1::App {
    v1::App {
        name: "shop".to_owned(),
        release: "shop".to_owned(),
        current: "0.1.0".to_owned(),
        running: true,
        instances: vec![instance(1), instance(2), torn_instance(3)],
        spec: "name = \"shop\"\nroot = \"/opt/shop\"\n".to_owned(),
        ..Default::default()
    }
}

pub(super) fn release(version: &str) -> v1::Release {
    v1::Release {
        name: "shop".to_owned(),
        version: version.to_owned(),
        manifest: MANIFEST.to_owned(),
        erts: "13.1.5".to_owned(),
        applications: ["kernel-8.5.3", "sasl-4.2", "shop-0.2.0"].map(str::to_owned).to_vec(),
        hot_up_from: vec!["0.1.0".to_owned()],
        hot_down_to: vec!["0.1.0".to_owned()],
        size: 6_400_000,
        files: 238,
        pushed_by: "ada".to_owned(),
        pushed_at: ago(600),
        ..Default::default()
    }
}

pub(super) fn quarantine() -> v1::Quarantine {
    v1::Quarantine {
        digest: "348ac3e73c722bd051c0b66fc73adf4f137012a99ad7432bf967607a280d9055".to_owned(),
        name: "shop".to_owned(),
        version: "0.3.0".to_owned(),
        rollout: "r3".to_owned(),
        reason: "health check ready failed: 500 Internal Server Error, expected 200".to_owned(),
        since: ago(7_200),
    }
}

pub(super) fn summary(id: &str, phase: v1::Phase, reason: &str) -> v1::RolloutSummary {
    v1::RolloutSummary {
        id: id.to_owned(),
        app: "shop".to_owned(),
        version: "0.2.0".to_owned(),
        phase: phase.into(),
        reason: reason.to_owned(),
        nodes_done: 3,
        nodes_total: 3,
        started_by: "ada".to_owned(),
        started_at: at(0),
        ended_at: at(31),
        ..Default::default()
    }
}

/// A rollout that has been in progress for two hours.
pub(super) fn running() -> v1::RolloutSummary {
    let started_at = ago(7_500);
    v1::RolloutSummary { started_at, ended_at: None, nodes_done: 1, ..summary("r2", v1::Phase::Rolling, "") }
}

pub(super) fn rollout(summary: v1::RolloutSummary, nodes: Vec<v1::NodeProgress>) -> v1::Rollout {
    v1::Rollout { summary: Some(summary), plan_id: "p2".to_owned(), nodes, ..Default::default() }
}

pub(super) fn progress(number: u8, step: v1::NodeStep, detail: &str) -> v1::NodeProgress {
    v1::NodeProgress {
        node_id: node(number).id,
        node_name: format!("web-{number}"),
        from: "0.1.0".to_owned(),
        to: "0.2.0".to_owned(),
        method: v1::Method::Hot.into(),
        canary: number == 1,
        step: step.into(),
        detail: detail.to_owned(),
        ..Default::default()
    }
}

pub(super) fn passed() -> Vec<v1::Check> {
    let check = |name: &str| v1::Check {
        name: name.to_owned(),
        result: v1::CheckResult::Passed.into(),
        ..Default::default()
    };
    ["release-present", "same-erts", "relup", "relup-modules"].map(check).to_vec()
}

pub(super) fn not_hot() -> v1::Check {
    v1::Check {
        name: "relup-modules relup covers every changed module".to_owned(),
        result: v1::CheckResult::NotHot.into(),
        reason: "the relup's forward script omits shop_routes, leaving old code loaded".to_owned(),
        remedy: "add the modules to the appup and regenerate the relup".to_owned(),
    }
}

pub(super) fn failed() -> v1::Check {
    v1::Check {
        name: "permissions ownership, permissions and disk space".to_owned(),
        result: v1::CheckResult::Failed.into(),
        reason: "/opt/shop/versions is writable by its group or by other users".to_owned(),
        remedy: "run `chmod go-w` on it".to_owned(),
    }
}

pub(super) fn unknown(name: &str) -> v1::Check {
    v1::Check {
        name: name.to_owned(),
        result: v1::CheckResult::Unknown.into(),
        reason: "not known yet: the release is not on this node".to_owned(),
        ..Default::default()
    }
}

pub(super) fn step(number: u8, checks: Vec<v1::Check>) -> v1::PlanStep {
    v1::PlanStep {
        order: number.into(),
        node_id: node(number).id,
        node_name: format!("web-{number}"),
        from: "0.1.0".to_owned(),
        to: "0.2.0".to_owned(),
        method: v1::Method::Hot.into(),
        because: "the relup of 0.2.0 upgrades from 0.1.0 and downgrades to it".to_owned(),
        way_back: vec![v1::Rung::RelupDown.into(), v1::Rung::Restart.into()],
        canary: number == 1,
        preflight: Some(v1::Preflight { checks, ..Default::default() }),
        ..Default::default()
    }
}

pub(super) fn plan(steps: Vec<v1::PlanStep>) -> Prepared {
    plan_with(steps, |_| {})
}

/// Like `plan`, but applies `change` to the plan.
pub(super) fn plan_with(steps: Vec<v1::PlanStep>, change: impl FnOnce(&mut v1::Plan)) -> Prepared {
    let mut plan = v1::Plan {
        id: "p2".to_owned(),
        app: "shop".to_owned(),
        release: "shop".to_owned(),
        version: "0.2.0".to_owned(),
        manifest: MANIFEST.to_owned(),
        steps,
        max_in_flight: 1,
        bake: Some(prost_types::Duration { seconds: 10, nanos: 0 }),
        ..Default::default()
    };
    change(&mut plan);
    Prepared::default().with(v1::CreatePlanResponse { plan: Some(plan), ..Default::default() })
}
