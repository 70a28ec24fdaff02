//! Apps behind a real HAProxy that the daemon starts itself.

mod any_host;
mod failed_deploys;
mod private;
mod shop;
mod visitors;

use crate::support::assert_says;
use chaos_tests::artifacts::ElixirSamples;
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::crash::CrashFault;
use chaos_tests::ctl::CommandOutput;
use chaos_tests::wait;
use chaos_tests::witness::{AppInfo, AppSnapshot, ProcessId};
use rustix::process::Signal;
use shop::{DOMAIN, OWN_PAGE, PATIENCE, Shop};
use std::fs;
use std::time::Duration;

const GREETER: &str = "greeter.example.com";

const FORGED: &str = "x-forwarded-for: 203.0.113.7\r\nx-forwarded-proto: https\r\n\
                      x-forwarded-host: forged.example.com\r\n";

/// The gates need 10 seconds of the old release, and sample it every 10 seconds. The load takes 22 seconds for these.
const BASELINE_REQUESTS: u64 = 4400;

#[tokio::test(flavor = "multi_thread")]
async fn no_request_is_lost_or_repeated_in_a_hold_an_overlap_or_their_rollbacks() {
    let shop = Shop::installed("").await;
    for (version, behaviour) in [("0.4.0", "healthy"), ("0.3.0", "unhealthy"), ("0.3.1", "unhealthy")] {
        shop.push(version, behaviour).await;
    }
    // An unhealthy release responds to every request with 500, so any that reaches it counts as lost.
    let clients = shop.clients();
    shop.roll("0.4.0", "completed").await;
    assert_eq!(shop.vms_at_last_start(), 0);
    shop.roll("0.3.0", "reverted").await;
    assert_eq!(shop.vms_at_last_start(), 0);

    shop.test.apply(&shop.spec(true, "")).await;
    assert_eq!(shop.roll("0.1.0", "completed").await.nodes[0].method, "overlap");
    assert_eq!(shop.vms_at_last_start(), 1);
    assert_eq!(shop.roll("0.3.1", "reverted").await.nodes[0].method, "overlap");

    shop.wait_for_status(DOMAIN, "/open-database", 200).await;
    assert_says(&shop.test.ctl().run(&["plan", APP, "0.4.0"]).await.unwrap().stdout, &["stock.db"]);
    shop.roll("0.4.0", "completed").await;
    assert_eq!(shop.vms_at_last_start(), 0);

    shop.wait_until_forwarding().await;
    let record = clients.expect_no_loss().await;
    assert_eq!((record.versions("n1"), record.boots("n1")), (vec!["0.1.0", "0.4.0"], 5));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_repair_overlaps_where_that_is_safe_and_loses_no_request() {
    let shop = Shop::installed("").await;
    // Loaded modules are compared only if two releases differ.
    shop.push("0.4.0", "healthy").await;
    shop.test.apply(&shop.spec(true, "")).await;
    shop.roll("0.4.0", "completed").await;
    let clients = shop.clients();
    shop.patch_and_repair().await;
    assert_eq!(shop.vms_at_last_start(), 1);

    shop.wait_for_status(DOMAIN, "/open-database", 200).await;
    shop.patch_and_repair().await;
    assert_eq!(shop.vms_at_last_start(), 0);
    clients.expect_no_loss().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn apps_share_a_host_by_domain_and_clients_get_a_page_while_one_is_unavailable() {
    let shop = Shop::installed("domains = [\"shop.example.com\"]").await;
    install_greeter(&shop).await;
    assert_says(&shop.wait_for_status(GREETER, "/", 200).await, &["hello from 0.1.0"]);
    assert_eq!(shop.proxy.get("www.example.com", "/info", "").await.unwrap().status, 404);
    change_domains_and_trust(&shop).await;
    show_maintenance_pages(&shop).await;
    exceed_the_limit_of_a_hold(&shop).await;

    shop.wait_for_status(DOMAIN, "/.relupd/health/shop", 200).await;
    shop.test.ctl().run(&["app", "stop", APP, "--allow-downtime"]).await.unwrap();
    shop.wait_for_status(DOMAIN, "/.relupd/health/shop", 503).await;
    assert_eq!(shop.wait_for_status(DOMAIN, "/info", 503).await, OWN_PAGE);
    assert_eq!(shop.proxy.health("greeter").await.unwrap(), 200);
}

/// It has a fixed port, and no 503 page. Its first spec claims the shop's domain.
async fn install_greeter(shop: &Shop) {
    let (test, ctl) = (&shop.test, shop.test.ctl());
    let archive = ElixirSamples::shared().await.unwrap().with_sasl("0.1.0");
    ctl.run(&["release", "push", &archive.to_string_lossy()]).await.unwrap();
    let [port, epmd] = [(); 2].map(|()| test.cluster.another_app_port().unwrap());
    let (root, file) = (test.path().join("n1/opt/greeter"), test.path().join("greeter.toml"));
    let apply = async |domain: &str| -> CommandOutput {
        let spec = format!(
            "name = \"greeter\"\nroot = {root:?}\n[proxy]\ndomains = [{domain:?}]\nports = [{port}]\n\
             [environment]\nLISTEN_IP = \"127.0.0.1\"\nERL_EPMD_PORT = \"{epmd}\"\nPORT = \"{port}\"\n\
             [health]\ninterval = \"200ms\"\n[upgrade]\nbake = \"200ms\"\n"
        );
        fs::write(&file, spec).unwrap();
        ctl.try_run(&["app", "apply", &file.to_string_lossy()]).await.unwrap()
    };
    let refused = apply(DOMAIN).await;
    assert!(refused.code != 0 && refused.stderr.contains(DOMAIN), "{refused:?}");
    let applied = apply(GREETER).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let rolled = ctl.roll("greeter", "0.1.0").await.unwrap().summary;
    assert_eq!(rolled.phase, "completed", "{}", rolled.reason);
}

async fn info(shop: &Shop, domain: &str) -> AppInfo {
    serde_json::from_str(&shop.wait_for_status(domain, "/info", 200).await).unwrap()
}

async fn change_domains_and_trust(shop: &Shop) {
    let seen = shop.proxy.get(DOMAIN, "/headers", FORGED).await.unwrap().body;
    assert_says(&seen, &["x-forwarded-for: 127.0.0.1\n", "x-forwarded-proto: http\n"]);
    assert!(!seen.contains("203.0.113.7") && !seen.contains("forged"), "{seen}");

    let (before, proxy) = (info(shop, DOMAIN).await, shop.proxy.clone());
    let open = tokio::spawn(async move { proxy.get(DOMAIN, "/slow/long", "").await });
    let is_open = async || Ok(shop.proxy.get(DOMAIN, "/slow", "").await?.body.contains(":1").then_some(()));
    wait::until("the request is in progress", PATIENCE, is_open).await.unwrap();
    let lines = "domains = [\"shop.example.com\", \"www.example.com\"]\ntrusted = [\"127.0.0.1\"]";
    shop.test.apply(&shop.spec(false, lines)).await;
    assert_eq!(info(shop, "www.example.com").await.boot, before.boot);
    shop.wait_for_status(DOMAIN, "/wake/long", 200).await;
    assert_eq!(open.await.unwrap().unwrap().status, 200);

    let seen = shop.proxy.get(DOMAIN, "/headers", FORGED).await.unwrap().body;
    assert_says(&seen, &["x-forwarded-for: 203.0.113.7\n", "x-forwarded-proto: https\n"]);
}

async fn show_maintenance_pages(shop: &Shop) {
    let ctl = shop.test.ctl();
    for (app, domain, page, other) in
        [(APP, DOMAIN, OWN_PAGE, GREETER), ("greeter", GREETER, "Temporarily unavailable", DOMAIN)]
    {
        ctl.run(&["app", "maintenance", "on", app]).await.unwrap();
        assert_says(&shop.wait_for_status(domain, "/health", 503).await, &[page]);
        assert_eq!(shop.proxy.get(other, "/health", "").await.unwrap().status, 200);
        ctl.run(&["app", "maintenance", "off", app]).await.unwrap();
        shop.wait_for_status(domain, "/health", 200).await;
    }
}

/// The VM crashes, and the next one does not listen in time. It then serves unhealthy, because no instance is better.
async fn exceed_the_limit_of_a_hold(shop: &Shop) {
    let vm = ProcessId::of(info(shop, DOMAIN).await.os_pid).unwrap();
    let unhealthy = shop.test.cluster.unhealthy_file(0);
    let blocked = unhealthy.with_file_name("blocked");
    fs::write(&unhealthy, "").unwrap();
    fs::write(&blocked, "").unwrap();
    vm.signal(Signal::KILL, false);
    let is_held = async || Ok((shop.proxy.route(APP).await?.state == "hold").then_some(()));
    wait::until("requests are held", PATIENCE, is_held).await.unwrap();
    let response = shop.proxy.get(DOMAIN, "/info", "").await.unwrap();
    assert_eq!((response.status, response.body.as_str()), (503, OWN_PAGE));
    fs::remove_file(blocked).unwrap();
    shop.wait_for_status(DOMAIN, "/info", 200).await;
    assert_eq!(shop.proxy.health(APP).await.unwrap(), 503);
    fs::remove_file(unhealthy).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_serves_without_the_daemon_and_comes_back_after_a_crash() {
    let mut shop = Shop::installed("").await;
    shop.push("0.4.0", "healthy").await;
    let (ctl, master) = (shop.test.ctl(), shop.proxy.master().unwrap());

    let clients = shop.clients();
    shop.test.cluster.kill_daemon(0).unwrap();
    wait_for_requests(&shop, 50).await;
    shop.test.cluster.start_daemon(0).await.unwrap();
    shop.test.wait_until_healthy(0).await.unwrap();
    shop.wait_until_forwarding().await;
    assert_eq!(clients.expect_no_loss().await.boots("n1"), 1);
    assert_eq!(shop.proxy.master().unwrap(), master);

    master.signal(Signal::KILL, true);
    let is_back = async || Ok((shop.proxy.master()? != master).then_some(()));
    wait::until("another proxy runs", PATIENCE, is_back).await.unwrap();
    shop.wait_until_forwarding().await;

    shop.points.break_at("proxy held", CrashFault::KillDaemon).unwrap();
    let id = ctl.start(&ctl.plan(APP, "0.4.0").await.unwrap()).await.unwrap();
    wait::until("requests are held", PATIENCE, async || Ok(shop.points.is_hit().then_some(())))
        .await
        .unwrap();
    shop.test.cluster.kill_daemon(0).unwrap();
    shop.points.disarm().unwrap();
    assert_eq!(shop.proxy.route(APP).await.unwrap().state, "hold");
    let response = shop.proxy.get(DOMAIN, "/info", "").await.unwrap();
    assert!(response.status == 200 && response.body.contains("0.1.0"), "{response:?}");

    shop.test.cluster.start_daemon(0).await.unwrap();
    let ended = ctl.watch_to_end(&id).await.unwrap().summary;
    assert!(["completed", "reverted"].contains(&ended.phase.as_str()), "{ended:?}");
    shop.wait_until_forwarding().await;
    assert_eq!(info(&shop, DOMAIN).await.version, if ended.phase == "completed" { "0.4.0" } else { "0.1.0" });
}

/// Waits until the load has sent this many more requests through the proxy.
async fn wait_for_requests(shop: &Shop, requests: u64) {
    let wanted = info(shop, DOMAIN).await.count + requests;
    let has_served = async || {
        let served = AppSnapshot::take(shop.proxy.address).await?.info.count;
        Ok((served >= wanted).then_some(()))
    };
    wait::until("the app has served enough requests", PATIENCE, has_served).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_without_telemetry_is_rolled_back_if_the_proxy_counts_only_errors() {
    let shop = Shop::installed("").await;
    let load = shop.load();
    tokio::join!(wait_for_requests(&shop, BASELINE_REQUESTS), shop.push("0.4.0", "failing"));
    // Only a gate ends this bake within the test.
    shop.test.apply(&SpecConfig { bake: Duration::from_secs(100), ..shop.spec(false, "") }).await;
    let summary = shop.roll("0.4.0", "reverted").await.summary;
    assert!(summary.finding.is_some(), "{summary:?}");
    assert_eq!(info(&shop, DOMAIN).await.version, "0.1.0");
    load.stop().await.unwrap();
}
