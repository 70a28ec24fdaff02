//! A tour of the command line: snapshots of each command's stdout, followed by its stderr. The responses are canned,
//! so no real daemon is needed. Help texts are tested in `src/cli.rs`. `app setup` and `upgrade trust` change the
//! host, and are tested next to their code.

use crate::answers::{
    CLUSTER, MANIFEST, ago, app, at, cluster, failed, in_days, node, not_hot, passed, plan, progress,
    quarantine, release, rollout, running, step, summary, torn_instance, unknown,
};
use crate::daemon::{Daemon, Prepared, relupctl, text};
use prost_types::Timestamp;
use rcgen::{KeyPair, PKCS_ED25519, PublicKeyData as _};
use relupd_core::format::Format;
use relupd_proto::api::v1;
use relupd_release::Digest;
use std::fs;
use std::path::Path;

/// Compares what a command prints with the snapshot of this name.
pub(super) async fn snapshot(daemon: &Daemon, name: &'static str, line: &str) {
    let words: Vec<&str> = line.split(' ').collect();
    let ended = daemon.run(&words).await;
    let output = ended.get_output();
    let mut shown = format!("$ relupctl {line}\n{}{}", text(&output.stdout), text(&output.stderr));
    match output.status.code() {
        Some(0) => {}
        Some(code) => shown += &format!("(exit code {code})\n"),
        None => panic!("relupctl {line} was killed"),
    }
    insta::assert_snapshot!(name, without_clock(&shown));
}

