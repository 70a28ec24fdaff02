//! Overlaps, for apps that the daemon starts itself. `chaos hosts overlap` covers systemd and redirects.

use crate::distribution::cluster;
use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::artifacts::{ElixirSamples, Samples, choirs};
use chaos_tests::choir::Choir;
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::http::{self, TakenAddress};
use chaos_tests::load::Connections;
use chaos_tests::overlap::{Overlapping, UNHEALTHY, VERSIONS};
use chaos_tests::wait;
use chaos_tests::witness::AppSnapshot;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);

/// `upgrade`: more lines of `[upgrade]`.
async fn installed(size: u8, upgrade: &'static str) -> (TestCluster, SpecConfig, Overlapping) {
    let test = TestCluster::formed(size).await;
    let slots = Some([(); 2].map(|()| test.cluster.another_app_port().unwrap()));
    let spec = SpecConfig { slots, upgrade, start_grace: Duration::ZERO, ..quick() };
    test.install(&[VERSIONS[0], VERSIONS[1], UNHEALTHY], &spec).await;
    test.wait_until_all_run(VERSIONS[0]).await.unwrap();
    let (ctl, apps, log) = (test.ctl(), test.cluster.apps(), test.path().join("load.log"));
    (test, spec, Overlapping { ctl, apps, connections: Connections::KeptAlive, log })
}

