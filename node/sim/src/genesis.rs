//! The initial state of a simulation: a cluster that has agreed on its nodes, apps and releases, with every app running
//! its first release on every host.

use crate::disk::SimulatedDisk;
use crate::host::{Catalog, ReleaseOdds, Setting};
use crate::machine::{Decoded, SharedStates};
use crate::random::Random;
use bytes::Bytes;
use jiff::Timestamp;
use raft::eraftpb::{ConfState, HardState, Snapshot};
use relupd_core::checks::CheckPolicy;
use relupd_core::driver::{Condition, Observation, Running};
use relupd_core::format::Format;
use relupd_core::ids::{
    AppName, ClusterId, CommandId, Digest, NodeId, RaftId, ReleaseName, ReleaseVersion, SettingsId, TokenId,
};
use relupd_core::spec::*;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::{HistoryEntry, HostVariables, Instance};
use relupd_core::state::command::{Admission, Command, Entry};
use relupd_core::state::node::{Certificate, TokenRecord};
use relupd_core::state::release::Attachments;
use relupd_core::state::release::{ReleaseId, ReleaseRecord};
use relupd_core::state::{ClusterState, Genesis};
use relupd_net::identity::{PeerIdentity, Serial};
use relupd_raft::voters::VoterSettings;
use relupd_raft::{Batch, Disk as _, Options, Owner, StorageError, Truncated};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The versions of every app, oldest first. The first one initially runs everywhere.
pub const VERSIONS: [&str; 4] = ["1.0.0", "2.0.0", "3.0.0", "4.0.0"];

/// Size and properties of a cluster.
#[derive(Clone, Debug)]
pub struct Shape {
    pub hosts: usize,
    pub voters: usize,
    pub apps: Vec<AppSpec>,
    pub odds: ReleaseOdds,
    /// How many in a thousand releases of a clustered app harm other nodes.
    pub harmful: u64,
    pub options: Options,
    /// The format that all nodes initially read and write.
    pub format: Format,
    /// Replicas share their states, instead of each applying every entry itself.
    pub shares_states: bool,
}

impl Shape {
    /// Five hosts, and one or two apps with random policies.
    pub fn draw(seed: u64, is_clustered: bool) -> Self {
        let mut random = Random::new(seed, "shape");
        let mut apps = vec![spec("shop", &mut random)];
        if random.chance(500) {
            apps.push(spec("cart", &mut random));
        }
        let format = draw_format(seed, is_clustered);
        // Formats that are not live start with what all of them can store.
        if format >= Format::OLDEST_LIVE {
            apps = with_newer_keys(seed, apps);
        }
        if is_clustered {
            let mut random = Random::new(seed, "clustered apps");
            apps = apps.into_iter().map(|app| clustered(app, &mut random)).collect();
        }
        Self {
            hosts: 5,
            voters: if random.chance(700) { 5 } else { 3 },
            apps,
            odds: ReleaseOdds { flawed: 450, on_one_host: 500 },
            harmful: 500,
            options: options(),
            format,
            shares_states: false,
        }
    }
}

impl Shape {
    /// Whether the seed is about `instances` and schedules, instead of a rare case.
    #[must_use]
    pub const fn has_scheduling(seed: u64) -> bool {
        seed % 8 == 7
    }

    /// Gives some apps `instances`, and some a schedule.
    pub fn add_scheduling(&mut self, seed: u64) {
        let random = &mut Random::new(seed, "scheduling");
        self.format = Format::NEWEST;
        for app in &mut self.apps {
            app.instances = pick(random, &[None, Some(1), Some(1), Some(1), Some(2)]);
            let times = Times { cron: "* * * * *".to_owned(), time_zone: "UTC".to_owned() };
            let (run, timeout) =
                (vec!["bin/report".to_owned()], Duration::from_secs(pick(random, &[20, 90])));
            app.schedules.extend(random.chance(600).then(|| Schedule {
                name: "report".to_owned(),
                times,
                run,
                timeout,
            }));
        }
        self.voters = pick(random, &[1, self.voters, self.voters, self.voters, self.voters, self.voters]);
    }
}