/// A watch prints the time before each change.
fn without_clock(shown: &str) -> String {
    let is_time = |time: &str| {
        let clock = time.strip_suffix('Z').filter(|clock| clock.len() == 8);
        clock.is_some_and(|clock| clock.split(':').all(|part| part.parse::<u8>().is_ok()))
    };
    let line = |line: &str| match line.split_once("  ") {
        Some((time, rest)) if is_time(time) => format!("10:58:04Z  {rest}\n"),
        _ => format!("{line}\n"),
    };
    shown.lines().map(line).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_created_and_hosts_join() {
    let (cluster_id, node_id) = (CLUSTER.to_owned(), node(1).id);
    let daemon = Prepared::default()
        .with(v1::InitClusterResponse { cluster_id: cluster_id.clone(), node_id: node_id.clone() })
        .with(v1::CreateTokenResponse { token: "TOKEN".to_owned(), expires_at: in_days(7) })
        .with(v1::JoinClusterResponse { cluster_id, node_id })
        .listen();
    snapshot(&daemon, "cluster_init", "cluster init").await;
    snapshot(&daemon, "cluster_token", "cluster token --ttl 7d").await;
    snapshot(&daemon, "cluster_join", "cluster join TOKEN").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_status_is_shown() {
    let quorum = "as of index 1042, not confirmed by a quorum, so no changes are possible: no leader";
    let lost = v1::Node { liveness: v1::Liveness::Dead.into(), liveness_since: ago(600), ..node(3) };
    let with_loss = v1::ClusterStatus {
        nodes: vec![node(1), node(2), lost],
        notes: [vec![quorum.to_owned()], cluster().notes].concat(),
        state_digest: MANIFEST.to_owned(),
        last_command: "01M7YW2A7V5R1B8T9QK3ZC4D6E".to_owned(),
        ..cluster()
    };
    let whole = v1::GetStatusResponse { cluster: Some(cluster()), ..Default::default() };
    let daemon = Prepared::default().with(whole).listen();
    snapshot(&daemon, "cluster_status", "cluster status").await;
    snapshot(&daemon, "cluster_status_verbose", "cluster status --verbose").await;
    let with_loss = v1::GetStatusResponse { cluster: Some(with_loss), ..Default::default() };
    let daemon = Prepared::default().with(with_loss).listen();
    snapshot(&daemon, "cluster_status_digest", "cluster status --digest").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_maintained() {
    let daemon = Prepared::default()
        .with(v1::FindNodeResponse { node_id: node(2).id, name: "web-2".to_owned() })
        .with(v1::RemoveNodeResponse { node_id: node(2).id, name: "web-2".to_owned() })
        .with(v1::RecoverClusterResponse { removed: vec!["web-2".to_owned(), "web-3".to_owned()] })
        .with(v1::BackupClusterResponse { backup: b"a backup".to_vec() })
        .with(v1::RestoreClusterResponse { cluster_id: CLUSTER.to_owned() })
        .with(v1::RaiseFormatResponse { format: 16, notes: Vec::new() })
        .listen();
    snapshot(&daemon, "cluster_find", "cluster find 10.1.0.8:7400").await;
    snapshot(&daemon, "node_remove_unconfirmed", "node remove web-2").await;
    snapshot(&daemon, "node_remove", "node remove web-2 --yes").await;
    snapshot(&daemon, "cluster_recover", "cluster recover --lost web-2 --lost web-3 --yes").await;
    snapshot(&daemon, "cluster_backup", "cluster backup relupd.backup --unencrypted").await;
    snapshot(&daemon, "cluster_backup_exists", "cluster backup relupd.backup --unencrypted").await;
    snapshot(&daemon, "cluster_restore", "cluster restore relupd.backup").await;
    snapshot(&daemon, "cluster_raise_format", "cluster raise-format --yes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relupd_is_upgraded_leader_last() {
    let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let daemon_of = |number: u8, trusted: Vec<String>| v1::NodeUpgrade {
        id: node(number).id,
        name: format!("web-{number}"),
        raft_role: v1::RaftRole::Voter.into(),
        leader: number == 1,
        version: "0.6.0-1".to_owned(),
        architecture: "amd64".to_owned(),
        reads: 15,
        confirmed: true,
        trusted,
        ..Default::default()
    };
    let cluster = |trusted: Vec<String>| v1::GetUpgradeResponse {
        format: 15,
        rollouts: Vec::new(),
        nodes: (1..=3).map(|number| daemon_of(number, trusted.clone())).collect(),
    };
    let upgrade = "cluster upgrade relupd.deb --key key.pem --dry-run";
    for (name, trusted) in [
        ("cluster_upgrade_dry_run", vec![Digest::of(key.der_bytes()).to_string()]),
        ("cluster_upgrade_untrusted", Vec::new()),
    ] {
        let daemon = Prepared::default().with(cluster(trusted)).listen();
        fs::write(daemon.directory().join("key.pem"), key.serialize_pem()).unwrap();
        fs::write(daemon.directory().join("relupd.deb"), package()).unwrap();
        snapshot(&daemon, name, upgrade).await;
    }
    let outdated = v1::GetUpgradeResponse {
        format: u32::from(Format::OLDEST_LIVE.0) - 1,
        ..cluster(vec![Digest::of(key.der_bytes()).to_string()])
    };
    let daemon = Prepared::default().with(outdated).listen();
    fs::write(daemon.directory().join("key.pem"), key.serialize_pem()).unwrap();
    fs::write(daemon.directory().join("relupd.deb"), package()).unwrap();
    let limited = "cluster upgrade relupd.deb --key key.pem --limit 1 --output json";
    let refused = daemon.run(&Vec::from_iter(limited.split(' '))).await.code(1);
    let output = refused.get_output();
    assert_eq!(text(&output.stdout).matches(r#""event":"warning""#).count(), 2, "{output:?}");
    assert!(text(&output.stderr).contains("--limit cannot be used"), "{output:?}");
}

/// The smallest Debian package of relupd that relupctl accepts.
fn package() -> Vec<u8> {
    let control = "Package: relupd\nVersion: 0.7.0-1\nArchitecture: amd64\nProvides: relupd-format (= 16)\n";
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_ustar();
    header.set_size(control.len() as u64);
    header.set_mode(0o644);
    archive.append_data(&mut header, "./control", control.as_bytes()).unwrap();
    let control = archive.into_inner().unwrap();
    let mut package = b"!<arch>\n".to_vec();
    for (name, content) in
        [("debian-binary", b"2.0\n".as_slice()), ("control.tar", &control), ("data.tar", b"")]
    {
        let size = content.len();
        package
            .extend(format!("{name:<16}{:<12}{:<6}{:<6}{:<8}{size:<10}`\n", 0, 0, 0, 100_644).into_bytes());
        package.extend(content);
    }
    package
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_sign_packages_of_relupd() {
    let daemon = Prepared::default().listen();
    snapshot(&daemon, "upgrade_new_key", "upgrade new-key key.pem").await;
    snapshot(&daemon, "upgrade_key_without_one", "upgrade key").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_are_added_listed_and_revoked() {
    let ada = v1::Operator {
        key_recorded: true,
        name: "ada".to_owned(),
        role: v1::Role::Operator.into(),
        serial: "5f3a9c".to_owned(),
        added_at: ago(7_200),
        expires_at: in_days(365),
        ..Default::default()
    };
    let added = v1::AddOperatorResponse {
        operator: Some(ada.clone()),
        certificate: "a certificate".to_owned(),
        authority: "a CA".to_owned(),
        server_name: "relupd".to_owned(),
        addresses: vec!["10.0.0.7:7400".to_owned()],
        warnings: Vec::new(),
    };
    let daemon = Prepared::default()
        .with(added)
        .with(v1::ListOperatorsResponse { operators: vec![ada] })
        .with(v1::RevokeOperatorResponse {})
        .listen();
    snapshot(&daemon, "operator_add", "operator add ada --role operator").await;
    snapshot(&daemon, "operator_add_again", "operator add ada --role operator").await;
    snapshot(&daemon, "operator_list", "operator list").await;
    snapshot(&daemon, "operator_revoke", "operator revoke ada").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_shown_and_repaired() {
    let upgrade = v1::HostUpgrade {
        from: "0.5.0-1".to_owned(),
        to: "0.6.0-1".to_owned(),
        phase: v1::HostUpgradePhase::Installed.into(),
        ..Default::default()
    };
    let shown = v1::Node { instances: vec![torn_instance(1)], upgrade: Some(upgrade), ..node(1) };
    let daemon = Prepared::default()
        .with(v1::ListNodesResponse { nodes: (1..=3).map(node).collect() })
        .with(v1::GetNodeResponse { node: Some(shown) })
        .with(v1::RenameNodeResponse { node: Some(v1::Node { name: "shop-1".to_owned(), ..node(1) }) })
        .with(v1::RepairNodeResponse { node: Some(node(1)) })
        .listen();
    snapshot(&daemon, "node_list", "node list").await;
    snapshot(&daemon, "node_show", "node show web-1").await;
    snapshot(&daemon, "node_show_verbose", "node show web-1 --verbose").await;
    snapshot(&daemon, "node_rename", "node rename web-1 shop-1").await;
    snapshot(&daemon, "node_repair", "node repair web-1 --app shop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_drained_and_undrained() {
    let drain = v1::Drain { until: in_days(2), ..Default::default() };
    let waits = v1::Drain {
        waits_for: vec!["another node is the leader".to_owned(), "shop stops".to_owned()],
        ..drain.clone()
    };
    let drained = |drain: &v1::Drain| Some(v1::Node { drain: Some(drain.clone()), ..node(2) });
    let daemon = Prepared::default()
        .with(v1::ListAppsResponse::default())
        .with(v1::DrainNodeResponse { node: drained(&waits) })
        .with(v1::GetNodeResponse { node: drained(&drain) })
        .with(v1::UndrainNodeResponse { node: Some(node(2)) })
        .listen();
    snapshot(&daemon, "node_drain", "node drain web-2 --for 2days").await;
    snapshot(&daemon, "node_show_drained", "node show web-2").await;
    snapshot(&daemon, "node_undrain", "node undrain web-2").await;
    let late = Prepared::default()
        .with(v1::ListAppsResponse::default())
        .with(v1::DrainNodeResponse { node: drained(&waits) })
        .with(v1::GetNodeResponse { node: drained(&waits) })
        .listen();
    snapshot(&late, "node_drain_late", "node drain web-2 --timeout 1s").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_is_pushed_and_shown() {
    let path = |version: &str| v1::UpgradePath {
        version: version.to_owned(),
        instructions: ["point_of_no_return", "load shop_routes (brutal_purge)"].map(str::to_owned).to_vec(),
        ..Default::default()
    };
    let hardening = [("pie", "yes"), ("relro", "yes"), ("immediate-binding", "no"), ("control-flow", "no")];
    let beam = v1::Binary {
        path: "erts-13.1.5/bin/beam.smp".to_owned(),
        kind: v1::BinaryKind::Runtime.into(),
        hardening: hardening.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
    };
    let description = v1::ReleaseDescription {
        release: Some(release("0.2.0")),
        otp: 25,
        includes_erts: true,
        sasl: true,
        configuration: "ready".to_owned(),
        up: vec![path("0.1.0")],
        down: vec![path("0.1.0")],
        binaries: vec![beam],
        ..Default::default()
    };
    let failed = v1::Release { quarantined: "health check ready failed".to_owned(), ..release("0.3.0") };
    let daemon = Prepared::default()
        .with(v1::CheckManifestResponse { accepts_gzip: false, missing: Vec::new() })
        .with(v1::CommitPushResponse { release: Some(release("0.2.0")) })
        .with(v1::ListReleasesResponse { releases: vec![release("0.2.0"), failed], retired: Vec::new() })
        .with(v1::DescribeReleaseResponse { description: Some(description) })
        .listen();
    make_release(&daemon.directory().join("shop"));
    snapshot(&daemon, "release_push", "release push shop").await;
    snapshot(&daemon, "release_push_missing", "release push shop-0.2.0.tar.gz").await;
    snapshot(&daemon, "release_list", "release list").await;
    snapshot(&daemon, "release_show", "release show 0.2.0").await;
}

/// The smallest release that relupctl accepts, with a log that it skips.
fn make_release(directory: &Path) {
    let rel = r#"{release, {"shop", "0.2.0"}, {erts, "13.1.5"},
        [{kernel, "8.5.3"}, {sasl, "4.2"}, {shop, "0.2.0", permanent}]}."#;
    for (file, content) in [
        ("bin/shop", "#!/bin/sh\n"),
        ("erts-13.1.5/bin/erlexec", "erlexec"),
        ("lib/kernel-8.5.3/ebin/kernel.app", "kernel"),
        ("lib/sasl-4.2/ebin/sasl.app", "sasl"),
        ("lib/shop-0.2.0/ebin/shop.app", "shop"),
        ("log/erlang.log.1", "started"),
        ("releases/0.2.0/shop.rel", rel),
        ("releases/0.2.0/start.boot", "boot"),
        ("releases/0.2.0/sys.config", "[]."),
    ] {
        let path = directory.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_releases_are_compared_and_get_a_relup() {
    let diff = v1::ReleaseDiff {
        name: "shop".to_owned(),
        from: "0.1.0".to_owned(),
        to: "0.2.0".to_owned(),
        applications: vec![v1::ApplicationChange {
            name: "shop".to_owned(),
            change: v1::Change::Changed.into(),
            from: "0.1.0".to_owned(),
            to: "0.2.0".to_owned(),
        }],
        modules: vec![v1::ModuleChange {
            application: "shop".to_owned(),
            module: "shop_routes".to_owned(),
            change: v1::Change::Changed.into(),
            relup: vec!["load".to_owned()],
        }],
        configuration: vec![v1::ConfigurationChange {
            application: "shop".to_owned(),
            key: "port".to_owned(),
            change: v1::Change::Added.into(),
        }],
        instructions: vec!["load shop_routes (brutal_purge)".to_owned()],
        not_applied: vec!["children of shop_sup may differ: its init/1 changed".to_owned()],
        ..Default::default()
    };
    let template = "{\"0.2.0\",\n [{\"0.1.0\", [{load_module, shop_routes}]}],\n [{\"0.1.0\", [{load_module, shop_routes}]}]}.\n";
    let missing = v1::MissingAppup {
        application: "shop".to_owned(),
        from: "0.1.0".to_owned(),
        to: "0.2.0".to_owned(),
        template: template.to_owned(),
    };
    let relup = "release relup --from 0.1.0 --to 0.2.0";
    let daemon = Prepared::default()
        .with(v1::DiffReleasesResponse { diff: Some(diff) })
        .with(v1::MakeRelupResponse { release: None, missing: vec![missing] })
        .listen();
    snapshot(&daemon, "release_diff", "release diff 0.1.0 0.2.0").await;
    snapshot(&daemon, "release_relup_without_appup", relup).await;
    let pushed_manifest = "55a4fc1530f7".repeat(5);
    let made = v1::Release { pushed_manifest, ..release("0.2.0") };
    let daemon =
        Prepared::default().with(v1::MakeRelupResponse { release: Some(made), missing: Vec::new() }).listen();
    snapshot(&daemon, "release_relup", relup).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_is_described_started_and_stopped() {
    let new = v1::App { current: String::new(), ..app() };
    let note = "`[environment]` has no effect with `kind = \"systemd\"`; set PORT in /etc/relupd/apps/shop.env on each host";
    let daemon = Prepared::default()
        .with(v1::ApplyAppResponse { app: Some(new), unheeded: vec![note.to_owned()], ..Default::default() })
        .with(v1::ListAppsResponse { apps: vec![app()] })
        .with(v1::GetAppResponse { app: Some(app()), history: Vec::new() })
        .with(v1::StartAppResponse { app: Some(app()) })
        .with(v1::StopAppResponse { app: Some(app()) })
        .listen();
    fs::write(daemon.directory().join("app.toml"), "name = \"shop\"\n").unwrap();
    snapshot(&daemon, "app_apply", "app apply app.toml").await;
    snapshot(&daemon, "app_list", "app list").await;
    snapshot(&daemon, "app_show", "app show shop").await;
    snapshot(&daemon, "app_start", "app start shop").await;
    snapshot(&daemon, "app_stop", "app stop shop --allow-downtime").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_names_the_nodes_that_may_have_missed_it() {
    let on =
        v1::Maintenance { text: "app shop is in maintenance; hint: end it".to_owned(), ..Default::default() };
    let off = "app shop is not in maintenance; unreachable nodes may still show the 503 page: web-2\n";
    for (state, maintenance, expected) in
        [("on", Some(on), "app shop is in maintenance\nhint: end it\n"), ("off", None, off)]
    {
        let (app, unreachable) = (Some(v1::App { maintenance, ..app() }), vec!["web-2".to_owned()]);
        let daemon = Prepared::default().with(v1::SetMaintenanceResponse { app, unreachable }).listen();
        let ended = daemon.run(&["app", "maintenance", state, "shop"]).await;
        assert_eq!(text(&ended.get_output().stdout), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_starts_with_its_summary() {
    let daemon = plan((1..=3).map(|number| step(number, passed())).collect()).listen();
    snapshot(&daemon, "plan", "plan shop 0.2.0").await;
    snapshot(&daemon, "plan_verbose", "plan shop 0.2.0 --verbose").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_lists_the_checks_that_did_not_pass() {
    let silence = "no response within 2s".to_owned();
    let silent = v1::PlanStep {
        preflight: Some(v1::Preflight { no_answer: silence, ..Default::default() }),
        checks: vec![not_hot()],
        ..step(3, Vec::new())
    };
    let second = vec![
        failed(),
        unknown("release-present release is placed"),
        unknown("relup-modules consolidated protocols are unchanged"),
    ];
    let daemon = plan(vec![step(1, [passed(), vec![not_hot()]].concat()), step(2, second), silent]).listen();
    snapshot(&daemon, "plan_refused", "plan shop 0.2.0").await;

    let stale = || [passed(), vec![not_hot()]].concat();
    let daemon = plan(vec![step(1, stale()), step(2, stale())]).listen();
    snapshot(&daemon, "plan_not_hot", "plan shop 0.2.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verbose_plan_lists_every_reason_for_a_restart() {
    let reason =
        |description: &str| v1::RestartReason { description: description.to_owned(), ..Default::default() };
    let at_start = v1::RestartReason {
        call_path: vec!["shop_cache:init/1".to_owned(), "shop_prices:rates/0".to_owned()],
        remedy: "add the child that runs shop_cache to `restart_children` in [upgrade]".to_owned(),
        ..reason("shop_prices:rates/0 changed, and shop_cache:init/1 only uses it at start")
    };
    let held = v1::RestartReason {
        holders: vec!["ETS table carts\n  to make it hot: a table's name stays text".to_owned()],
        ..reason("record #cart of shop_cart gained coupon, and ETS table carts holds one")
    };
    let restarts = |number, reasons: Vec<v1::RestartReason>| v1::PlanStep {
        method: v1::Method::Restart.into(),
        verdict: format!("restart: {}", at_start.description),
        because: at_start.description.clone(),
        reasons,
        ..step(number, passed())
    };
    let steps = vec![restarts(1, vec![at_start.clone()]), restarts(2, vec![at_start.clone(), held])];
    snapshot(&plan(steps).listen(), "plan_reasons", "plan shop 0.2.0 --verbose").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_shows_why_a_node_restarts() {
    let restarts = v1::PlanStep {
        from: "0.0.9".to_owned(),
        method: v1::Method::Restart.into(),
        because: "there is no relup from 0.0.9 to 0.2.0".to_owned(),
        way_back: vec![v1::Rung::Restart.into()],
        ..step(2, passed())
    };
    let installs = v1::PlanStep {
        from: String::new(),
        method: v1::Method::First.into(),
        because: "nothing is installed yet".to_owned(),
        way_back: vec![v1::Rung::Unplace.into()],
        ..step(3, passed())
    };
    let daemon = plan(vec![step(1, passed()), restarts, installs]).listen();
    snapshot(&daemon, "plan_mixed", "plan shop 0.2.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_is_started_and_controlled() {
    let rollout = || Some(rollout(running(), Vec::new()));
    let daemon = Prepared::default()
        .with(v1::StartRolloutResponse { rollout: rollout() })
        .with(v1::PauseRolloutResponse { rollout: rollout() })
        .with(v1::ResumeRolloutResponse { rollout: rollout() })
        .with(v1::PromoteRolloutResponse { rollout: rollout() })
        .with(v1::AbortRolloutResponse { rollout: rollout() })
        .listen();
    snapshot(&daemon, "rollout_start", "rollout start p2").await;
    snapshot(&daemon, "rollout_pause", "rollout pause").await;
    snapshot(&daemon, "rollout_resume", "rollout resume").await;
    snapshot(&daemon, "rollout_promote", "rollout promote").await;
    snapshot(&daemon, "rollout_abort", "rollout abort").await;
    snapshot(&daemon, "rollout_abort_hold", "rollout abort --hold").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_is_watched_to_its_end() {
    use v1::NodeStep::{Baking, Committed, Failed, Healthy, Installing, Planned, Reverted, Reverting};
    use v1::Phase::{Completed, Halted, Reverted as Back, Reverting as GoingBack, Rolling};
    let change = |phase, reason, nodes| v1::WatchRolloutResponse {
        rollout: Some(rollout(summary("r2", phase, reason), nodes)),
        waiting_for: Vec::new(),
    };
    let node = |number, step| progress(number, step, "");
    let changes = vec![
        change(Rolling, "", vec![node(1, Installing), node(2, Planned)]),
        change(Rolling, "", vec![node(1, Baking), node(2, Planned)]),
        change(Rolling, "", vec![node(1, Healthy), node(2, Installing)]),
        change(Completed, "", vec![node(1, Committed), node(2, Committed)]),
    ];
    snapshot(&Prepared::default().with(changes).listen(), "rollout_watch", "rollout watch r2").await;

    let unhealthy = "health check ready failed: 500 Internal Server Error, expected 200";
    let why = "web-2: health check ready failed: 500 Internal Server Error, expected 200";
    let back = |number| progress(number, Reverted, "by relup down");
    let changes = vec![
        change(Rolling, "", vec![node(1, Healthy), node(2, Baking), node(3, Planned)]),
        change(Halted, why, vec![node(1, Healthy), progress(2, Failed, unhealthy), node(3, Planned)]),
        change(GoingBack, why, vec![node(1, Reverting), back(2), node(3, Planned)]),
        change(Back, why, vec![back(1), back(2), node(3, Planned)]),
    ];
    let daemon = Prepared::default().with(changes).with(v1::CompareMigrationsResponse::default());
    let running = v1::GetAppResponse { app: Some(app()), history: Vec::new() };
    let daemon = daemon.with(running).with(v1::ListRolloutsResponse::default()).listen();
    snapshot(&daemon, "rollout_watch_reverted", "rollout watch r2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_shows_what_it_waits_for() {
    let condition = |text: &str| v1::Condition { text: text.to_owned(), ..Default::default() };
    let explained = v1::ExplainRolloutResponse {
        troubles: vec![v1::Condition {
            node_name: "web-2".to_owned(),
            text: "place: no space left in /opt/shop (3 times); retrying at 10:00:08 UTC".to_owned(),
            ..Default::default()
        }],
        rollout: Some(rollout(running(), Vec::new())),
        waiting_for: vec![
            condition("node web-2: baking, 5s of 10s (times out after 5m)"),
            condition("web-2 to finish (`max_in_flight` is 1)"),
        ],
    };
    snapshot(&Prepared::default().with(explained).listen(), "rollout_why", "rollout why").await;
    let ended = rollout(summary("r2", v1::Phase::Completed, ""), Vec::new());
    let explained = v1::ExplainRolloutResponse { rollout: Some(ended), ..Default::default() };
    snapshot(&Prepared::default().with(explained).listen(), "rollout_why_ended", "rollout why r2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_shows_its_measurements() {
    let measured = || v1::Measured {
        took_us: 23_456,
        suspended: 1,
        longest_suspend_us: 840,
        code_changes: 1,
        code_change_us: 95,
        longest_code_change_us: 95,
        longest_queue: 17,
    };
    let node = |number| v1::NodeProgress {
        measured: Some(measured()),
        checks: passed(),
        ..progress(number, v1::NodeStep::Committed, "")
    };
    let ended = rollout(summary("r2", v1::Phase::Completed, ""), (1..=3).map(node).collect());
    let daemon = Prepared::default().with(v1::GetRolloutResponse { rollout: Some(ended) }).listen();
    snapshot(&daemon, "rollout_show", "rollout show r2").await;
    snapshot(&daemon, "rollout_show_verbose", "rollout show r2 --verbose").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_rollout_shows_the_remedy() {
    let check = failed();
    let reason = format!("permissions (ownership, permissions and disk space): {}", check.reason);
    let remedy = v1::Remedy {
        node_name: "web-2".to_owned(),
        reason: reason.clone(),
        remedy: check.remedy.clone(),
        ..Default::default()
    };
    let refused = progress(2, v1::NodeStep::PrepareFailed, &format!("{reason}; {}", check.remedy));
    let refused = v1::NodeProgress { checks: vec![check], ..refused };
    let nodes = vec![progress(1, v1::NodeStep::Prepared, ""), refused];
    let ended = v1::Rollout {
        remedies: vec![remedy],
        ..rollout(summary("r2", v1::Phase::Refused, &format!("web-2: {reason}")), nodes)
    };
    let daemon = Prepared::default().with(v1::GetRolloutResponse { rollout: Some(ended) }).listen();
    snapshot(&daemon, "rollout_show_refused", "rollout show r2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_that_needs_an_operator_shows_the_remedy() {
    let remedy = "restore the node and it will roll back automatically; if it is permanently lost, run `relupctl node remove web-2`";
    let remedy = v1::Remedy {
        node_name: "web-2".to_owned(),
        reason: "the node is unreachable and has not rolled back".to_owned(),
        remedy: remedy.to_owned(),
        ..Default::default()
    };
    let nodes = vec![
        progress(1, v1::NodeStep::Reverted, "by relup down"),
        progress(2, v1::NodeStep::Reverting, "relup down: the VM did not answer within 5s"),
    ];
    let why = "web-2 was unreachable for 5m";
    let stuck = v1::Rollout {
        remedies: vec![remedy],
        ..rollout(summary("r2", v1::Phase::NeedsOperator, why), nodes)
    };
    let daemon = Prepared::default().with(v1::GetRolloutResponse { rollout: Some(stuck) }).listen();
    snapshot(&daemon, "rollout_show_needs_operator", "rollout show r2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rollouts_are_listed_newest_first() {
    let since = |summary: v1::RolloutSummary, seconds| {
        let started_at = ago(seconds);
        let ended_at = started_at.as_ref().map(|at| Timestamp { seconds: at.seconds + 17, nanos: 0 });
        v1::RolloutSummary { started_at, ended_at, ..summary }
    };
    let paused = v1::RolloutSummary { paused_by: "ada".to_owned(), ..running() };
    let why = "web-2: health check ready failed: 500 Internal Server Error, expected 200";
    let reverted = v1::RolloutSummary { nodes_done: 0, ..summary("r1", v1::Phase::Reverted, why) };
    let rollouts =
        vec![paused, since(reverted, 10_000), since(summary("r0", v1::Phase::Completed, ""), 20_000)];
    let daemon = Prepared::default().with(v1::ListRolloutsResponse { rollouts }).listen();
    snapshot(&daemon, "rollout_list", "rollout list").await;
    let daemon = Prepared::default().with(v1::ListRolloutsResponse { rollouts: Vec::new() }).listen();
    snapshot(&daemon, "rollout_list_empty", "rollout list").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quarantine_shows_its_reason_and_how_to_lift_it() {
    let daemon = Prepared::default()
        .with(v1::ListQuarantinesResponse { quarantines: vec![quarantine()] })
        .with(v1::LiftQuarantineResponse { lifted: Some(quarantine()) })
        .listen();
    snapshot(&daemon, "quarantine_list", "quarantine list").await;
    snapshot(&daemon, "quarantine_lift", "quarantine lift 348ac3e73c72").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_show_when_where_what_and_who() {
    let event = |seconds, node_name: &str, text: &str, actor: &str| {
        let event = v1::Event {
            at: at(seconds),
            actor: actor.to_owned(),
            app: "shop".to_owned(),
            node_name: node_name.to_owned(),
            rollout: "r2".to_owned(),
            text: text.to_owned(),
            ..Default::default()
        };
        v1::ListEventsResponse { event: Some(event) }
    };
    let events = vec![
        event(0, "", "rollout r2 of shop to 0.2.0 started", "ada"),
        event(10, "web-1", "healthy", "agent on web-1"),
    ];
    snapshot(&Prepared::default().with(events).listen(), "events", "events").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_everything_at_a_glance() {
    let status = v1::GetStatusResponse {
        cluster: Some(cluster()),
        apps: vec![v1::App { rollout: "r2".to_owned(), ..app() }],
        rollouts: vec![running()],
        quarantines: vec![quarantine()],
    };
    snapshot(&Prepared::default().with(status).listen(), "status", "status").await;
    let note = "this node is not part of a cluster yet; hint: run `relupctl cluster init` or `relupctl cluster join TOKEN`";
    let outside = v1::ClusterStatus { notes: vec![note.to_owned()], ..Default::default() };
    let status = v1::GetStatusResponse { cluster: Some(outside), ..Default::default() };
    snapshot(&Prepared::default().with(status).listen(), "status_outside", "status").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_problem_and_the_remedy() {
    let daemon = Prepared::default().listen();
    snapshot(&daemon, "error_rejected", "rollout start p1").await;
    snapshot(&daemon, "error_no_context", "--context prod status").await;
    snapshot(&daemon, "error_no_identity", "--identity ada status").await;
    snapshot(&daemon, "error_address_alone", "--address 10.0.0.7:7400 status").await;
    snapshot(&daemon, "error_no_daemon", "--socket gone.sock status").await;
    let wrong = relupctl().args(["rollout", "begin"]).assert().code(2);
    insta::assert_snapshot!("error_usage", text(&wrong.get_output().stderr));
}
