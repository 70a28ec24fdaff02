//! Sample clusters, specs, releases and rollouts for tests, here and in other crates.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, and so do its helpers")]

use crate::driver::Method;
use crate::format::{FactOrText, Format};
use crate::ids::{
    AppName, BootNonce, ClusterId, Digest, Generation, NodeId, PlanId, RaftId, ReleaseVersion, RolloutId,
    SettingsId, TokenId,
};
use crate::spec::{
    AlreadyUnhealthy, AppSpec, DriverKind, ExplicitRefusals, HealthPolicy, MethodPolicy, OnFailure, Orphan,
    Permanent, Promote, ServiceKind, Unreachable, UpgradePolicy,
};
use crate::state::app::{App, Assignment, Order};
use crate::state::command::Admission;
use crate::state::node::{Certificate, TokenRecord};
use crate::state::release::Attachments;
use crate::state::release::{ReleaseId, ReleaseRecord, RevisionId};
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{
    AbortMode, Elapsed, Exemptions, Failure, HaltReason, NodeProgress, Notes, Phase, Plan, PlanStep, Rollout,
    Stage, Step, Turn,
};
use crate::state::{ClusterState, Genesis};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub fn node(number: u64) -> NodeId {
    NodeId::from_parts(number, 0)
}

/// Text, as 0.1.0 stored it.
pub fn told<F>(text: &str) -> FactOrText<F> {
    FactOrText::Text(text.to_owned())
}

pub fn app() -> AppName {
    "shop".parse().unwrap()
}

pub fn version(text: &str) -> ReleaseVersion {
    text.parse().unwrap()
}

pub fn boot(text: &str) -> BootNonce {
    BootNonce(text.to_owned())
}

pub fn release(text: &str) -> ReleaseId {
    ReleaseId { name: "shop".parse().unwrap(), version: version(text), manifest: Digest::of(text.as_bytes()) }
}

/// The release with settings that have no number.
pub fn revision(text: &str) -> RevisionId {
    release(text).with(SettingsId::UNNUMBERED)
}

/// A release in the catalog, with relups from and to the `hot` versions.
pub fn pushed(text: &str, hot: &[&str]) -> ReleaseRecord {
    let hot: BTreeSet<_> = hot.iter().map(|text| version(text)).collect();
    ReleaseRecord {
        id: release(text),
        erts: Some("13.1.5".to_owned()),
        applications: vec![],
        hot_up_from: hot.clone(),
        hot_down_to: hot,
        size: 1,
        files: 1,
        pushed_by: "test".to_owned(),
        pushed_at: Timestamp::UNIX_EPOCH,
        made_from: None,
        has_run: false,
        attachments: Attachments::default(),
        origin: None,
        only_for: BTreeSet::new(),
    }
}

pub fn admission(number: u64) -> Admission {
    Admission {
        id: node(number),
        name: format!("n{number}"),
        address: format!("127.0.0.{number}:4000").parse().unwrap(),
        labels: BTreeMap::new(),
        key: Digest::of(b""),
        sealing_key: vec![],
        certificate: Certificate { serial: format!("{number:02x}"), not_after: Timestamp::MAX },
        daemon_version: "0.1.0".to_owned(),
        reads: Format::NEWEST,
    }
}

pub fn token(number: u64) -> TokenRecord {
    TokenRecord {
        id: TokenId::from_parts(number, 7),
        secret_hash: Digest::of(b""),
        expires_at: Timestamp::MAX,
        created_by: "test".to_owned(),
        used_by: None,
    }
}

/// A cluster of one node.
pub fn genesis() -> ClusterState {
    ClusterState::new(Genesis {
        cluster: ClusterId::from_parts(1, 1),
        certificate: String::new(),
        sealed_key: vec![],
        first: admission(1).record(RaftId(1), Timestamp::UNIX_EPOCH),
    })
}

