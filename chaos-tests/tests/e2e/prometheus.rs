//! Prometheus gates, with a real server.

use crate::gates::{stage, start};
use chaos_tests::canary::releases::HARMLESS;
use chaos_tests::canary::stage::{NO_BAKE, Stage};
use chaos_tests::cluster::{APP, free_port};
use chaos_tests::ctl::RolloutJson;
use chaos_tests::{http, wait};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

async fn until_warning(stage: &Stage, id: &str, text: &str) -> RolloutJson {
    let warns =
        |rollout: &RolloutJson| rollout.nodes[0].warnings.iter().any(|warning| warning.text.contains(text));
    stage.ctl.wait_for_rollout(id, text, warns).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bake_waits_for_requests_and_for_a_result_from_prometheus() {
    let (directory, stage) = stage(1, HARMLESS[0]).await;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(&[Ipv4Addr::LOCALHOST]).unwrap()));
    let start_with = async |query: &str| {
        let check = format!(
            "{{ name = \"orders\", url = \"http://{address}\", query = '{query}', min = 1, max = 5 }}"
        );
        stage
            .apply(&format!("{NO_BAKE}\nupgrade.gates = {{ min_requests = 200, prometheus = [{check}] }}"))
            .await
            .unwrap();
        start(&stage, HARMLESS[0]).await
    };
    let stays_unknown = async |query, reason| {
        let id = start_with(query).await;
        assert_eq!(until_warning(&stage, &id, reason).await.nodes[0].step, "baking");
        stage.ctl.run(&["rollout", "abort", &id]).await.unwrap();
        stage.ctl.watch_to_end(&id).await.unwrap();
    };
    stays_unknown("vector(2)", "Connection refused").await;

    std::fs::write(directory.path().join("prometheus.yml"), "").unwrap();
    let mut server = tokio::process::Command::new("prometheus");
    server.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        &format!("--web.listen-address={address}"),
    ]);
    let _server =
        server.current_dir(directory.path()).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let is_ready = async || Ok((http::get(address, "/-/ready").await?.status == 200).then_some(()));
    wait::until("Prometheus is ready", PATIENCE, is_ready).await.unwrap();
    stays_unknown("orders_total", "returned no series").await;
    stays_unknown("sum(", "parse error").await;
    stays_unknown("vector(0) / 0", "returned NaN").await;

    let id = start_with(r#"vector(3) or label_replace(vector(7.5), "node", "{{node.name}}", "", "")"#).await;
    let ended = stage.ctl.watch_to_end(&id).await.unwrap().summary;
    assert_eq!(
        (&*ended.phase, &*ended.reason),
        ("reverted", "n1: Prometheus check orders returned 7.5, but `max` is 5")
    );
    let id = start_with("1 + 1").await;
    until_warning(&stage, &id, "waits for 200 requests").await;
    assert_eq!(stage.ctl.watch_to_end(&id).await.unwrap().summary.phase, "completed");
    // A rollback is never judged.
    stage.apply(&format!("{NO_BAKE}\nupgrade.gates.min_requests = 1_000_000")).await.unwrap();
    assert_eq!(stage.ctl.roll_by(&["rollback", APP]).await.unwrap().summary.phase, "completed");
}