/// Picks the format that a cluster starts in. Four in five get the newest. The others get the previous release's, or an
/// older one, in which they wait for the automatic raise.
fn draw_format(seed: u64, is_clustered: bool) -> Format {
    let mut random = Random::new(seed, "format");
    match random.below(10) {
        0..8 => Format::NEWEST,
        8 if !is_clustered => pick(&mut random, &Format::RETIRED),
        _ => Format::OLDEST_LIVE,
    }
}

/// Gives the apps tasks, slots, the proxy and a canary bake, each at random.
fn with_newer_keys(seed: u64, apps: Vec<AppSpec>) -> Vec<AppSpec> {
    let is_proxied = Random::new(seed, "proxy").chance(500);
    let has_canary_bake = Random::new(seed, "canary bake").chance(500);
    let mut slots = Random::new(seed, "lives");
    let vary = |app| {
        let mut app = with_overlap(with_tasks(app, &mut Random::new(seed, "tasks")), &mut slots);
        app.upgrade.canary_bake = has_canary_bake.then(|| app.upgrade.bake + Duration::from_secs(10));
        if is_proxied { behind_proxy(app) } else { app }
    };
    apps.into_iter().map(vary).collect()
}

/// Settings that all daemons of a simulation share.
#[derive(Clone, Debug)]
pub struct SimSettings {
    pub cluster: ClusterId,
    pub options: Options,
    pub voters: VoterSettings,
    /// For election timeouts.
    pub seed: u64,
    /// Set if replicas share their states.
    pub shared: Option<SharedStates>,
    pub decoded: Decoded,
}

/// Raft ticks more slowly than on real hosts, so that a simulated hour consists mostly of rollouts and not of
/// heartbeats.
pub fn options() -> Options {
    Options {
        // Hosts tick one after the other, so a tick this long keeps their elections apart.
        tick: Duration::from_millis(500),
        election_ticks: 5,
        heartbeat_ticks: 2,
        snapshot_every: 64,
        keep_entries: 16,
        snapshot_retry: Duration::from_secs(5),
        ..Options::default()
    }
}

pub fn settings(seed: u64, shape: &Shape) -> SimSettings {
    SimSettings {
        cluster: cluster(),
        options: shape.options.clone(),
        voters: VoterSettings { replace_after: Duration::from_secs(60), max_voters: shape.voters },
        seed,
        shared: None,
        decoded: Decoded::default(),
    }
}

fn pick<T: Clone>(random: &mut Random, of: &[T]) -> T {
    random.pick(of).cloned().expect("the list is not empty")
}