pub fn spec() -> AppSpec {
    AppSpec {
        name: app(),
        release: "shop".parse().unwrap(),
        placement: BTreeMap::new(),
        root: "/opt/shop".to_owned(),
        driver: DriverKind::Erlang,
        service: ServiceKind::Child,
        user: None,
        arguments: vec![],
        environment: BTreeMap::new(),
        stop_grace: Duration::from_secs(1),
        health: HealthPolicy {
            interval: Duration::from_secs(1),
            healthy_after: 1,
            unhealthy_after: 1,
            start_grace: Duration::ZERO,
            checks: vec![],
        },
        upgrade: UpgradePolicy {
            explicit: ExplicitRefusals::default(),
            gates: None,
            window: Default::default(),
            method: MethodPolicy::Auto,
            canary: 0,
            promote: Promote::Auto,
            max_in_flight: 1,
            max_unavailable: 0,
            bake: Duration::from_secs(1),
            canary_bake: None,
            hold_drain: None,
            permanent: Permanent::AtEnd,
            on_failure: OnFailure::Revert,
            already_unhealthy: AlreadyUnhealthy::Refuse,
            unreachable: Unreachable::Refuse,
            progress_deadline: Duration::from_secs(60),
            rollout_deadline: Duration::from_secs(3600),
            revert_deadline: Duration::from_secs(600),
            orphan: Orphan::Hold,
            preflight: Box::default(),
            hot: Box::default(),
            overlap: None,
            branches: false,
        },
        paths: Box::default(),
        programs: Box::default(),
        keep: None,
        packages: Vec::new(),
        restart_after: None,
        min_healthy: None,
        restart_stuck: false,
        authors: Arc::default(),
        derived: None,
        data: None,
        instances: None,
        schedules: Vec::new(),
        memory_max: None,
        distribution: Box::default(),
        listen: None,
        proxy: None,
        secrets: BTreeMap::new(),
    }
}

pub fn aborted() -> HaltReason {
    HaltReason::Aborted { by: FactOrText::Text("ann".to_owned()), how: AbortMode::Revert }
}

/// Every phase, before and after the commit decision.
pub fn phases() -> Vec<Phase> {
    vec![
        Phase::Preparing,
        Phase::Rolling,
        Phase::Committing { decided: false },
        Phase::Committing { decided: true },
        Phase::Halted { reason: aborted() },
        Phase::Reverting { reason: aborted() },
        Phase::Completed,
        Phase::Refused { reasons: vec![] },
        Phase::Reverted { reason: aborted() },
        Phase::Held { reason: aborted(), elsewhere: vec![] },
        Phase::NeedsOperator { reason: None, nodes: vec![] },
        Phase::NeedsOperator { reason: Some(aborted()), nodes: vec![] },
    ]
}

/// Every step, in every stage and turn.
pub fn steps() -> Vec<Step> {
    let generation = Generation(7);
    let mut steps = vec![
        Step::Planned,
        Step::Preparing { generation, cannot_fetch: None },
        Step::Prepared { checks: vec![] },
        Step::PrepareFailed { checks: vec![] },
        Step::Skipped { reason: FactOrText::Text(String::new()) },
        Step::Healthy { boot_nonce: boot("a") },
        Step::Failed { failure: Failure::Install { reason: FactOrText::Text(String::new()) } },
        Step::Draining { generation, boot_nonce: boot("a") },
        Step::ReadyToCommit { boot_nonce: boot("a") },
        Step::Committed,
        Step::Reverted { by: None },
        Step::RevertFailed { tried: vec![] },
    ];
    steps.extend(
        [Stage::Assigned, Stage::Installing, Stage::Baking]
            .map(|stage| Step::Upgrading { generation, stage }),
    );
    for turn in [Turn::NotAsked, Turn::Asked, Turn::Given] {
        steps.push(Step::Committing { generation, turn });
        steps.push(Step::Reverting { generation, turn, tried: vec![] });
    }
    steps
}

