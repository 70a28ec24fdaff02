//! A release built by `mix release`: pushed as it is, with a relup made by the cluster, and rolled hot.

use crate::support::{TestCluster, assert_says};
use chaos_tests::artifacts::ElixirSamples;
use chaos_tests::cluster::free_port;
use chaos_tests::crash::{CrashFault, FailPoints};
use chaos_tests::{http, wait};
use serde_json::Value;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

fn spec(test: &TestCluster, app: SocketAddr) -> String {
    let directory = test.cluster.directory().display();
    format!(
        r#"name = "greeter"
root = "{directory}/{{{{node.name}}}}/opt/greeter"

[environment]
LC_ALL = "C.UTF-8"
RELEASE_NODE = "greeter-{port}"
PORT = "{port}"
GREET = "{{{{node.name}}}}"

[health]
interval = "200ms"

[[health.check]]
name = "answers"
http = "http://{app}/"
body = "hello from"

[upgrade]
bake = "800ms"
"#,
        port = app.port(),
    )
}

async fn answer(app: SocketAddr) -> (u64, String) {
    let body: Value = serde_json::from_str(&http::get(app, "/").await.unwrap().body).unwrap();
    (body["count"].as_u64().unwrap(), body["greeting"].as_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_of_mix_is_rolled_hot_with_a_relup_that_the_cluster_made() {
    let samples = ElixirSamples::shared().await.unwrap();
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let app = free_address();
    for version in ["0.1.0", "0.2.0"] {
        ctl.run(&["release", "push", &samples.with_sasl(version).to_string_lossy()]).await.unwrap();
    }
    let text = ctl.run(&["release", "show", "0.2.0"]).await.unwrap().stdout;
    assert_says(&text, &["greeter 0.2.0", "sasl", "included", "Config.Reader", "beam.smp"]);
    let appup = samples.appup().to_string_lossy().into_owned();
    let make = ["release", "relup", "--from", "0.1.0", "--to", "0.2.0", "--appup", &appup];
    let made = ctl.run(&make).await.unwrap().stdout;
    assert_says(&made, &["greeter 0.2.0 leads up from 0.1.0 and back, hot"]);
    let diff: Value = ctl.json(&["release", "diff", "0.1.0", "0.2.0"]).await.unwrap();
    assert_eq!(diff["applications"][0]["name"], "greeter", "{diff}");

    let path = test.path().join("greeter.toml");
    fs::write(&path, spec(&test, app)).unwrap();
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await.unwrap();
    let installed = ctl.roll("greeter", "0.1.0").await.unwrap();
    assert_eq!(installed.summary.phase, "completed", "{}", installed.summary.reason);
    let (before, greeting) = answer(app).await;
    assert_eq!(greeting, "hello from 0.1.0 to n1");

    for (version, expected) in [("0.2.0", "hello from 0.2.0 to n1"), ("0.1.0", "hello from 0.1.0 to n1")] {
        let plan = ctl.plan("greeter", version).await.unwrap();
        assert_eq!(plan.steps[0].method, "hot", "{plan:?}");
        let rolled = ctl.roll("greeter", version).await.unwrap();
        assert_eq!(rolled.summary.phase, "completed", "{}", rolled.summary.reason);
        assert!(rolled.nodes[0].measured.is_some(), "not rolled hot: {rolled:?}");
        let (count, greeting) = answer(app).await;
        assert!(count > before, "the counter has lost its state");
        assert_eq!(greeting, expected);
    }
}

/// Steps that write the configuration made by `runtime.exs`, before a hot upgrade.
const COMPLETING: [&str; 2] = ["link 0.2.0/sys.config", "rename 0.2.0/sys.config"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_configuration_is_completed_after_a_fault_while_writing_it() {
    let samples = ElixirSamples::shared().await.unwrap();
    let mut test = TestCluster::prepared(1).await;
    let points = FailPoints::new(&test.path().join("points")).unwrap();
    let (name, value) = points.variable();
    test.cluster.set_environment(&name, &value);
    test.cluster.form().await.unwrap();
    let app = install_greeter(&test, &samples).await;
    for point in COMPLETING {
        let id = start_broken_rollout(&test, &points, point, CrashFault::KillDaemon).await;
        test.cluster.kill_daemon(0).unwrap();
        points.disarm().unwrap();
        test.cluster.start_daemon(0).await.unwrap();
        let ended = test.ctl().watch_to_end(&id).await.unwrap();
        assert_eq!(ended.summary.phase, "completed", "{point}: {}", ended.summary.reason);
        assert_eq!(answer(app).await.1, "hello from 0.2.0 to n1", "{point}");

        let back = test.ctl().roll("greeter", "0.1.0").await.unwrap();
        assert_eq!(back.summary.phase, "completed", "{point}: {}", back.summary.reason);
        assert_eq!(answer(app).await.1, "hello from 0.1.0 to n1", "{point}");
    }
    let id = start_broken_rollout(&test, &points, "link 0.2.0/sys.config", CrashFault::DiskFull).await;
    let ended = test.ctl().watch_to_end(&id).await.unwrap();
    assert_eq!(ended.summary.phase, "reverted", "{}", ended.summary.reason);
    assert_says(&ended.summary.reason, &["0.2.0/sys.config", "No space left"]);
    assert_eq!(answer(app).await.1, "hello from 0.1.0 to n1");
}

/// Starts a rollout to 0.2.0, and waits until the fault has struck.
async fn start_broken_rollout(
    test: &TestCluster,
    points: &FailPoints,
    point: &str,
    fault: CrashFault,
) -> String {
    points.break_at(point, fault).unwrap();
    let plan = test.ctl().plan("greeter", "0.2.0").await.unwrap();
    let id = test.ctl().start(&plan).await.unwrap();
    let struck = async || Ok(points.is_hit().then_some(()));
    wait::until(point, Duration::from_secs(60), struck).await.unwrap();
    id
}

/// Installs 0.1.0, with a relup to 0.2.0. Returns the app's address.
async fn install_greeter(test: &TestCluster, samples: &ElixirSamples) -> SocketAddr {
    let ctl = test.ctl();
    let app = free_address();
    for version in ["0.1.0", "0.2.0"] {
        ctl.run(&["release", "push", &samples.with_sasl(version).to_string_lossy()]).await.unwrap();
    }
    let appup = samples.appup().to_string_lossy().into_owned();
    ctl.run(&["release", "relup", "--from", "0.1.0", "--to", "0.2.0", "--appup", &appup]).await.unwrap();
    let path = test.path().join("greeter.toml");
    fs::write(&path, spec(test, app)).unwrap();
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await.unwrap();
    let installed = ctl.roll("greeter", "0.1.0").await.unwrap();
    assert_eq!(installed.summary.phase, "completed", "{}", installed.summary.reason);
    app
}

fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(&[Ipv4Addr::LOCALHOST]).unwrap()))
}