/// An app with a random policy.
pub fn spec(name: &str, random: &mut Random) -> AppSpec {
    let seconds = Duration::from_secs;
    AppSpec {
        name: name.parse().expect("an app name"),
        release: name.parse().expect("a release name"),
        placement: BTreeMap::new(),
        root: format!("/opt/{name}"),
        driver: DriverKind::Erlang,
        service: ServiceKind::Child,
        user: None,
        arguments: vec![],
        environment: BTreeMap::new(),
        stop_grace: seconds(10),
        health: HealthPolicy {
            interval: seconds(pick(random, &[2, 5])),
            healthy_after: pick(random, &[1, 2]),
            unhealthy_after: pick(random, &[2, 3]),
            start_grace: seconds(pick(random, &[0, 10])),
            checks: vec![HealthCheck {
                name: "http".to_owned(),
                timeout: seconds(1),
                probe: Probe::Tcp { address: "127.0.0.1:1".to_owned() },
            }],
        },
        upgrade: UpgradePolicy {
            branches: false,
            explicit: ExplicitRefusals::default(),
            gates: None,
            window: Default::default(),
            method: pick(
                random,
                &[MethodPolicy::Auto, MethodPolicy::Auto, MethodPolicy::Hot, MethodPolicy::Restart],
            ),
            canary: pick(random, &[0, 1, 1, 2]),
            promote: pick(random, &[Promote::Auto, Promote::Auto, Promote::Manual]),
            max_in_flight: pick(random, &[1, 1, 2]),
            max_unavailable: pick(random, &[0, 1, 2]),
            bake: seconds(pick(random, &[3, 8, 15])),
            hold_drain: None,
            canary_bake: None,
            permanent: pick(random, &[Permanent::AtEnd, Permanent::AtEnd, Permanent::PerNode]),
            on_failure: pick(
                random,
                &[OnFailure::Revert, OnFailure::Revert, OnFailure::Revert, OnFailure::Hold],
            ),
            already_unhealthy: pick(
                random,
                &[AlreadyUnhealthy::Refuse, AlreadyUnhealthy::Skip, AlreadyUnhealthy::Count],
            ),
            unreachable: pick(random, &[Unreachable::Refuse, Unreachable::Skip]),
            progress_deadline: seconds(pick(random, &[30, 60, 90])),
            rollout_deadline: seconds(pick(random, &[60, 240, 240, 600, 600])),
            revert_deadline: seconds(pick(random, &[60, 120])),
            hot: Box::default(),
            overlap: None,
            preflight: Box::new(PreflightPolicy {
                checks: pick(random, &[None, None, Some("P3"), Some("P9")])
                    .map(|key: &str| (key.to_owned(), CheckPolicy::Warn))
                    .into_iter()
                    .collect(),
                ..PreflightPolicy::default()
            }),
            orphan: pick(
                random,
                &[
                    Orphan::Hold,
                    Orphan::Revert { after: seconds(15), stagger: seconds(5) },
                    Orphan::Revert { after: seconds(45), stagger: seconds(10) },
                ],
            ),
        },
        paths: Box::default(),
        programs: Box::default(),
        keep: None,
        packages: Vec::new(),
        restart_after: None,
        memory_max: None,
        min_healthy: None,
        restart_stuck: false,
        authors: Default::default(),
        derived: None,
        data: None,
        instances: None,
        schedules: Vec::new(),
        distribution: Box::default(),
        listen: None,
        proxy: None,
        secrets: BTreeMap::new(),
    }
}

/// The app with up to two tasks.
#[must_use]
pub fn with_tasks(mut app: AppSpec, random: &mut Random) -> AppSpec {
    let names = pick(random, &[&[][..], &["migrate"], &["migrate", "warm up"]]);
    let task = |name: &&str| Task {
        name: (*name).to_owned(),
        run: vec!["bin/task".to_owned()],
        if_unknown: pick(random, &[IfUnknown::Ask, IfUnknown::Again]),
    };
    app.programs.tasks = names.iter().map(task).collect();
    app
}

/// Configures most apps to restart by overlap.
#[must_use]
pub fn with_overlap(mut app: AppSpec, random: &mut Random) -> AppSpec {
    if random.chance(650) {
        let address = "0.0.0.0:80".to_owned();
        app.listen = Some(Box::new(Listen { address, by: ListenBy::Socket, ports: [8081, 8082] }));
        app.health.checks[0].probe = Probe::Tcp { address: "127.0.0.1:{{app.port}}".to_owned() };
        app.upgrade.overlap =
            Some(Box::new(Overlap { drain: Duration::from_secs(pick(random, &[0, 5, 15])) }));
    }
    app
}

/// Puts the app behind the proxy. Unless it restarts by overlap, it has one port, and its restarts are holds.
#[must_use]
pub fn behind_proxy(mut app: AppSpec) -> AppSpec {
    // The names of the apps start with different letters.
    let port = 4000 + 2 * u16::from(app.name.as_str().as_bytes()[0]);
    let ports = [port, port + u16::from(app.upgrade.overlap.is_some())];
    app.listen = Some(Box::new(Listen { address: format!("127.0.0.1:{port}"), by: ListenBy::Proxy, ports }));
    for check in &mut app.health.checks {
        check.probe = Probe::Tcp { address: "127.0.0.1:{{app.port}}".to_owned() };
    }
    let domains = BTreeSet::from([format!("{}.example.com", app.name)]);
    app.proxy = Some(Box::new(Proxy { domains, ..Proxy::default() }));
    app
}