/// A rollout from 1.0.0 to 2.0.0, one node per step, all of them touched.
pub fn rollout<const N: usize>(phase: Phase, steps: [Step; N]) -> Rollout {
    let numbered: BTreeMap<NodeId, Step> = (1..).map(node).zip(steps).collect();
    let plan_step = |node: &NodeId| PlanStep {
        node: *node,
        from: Some(revision("1.0.0")),
        method: Method::Hot,
        because: FactOrText::Text(String::new()),
        rollback: vec![],
        canary: false,
        skip: None,
    };
    let plan = Plan {
        id: PlanId(1),
        app: app(),
        basis: 1,
        to: revision("2.0.0"),
        steps: numbered.keys().map(plan_step).collect(),
        purpose: Purpose::Roll,
        made_by: FactOrText::Text(String::new()),
        made_at: Timestamp::UNIX_EPOCH,
        leaving: vec![],
        runs_tasks: false,
        exemptions: Exemptions::default(),
        proposal: None,
    };
    let progress = |(position, (node, step)): (u32, (NodeId, Step))| {
        let progress = NodeProgress {
            position,
            method: Method::Hot,
            touched: Some(Generation(u64::from(position) + 1)),
            had_its_turn: false,
            harms: Vec::new(),
            has_failed: false,
            failing: None,
            orphaned: false,
            step,
            checks: vec![],
            notes: Notes::default(),
        };
        (node, Arc::new(progress))
    };
    Rollout {
        id: RolloutId(1),
        plan: Arc::new(plan),
        spec: spec(),
        previous: None,
        sequence: 1,
        phase,
        paused: None,
        promoted: true,
        nodes: (0..).zip(numbered).map(progress).collect(),
        elapsed: Elapsed::default(),
        started_by: FactOrText::Text(String::new()),
        started_at: Timestamp::UNIX_EPOCH,
        ended_at: None,
        failing_first: false,
        watches_peers: false,
        spec_restored: None,
        task_mode: Default::default(),
        tasks: vec![],
    }
}

pub fn progress(rollout: &mut Rollout, number: u64) -> &mut NodeProgress {
    Arc::make_mut(rollout.nodes.get_mut(&node(number)).unwrap())
}

/// A cluster that runs this rollout's app and has issued no orders.
pub fn cluster_with(rollout: Rollout) -> ClusterState {
    let mut state = genesis();
    let app = App {
        spec: rollout.spec.clone(),
        basis: 1,
        current: Some(revision("1.0.0")),
        running: true,
        rollout: (!rollout.phase.is_terminal()).then_some(rollout.id),
        instances: rollout.nodes.keys().map(|node| (*node, Arc::default())).collect(),
        settings: BTreeMap::new(),
        variables: BTreeMap::new(),
        history: vec![],
        committed: Arc::default(),
        removal: None,
        freeze: None,
        late_crashes: Vec::new(),
        site_failure: None,
        stuck_replacement: None,
        learned: Default::default(),
        placement: Arc::default(),
        schedules: BTreeMap::new(),
        spec_trial: None,
        maintenance: None,
        https: Arc::default(),
        listed: Arc::default(),
        cluster: None,
        secrets: BTreeMap::new(),
        task: None,
    };
    state.apps.insert(rollout.plan.app.clone(), app);
    state.next.generation = 10;
    state.rollouts.insert(rollout.id, Arc::new(rollout));
    state
}

/// Adds an order for one node to the cluster.
pub fn ordered(
    mut state: ClusterState,
    number: u64,
    order: Order,
    generation: u64,
    rollout: RolloutId,
) -> ClusterState {
    let instance = state.apps.get_mut(&app()).unwrap().instances.get_mut(&node(number)).unwrap();
    Arc::make_mut(instance).assignment = Some(Assignment {
        generation: Generation(generation),
        rollout,
        order,
        from: Some(revision("1.0.0")),
        to: revision("2.0.0"),
        method: Method::Hot,
        position: 0,
    });
    state
}