fn port_of_b(app: &Overlapping, spec: &SpecConfig) -> SocketAddr {
    SocketAddr::new(app.apps[0].1.ip(), spec.slots.unwrap()[1])
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_is_lost_in_an_upgrade_or_rollback_and_an_unhealthy_instance_gets_no_traffic() {
    let (test, _, app) = installed(2, "").await;
    let plan = app.ctl.run(&["plan", APP, VERSIONS[1]]).await.unwrap().stdout;
    assert_says(&plan, &["nodes, by overlap", "overlap; needs ", " MB in use; ", "overlap, else restart"]);

    let load = app.load().unwrap();
    app.up_and_back().await.unwrap();
    let record = load.stop().await.unwrap();
    assert_eq!(record.failures(), []);
    assert_eq!((record.boots("n1"), record.boots("n2")), (3, 3));

    fs::write(test.cluster.unhealthy_file(1), "").unwrap();
    assert_eq!(app.rollback().await.unwrap().failures(), []);
    assert_says(&app.ctl.run(&["rollout", "show"]).await.unwrap().stdout, &["rolled back by overlap", "500"]);
    test.wait_until_all_run(VERSIONS[0]).await.unwrap();

    app.ctl.run(&["app", "rpc", APP, "io:format(user, \"still here~n\", [])", "--node", "n2"]).await.unwrap();
    let is_logged = async || {
        let logs = app.ctl.run(&["app", "logs", APP, "--node", "n2"]).await?.stdout;
        Ok(logs.contains("slot a: still here").then_some(()))
    };
    wait::until("the log line shows its slot", PATIENCE, is_logged).await.unwrap();

    app.ctl.run(&["app", "stop", APP, "--allow-downtime"]).await.unwrap();
    let is_refused = async || Ok(std::net::TcpStream::connect(app.apps[0].1).err());
    wait::until("clients are refused, and not left hanging", PATIENCE, is_refused).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn cowboy_takes_the_socket_and_lets_its_keep_alive_clients_go() {
    let mut test = TestCluster::formed(1).await;
    test.samples = Samples::behind_cowboy().await.unwrap();
    let slots = Some([(); 2].map(|()| test.cluster.another_app_port().unwrap()));
    // Longer than the test may take: the old instance must stop because its clients have left.
    let spec = SpecConfig { slots, upgrade: "drain = \"4m\"", ..quick() };
    test.install(&["1.0.0"], &spec).await;
    let (ctl, apps, log) = (test.ctl(), test.cluster.apps(), test.path().join("load.log"));
    let app = Overlapping { ctl, apps, connections: Connections::KeptAlive, log };

    let load = app.load().unwrap();
    for _ in 0..2 {
        let rolled = app.ctl.roll_by(&["app", "restart", APP]).await.unwrap();
        assert_eq!(
            (rolled.summary.phase.as_str(), rolled.nodes[0].method.as_str()),
            ("completed", "overlap")
        );
    }
    let record = load.stop().await.unwrap();
    assert_eq!((record.failures(), record.boots("n1")), (Vec::new(), 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_connection_keeps_the_old_instance_until_the_drain_expires_and_an_abort_returns_to_it() {
    let (test, spec, app) = installed(1, "drain = \"4m\"").await;
    let address = app.apps[0].1;
    let old = AppSnapshot::take(address).await.unwrap();
    let slow = tokio::spawn(http::get_within(address, "/slow/long", 5 * PATIENCE));
    let is_running = async || Ok(http::get(address, "/slow").await?.body.contains(":1").then_some(()));
    wait::until("the request is in progress", PATIENCE, is_running).await.unwrap();

    let id = app.ctl.start(&app.ctl.plan(APP, VERSIONS[1]).await.unwrap()).await.unwrap();
    AppSnapshot::wait_for_version(address, VERSIONS[1], PATIENCE).await.unwrap();
    let is_shown = async || {
        let shown = app.ctl.run(&["app", "show", APP]).await?.stdout;
        Ok(shown.contains("is finishing its requests in the other slot").then_some(()))
    };
    wait::until("the old instance is shown", PATIENCE, is_shown).await.unwrap();
    app.ctl.run(&["rollout", "abort", &id]).await.unwrap();
    assert_eq!(app.ctl.watch_to_end(&id).await.unwrap().summary.phase, "reverted");
    assert!(AppSnapshot::take(address).await.unwrap().is_same_vm(&old) && !slow.is_finished());

    test.apply(&SpecConfig { upgrade: "drain = \"1s\"", ..spec }).await;
    app.roll(VERSIONS[1], "completed").await.unwrap();
    assert!(!old.process.is_alive() && slow.await.unwrap().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_instance_needs_its_port_and_must_accept_on_the_socket() {
    let (test, spec, app) = installed(1, "").await;
    let old = AppSnapshot::take(app.apps[0].1).await.unwrap();
    let taken = TakenAddress::take(port_of_b(&app, &spec)).await.unwrap();
    let plan = app.ctl.run(&["plan", APP, VERSIONS[1]]).await.unwrap().stdout;
    assert_says(&plan, &["would be refused: checks failed on n1", "for the second instance is in use"]);
    app.roll(VERSIONS[1], "refused").await.unwrap();
    drop(taken);

    // It responds on its own port, but clients would wait forever, so even a held rollout stops it.
    test.apply(&SpecConfig { traits: "deaf-to-socket", on_failure: "hold", ..spec.clone() }).await;
    app.roll(VERSIONS[1], "held").await.unwrap();
    let shown = app.ctl.run(&["rollout", "show"]).await.unwrap().stdout;
    assert_says(&shown, &["does not accept connections on the socket"]);
    let has_stopped = async || Ok(http::get(port_of_b(&app, &spec), "/info").await.err());
    wait::until("the new instance has stopped", PATIENCE, has_stopped).await.unwrap();
    assert!(AppSnapshot::take(app.apps[0].1).await.unwrap().is_same_vm(&old));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn an_elixir_app_gets_its_socket_by_one_ordinary_restart_and_responds_to_its_script_in_either_slot() {
    let test = TestCluster::formed(1).await;
    let (ctl, address) = (test.ctl(), test.cluster.apps()[0].1);
    let [a, b, epmd] = [(); 3].map(|()| test.cluster.another_app_port().unwrap());
    let archive = ElixirSamples::shared().await.unwrap().with_sasl("0.1.0");
    ctl.run(&["release", "push", &archive.to_string_lossy()]).await.unwrap();
    let (root, file) = (test.path().join("n1/opt/greeter"), test.path().join("greeter.toml"));
    let apply = async |port: &str, rest: &str| {
        let variables =
            format!("LISTEN_IP = \"{}\"\nERL_EPMD_PORT = \"{epmd}\"\nPORT = \"{port}\"", address.ip());
        let quick = "[health]\ninterval = \"200ms\"\n[upgrade]\nbake = \"200ms\"";
        let head = format!("name = \"greeter\"\nroot = {root:?}\ndistribution.mode = \"release\"");
        fs::write(&file, format!("{head}\n[environment]\n{variables}\n{quick}\n{rest}")).unwrap();
        ctl.run(&["app", "apply", &file.to_string_lossy()]).await.unwrap();
    };
    apply(&address.port().to_string(), "").await;
    assert_eq!(ctl.roll("greeter", "0.1.0").await.unwrap().summary.phase, "completed");

    let listen = format!("[listen]\naddress = \"{address}\"\nby = \"socket\"\nports = [{a}, {b}]");
    apply("{{app.port}}", &format!("restart = \"overlap\"\n{listen}")).await;
    assert_says(&ctl.run(&["plan", "greeter"]).await.unwrap().stdout, &["cannot overlap this time"]);
    let plan = ctl.plan_settings("greeter").await.unwrap();
    assert_eq!(ctl.carry_out(&plan).await.unwrap().summary.phase, "completed");
    for name in ["greeter_b@", "greeter@"] {
        let rolled = ctl.roll_by(&["app", "restart", "greeter"]).await.unwrap();
        assert_eq!(
            (rolled.summary.phase.as_str(), rolled.nodes[0].method.as_str()),
            ("completed", "overlap")
        );
        assert_eq!(http::get(address, "/").await.unwrap().status, 200);
        let output =
            std::process::Command::new(root.join("bin/greeter")).args(["rpc", "IO.puts(node())"]).output();
        assert_says(&format!("{output:?}"), &[name]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn instances_in_slot_b_join_the_apps_cluster_under_their_own_names() {
    let test = cluster(2).await;
    let [a, b, port, _second] = [(); 4].map(|()| test.cluster.another_app_port().unwrap());
    let mut choir = Choir::on(&test.cluster, "choir", "").unwrap();
    choir.slots = Some([a, b]);
    let tls = format!("mode = \"tls\"\nport = {port}");
    choir.prepare(&choirs(None).await.unwrap(), &tls).await.unwrap();
    choir.apply_with(&tls, "restart = \"overlap\"").await.unwrap();
    choir.roll(Some("1.0.0")).await.unwrap();
    for names in [["choir_b@n1", "choir_b@n2"], ["choir@n1", "choir@n2"]] {
        choir.roll_by(&["app", "restart"]).await.unwrap();
        let voices = choir.in_tune().await.unwrap();
        assert_eq!([&voices[0].node, &voices[1].node], names);
        choir.ask(0, "/disconnect").await.unwrap();
        choir.in_tune().await.unwrap();
    }
}