/// Makes it an app whose nodes can harm each other, and which heals itself.
#[must_use]
pub fn clustered(mut app: AppSpec, random: &mut Random) -> AppSpec {
    let peers = pick(random, &[GateAction::Fail, GateAction::Fail, GateAction::Warn]);
    app.upgrade.gates.get_or_insert_default().peers = Some(peers);
    app.upgrade.method = pick(random, &[MethodPolicy::Auto, MethodPolicy::Restart, MethodPolicy::Restart]);
    app.upgrade.already_unhealthy = pick(random, &[app.upgrade.already_unhealthy, AlreadyUnhealthy::Refuse]);
    app.health.start_grace = Duration::from_secs(20);
    app.restart_after = Some(Duration::from_secs(15));
    app.min_healthy = pick(random, &[None, Some(MinHealthy::Majority), Some(MinHealthy::Count(4))]);
    app.restart_stuck = true;
    app
}

/// Only [`clustered`] sets `restart_after`, and no deploy removes it.
#[must_use]
pub const fn is_clustered(app: &AppSpec) -> bool {
    app.restart_after.is_some()
}

pub fn node_id(place: usize) -> NodeId {
    NodeId::from_parts(1000 + place as u64, place as u128)
}

pub fn version(text: &str) -> ReleaseVersion {
    text.parse().expect("a version")
}

pub fn manifest(app: &AppName, version: &ReleaseVersion) -> Digest {
    Digest::of(format!("{app} {version}").as_bytes())
}

fn release_of(app: &AppSpec, version: &ReleaseVersion) -> ReleaseId {
    ReleaseId { name: app.release.clone(), version: version.clone(), manifest: manifest(&app.name, version) }
}

/// The behaviour of an app's releases and settings.
pub fn catalog(seed: u64, app: &AppName, shape: &Shape) -> Catalog {
    let versions: Vec<_> = VERSIONS.iter().map(|text| version(text)).collect();
    let mut random = Random::new(seed, &format!("releases of {app}"));
    let releases = Catalog::draw(&mut random, &versions, shape.hosts, &shape.odds);
    let mut random = Random::new(seed, &format!("settings of {app}"));
    Catalog { settings: Setting::draw_all(&mut random, shape.hosts, &shape.odds), ..releases }
}

pub fn admission(place: usize, reads: Format) -> Admission {
    Admission {
        id: node_id(place),
        name: format!("n{:04}", place + 1),
        address: address(place),
        labels: BTreeMap::new(),
        key: Digest::of(&place.to_be_bytes()),
        sealing_key: vec![],
        certificate: Certificate { serial: serial(place).to_string(), not_after: Timestamp::MAX },
        daemon_version: "0.1.0".to_owned(),
        reads,
    }
}

pub fn address(place: usize) -> SocketAddr {
    format!("10.0.{}.{}:4000", place / 250, place % 250 + 1).parse().expect("an address")
}

/// The host's address after its next move.
pub fn next_address(address: SocketAddr) -> SocketAddr {
    (address.ip(), address.port() + 1).into()
}

fn serial(place: usize) -> Serial {
    Serial::from_random((place as u128 + 1).to_be_bytes())
}

pub fn identity(place: usize) -> PeerIdentity {
    PeerIdentity::Node { cluster: cluster(), node: node_id(place), serial: serial(place) }
}

fn cluster() -> ClusterId {
    ClusterId::from_parts(1, 1)
}

pub fn token(place: usize) -> TokenRecord {
    TokenRecord {
        id: TokenId::from_parts(1, place as u128),
        secret_hash: Digest::of(b"secret"),
        expires_at: Timestamp::MAX,
        created_by: "operator".to_owned(),
        used_by: None,
    }
}

