//! Prometheus gates, with a real server.

use crate::gates::{stage, start};
use chaos_tests::canary::releases::HARMLESS;
use chaos_tests::canary::stage::{NO_BAKE, Stage};
use chaos_tests::cluster::{APP, free_port};
use chaos_tests::ctl::RolloutJson;
use chaos_tests::{http, wait};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::sync::watch;

const PATIENCE: Duration = Duration::from_secs(60);

fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(&[Ipv4Addr::LOCALHOST]).unwrap()))
}

async fn serve(directory: &Path, address: SocketAddr, config: &str) -> Child {
    std::fs::write(directory.join("prometheus.yml"), config).unwrap();
    let mut server = Command::new("prometheus");
    server.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        &format!("--web.listen-address={address}"),
    ]);
    let server = server.current_dir(directory).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let is_ready = async || Ok((http::get(address, "/-/ready").await?.status == 200).then_some(()));
    wait::until("Prometheus is ready", PATIENCE, is_ready).await.unwrap();
    server
}

/// Waits until the metric has a series, and returns the server's time in milliseconds.
async fn until_scraped(address: SocketAddr, metric: &str) -> u64 {
    let path = format!("/api/v1/query?query={metric}");
    let time = async || {
        let response: serde_json::Value = serde_json::from_str(&http::get(address, &path).await?.body)?;
        Ok(response["data"]["result"][0]["value"][0].as_f64())
    };
    (wait::until(&format!("{metric} is scraped"), PATIENCE, time).await.unwrap() * 1000.0) as u64
}

async fn until_warning(stage: &Stage, id: &str, text: &str) -> RolloutJson {
    let warns =
        |rollout: &RolloutJson| rollout.nodes[0].warnings.iter().any(|warning| warning.text.contains(text));
    stage.ctl.wait_for_rollout(id, text, warns).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bake_waits_for_requests_and_for_a_result_from_prometheus() {
    let (directory, stage) = stage(1, HARMLESS[0]).await;
    let address = free_address();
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

    let _server = serve(directory.path(), address, "").await;
    stays_unknown("vector(1) > 2", "returned no series").await;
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn only_samples_from_after_the_upgrade_are_judged() {
    let (directory, stage) = stage(1, HARMLESS[0]).await;
    let (metrics, exported) = watch::channel(String::new());
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (exporter, address) = (listener.local_addr().unwrap(), free_address());
    let export = move || std::future::ready(([("content-type", "text/plain")], exported.borrow().clone()));
    tokio::spawn(async { axum::serve(listener, axum::Router::new().fallback(export)).await });
    let job = format!(
        "{{ job_name: app, scrape_interval: 500ms, static_configs: [{{ targets: ['{exporter}'] }}] }}"
    );
    let _server = serve(directory.path(), address, &format!("scrape_configs: [{job}]")).await;

    for (metric, before, after, phase) in [("broken", 1, 9, "reverted"), ("fixed", 9, 1, "completed")] {
        // With a fixed timestamp, further scrapes add no samples.
        metrics.send_replace(format!("{metric} {before} {}\n", until_scraped(address, "up").await));
        until_scraped(address, metric).await;
        let checks = [
            ("instant", format!("{metric} or vector(0)"), 5, "fail"),
            ("range", format!("max_over_time({metric}[1h])"), 5, "fail"),
            ("subquery", format!("max_over_time({metric}[1h:1s])"), 5, "fail"),
            ("total", format!("sum(increase({metric}[1h]))"), 0, "fail"),
            // Its warning shows that the checks have run often enough to fail the node.
            ("constant", "vector(9)".to_owned(), 5, "warn"),
        ]
        .map(|(name, query, max, action)| {
            format!("{{ name = '{name}', url = 'http://{address}', query = '{query}', max = {max}, action = '{action}' }}")
        });
        let gates =
            format!("health.unhealthy_after = 20\nupgrade.gates.prometheus = [{}]", checks.join(", "));
        stage.apply(&format!("{NO_BAKE}\n{gates}")).await.unwrap();
        let id = start(&stage, HARMLESS[0]).await;
        let node = &until_warning(&stage, &id, "constant returned 9").await.nodes[0];
        let waiting = node.warnings.iter().filter(|warning| warning.text.contains("waiting for samples"));
        assert_eq!((&*node.step, waiting.count()), ("baking", 4));

        metrics.send_replace(format!("{metric} {after}\n"));
        let ended = stage.ctl.watch_to_end(&id).await.unwrap().summary;
        assert_eq!(ended.phase, phase, "{}", ended.reason);
        assert_eq!(ended.reason.contains("instant returned 9"), phase == "reverted", "{}", ended.reason);
    }
}