pub fn state(shape: &Shape) -> ClusterState {
    let mut state = ClusterState::new(Genesis {
        cluster: cluster(),
        certificate: String::new(),
        sealed_key: vec![],
        first: admission(0, shape.format).record(RaftId(1), Timestamp::UNIX_EPOCH),
    });
    state.format = shape.format;
    let mut number = 0;
    let mut apply = |state: &mut ClusterState, command| {
        number += 1;
        let id = CommandId::from_parts(0, number);
        let entry =
            Entry { id, actor: Actor::Operator("genesis".to_owned()), at: Timestamp::UNIX_EPOCH, command };
        state.apply(&entry).expect("the initial commands are valid");
    };
    for place in 1..shape.hosts {
        let token = token(place);
        apply(&mut state, Command::IssueToken { token: token.clone() });
        apply(&mut state, Command::AdmitNode { token: token.id, node: admission(place, shape.format) });
        if place < shape.voters {
            apply(&mut state, Command::SealAuthorityKey { node: node_id(place), sealed: vec![] });
        }
    }
    for app in &shape.apps {
        for text in VERSIONS {
            apply(
                &mut state,
                Command::RegisterRelease { release: record(app, &version(text)), replaces: false },
            );
        }
        apply(&mut state, Command::ApplyApp { spec: AppSpec { instances: None, ..app.clone() } });
    }
    for app in &shape.apps {
        settle(&mut state, app, shape.hosts);
        // The app has just got its `instances`, so most hosts have yet to stop it.
        if app.instances.is_some() {
            apply(&mut state, Command::ApplyApp { spec: app.clone() });
        }
    }
    state
}

pub fn record(app: &AppSpec, of: &ReleaseVersion) -> ReleaseRecord {
    let others: BTreeSet<ReleaseVersion> = VERSIONS.iter().map(|text| version(text)).collect();
    ReleaseRecord {
        id: release_of(app, of),
        erts: Some("15.0".to_owned()),
        applications: vec!["ssl-11.2".to_owned()],
        hot_up_from: others.clone(),
        hot_down_to: others,
        size: 1,
        files: 1,
        pushed_by: "genesis".to_owned(),
        pushed_at: Timestamp::UNIX_EPOCH,
        made_from: None,
        has_run: false,
        attachments: Attachments::default(),
        origin: None,
        only_for: BTreeSet::new(),
    }
}

/// Settles the app as if a first rollout had ended long ago.
fn settle(state: &mut ClusterState, spec: &AppSpec, hosts: usize) {
    let first = release_of(spec, &version(VERSIONS[0])).with(SettingsId::UNNUMBERED);
    let knows_revisions = state.format > Format::RETIRED[0];
    let Some(app) = state.apps.get_mut(&spec.name) else { return };
    app.current = Some(first.clone());
    if knows_revisions {
        // As if the format had been raised since.
        app.settings.insert(SettingsId::UNNUMBERED, Arc::new(spec.clone()));
        let variables = HostVariables {
            since: Timestamp::UNIX_EPOCH,
            by: SettingsId::UNNUMBERED,
            changed: BTreeSet::new(),
        };
        app.variables.insert(SettingsId::UNNUMBERED, variables);
        app.history = vec![HistoryEntry {
            revision: first.clone(),
            rollout: None,
            by: None,
            at: Timestamp::UNIX_EPOCH,
        }];
    }
    for place in 0..hosts {
        let instance = Instance {
            settled: Some(first.clone()),
            observed: Some(Observation {
                permanent: Some(first.revision()),
                running: Running::Down,
                condition: Condition::Stopped,
                old_instance: None,
            }),
            ..Instance::default()
        };
        app.instances.insert(node_id(place), instance.into());
    }
}

pub fn release_name(app: &AppName) -> ReleaseName {
    app.as_str().parse().expect("app and release have the same name here")
}

/// Writes the state file of a founding member.
pub fn format(
    disk: &SimulatedDisk,
    settings: &SimSettings,
    place: usize,
    shape: &Shape,
    state: Bytes,
) -> Result<(), StorageError> {
    let ids = |range: std::ops::Range<usize>| range.map(|place| place as u64 + 1).collect::<Vec<_>>();
    let voters = shape.voters.min(shape.hosts);
    let mut snapshot = Snapshot::default();
    snapshot.set_data(state);
    let meta = snapshot.mut_metadata();
    (meta.index, meta.term) = (1, 1);
    meta.set_conf_state(ConfState::from((ids(0..voters), ids(voters..shape.hosts))));
    let hard_state = HardState { term: 1, commit: 1, ..HardState::default() };
    let raft = RaftId(place as u64 + 1);
    disk.clone().commit(&Batch {
        marker: Some(Owner { cluster: settings.cluster, node: node_id(place), raft }),
        snapshot: Some(&snapshot),
        hard_state: Some(&hard_state),
        truncate: Some(Truncated { index: 1, term: 1 }),
        ..Batch::default()
    })
}
