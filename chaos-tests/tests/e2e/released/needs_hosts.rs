//! The disks of 0.4.0 and later. Their leader looks up the domain of a pending certificate in DNS, so these tests run in a
//! network namespace.

use super::answers::{correct_recorded_spec, expect_recorded_answers, normalized, reword_recorded_events};
use super::disks::{Disks, FOLDER};
use super::paused::{Ending, expect_paused_rollout_to_end};
use super::{
    LISTS, LISTS_SINCE_0_2_0, LISTS_SINCE_0_3_0, LIVE_VIEWS, PATIENCE, address,
    expect_freeze_and_undelivered_events, expect_rollback_and_repeat, expect_shop, expect_tls_peers,
    restore_backup, restore_with, run_when_ready, wait_until_healthy,
};
use crate::support::assert_says;
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use reqwest::Response;
use reqwest::redirect::Policy;
use serde_json::Value;
use std::net::IpAddr;
use std::process::Command;
use std::{env, fs, thread};
use tokio::net::TcpListener;

/// Runs the current test again in a new network namespace, and `test` only there.
fn in_network_namespace(test: impl AsyncFnOnce()) {
    const INSIDE: &str = "RELUPD_TEST_IS_ISOLATED";
    if env::var_os(INSIDE).is_some() {
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(test()));
        return;
    }
    let mut again = Command::new("unshare");
    again.arg("--net").arg(env::current_exe().unwrap()).env(INSIDE, "1");
    again.args(["--include-ignored", "--exact", thread::current().name().unwrap()]);
    let output = again.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("ok. 1 passed"), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
}

fn of_0_4_0(cluster: &str) -> Disks {
    let disks = Disks::unpack("0.4.0.tar.xz", cluster, "2027-01-01T04:30:00Z");
    disks.fill_in_shared_files("0.4.0.tar.xz", &[("0.2.0.tar.xz", "0.2.0"), ("0.3.0.tar.xz", "0.3.0")]);
    disks.set_clock_of("choir");
    disks.separate_node_names_of("hello");
    disks
}

fn of_0_5_0(cluster: &str) -> Disks {
    let disks = Disks::unpack("0.5.0.tar.xz", cluster, "2027-01-04T02:45:00Z");
    let earlier = [("0.2.0.tar.xz", "0.2.0"), ("0.3.0.tar.xz", "0.3.0"), ("0.4.0.tar.xz", "0.4.0")];
    disks.fill_in_shared_files("0.5.0.tar.xz", &earlier);
    disks.set_clock_of_proxies();
    disks.set_clock_of("choir");
    disks.separate_node_names_of("hello");
    disks
}

fn of_0_6_0(cluster: &str) -> Disks {
    let disks = Disks::unpack("0.6.0.tar.xz", cluster, "2027-01-08T16:00:00Z");
    let earlier = [
        ("0.2.0.tar.xz", "0.2.0"),
        ("0.3.0.tar.xz", "0.3.0"),
        ("0.4.0.tar.xz", "0.4.0"),
        ("0.5.0.tar.xz", "0.5.0"),
    ];
    disks.fill_in_shared_files("0.6.0.tar.xz", &earlier);
    disks.set_clock_of_proxies();
    disks.set_clock_of("choir");
    disks.separate_node_names_of("hello");
    disks
}

/// Requests a page with the password of the private site of 0.6.0. The earlier sites ignore it.
async fn request(node: u8, domain: &str, path: &str) -> anyhow::Result<Response> {
    request_with("open-sesame-please", node, domain, path).await
}

async fn request_with(password: &str, node: u8, domain: &str, path: &str) -> anyhow::Result<Response> {
    // The spec trusts this client's address, as that of a load balancer that terminates TLS.
    let client = crate::support::http_client().local_address(address(8, 0).ip());
    let client = client.redirect(Policy::none()).build()?;
    let request =
        client.get(format!("http://{}{path}", address(node, 18070))).basic_auth("guest", Some(password));
    Ok(request.header("host", domain).header("x-forwarded-proto", "https").send().await?)
}

async fn expect_response(node: u8, domain: &str, status: u16, text: &str) {
    let is_served = async || {
        let response = request(node, domain, "/").await?;
        anyhow::ensure!(response.status() == status, "{response:?}");
        let page = response.text().await?;
        anyhow::ensure!(page.contains(text), "{page}");
        Ok(Some(()))
    };
    wait::until(&format!("web-{node} responds to {domain} with {status}"), PATIENCE, is_served)
        .await
        .unwrap();
}

/// web-3 is drained, so only the proxies of the other two are asked.
async fn expect_page(status: u16, text: &str) {
    for node in [1, 2] {
        expect_response(node, "hello.test", status, text).await;
    }
}

fn recorded(name: &str) -> Value {
    serde_json::from_slice(&fs::read(format!("{FOLDER}/three/expected-{name}.json")).unwrap()).unwrap()
}

async fn expect_certificates_of_0_4_0(ctl: &Ctl) {
    let certificates: Value = ctl.json(&["app", "certificate", "list", "hello"]).await.unwrap();
    let mut own = recorded("app-certificate-list-hello")[0].take();
    // 0.4.0 lacks this field. The certificate is self-signed.
    own["untrusted"] = true.into();
    assert_eq!(certificates[0], own);
    assert_eq!(certificates[1]["state"], "pending");
}

async fn expect_site_as_recorded(ctl: &Ctl) {
    let status = recorded("status");
    let before = status["apps"].as_array().unwrap().iter().find(|app| app["name"] == "hello").unwrap();
    let now: Value = ctl.json(&["app", "show", "hello"]).await.unwrap();
    let [now, before] = [&now, before].map(|app| normalized(app["editable_spec"].as_str().unwrap()));
    assert_eq!(now, before);
    expect_freeze_and_undelivered_events(ctl).await;
    expect_page(503, "Temporarily unavailable").await;
}

/// Ends the maintenance, and rolls `hello` and `shop` back.
async fn expect_rollbacks(ctl: &Ctl) {
    ctl.run(&["app", "maintenance", "off", "hello"]).await.unwrap();
    expect_page(200, "Welcome").await;
    wait_until_healthy(ctl, "hello", &[1, 2]).await;
    for app in ["hello", "shop"] {
        let rollback = ctl.roll_by(&["rollback", app]).await.unwrap().summary;
        assert_eq!(rollback.phase, "completed", "{}", rollback.reason);
    }
    expect_page(200, "Hello").await;
    expect_shop(&[1, 2], "0.2.0", "first-password").await;
}

#[test]
fn disks_of_0_4_0_keep_their_lists_secrets_and_site_before_and_after_the_raise() {
    in_network_namespace(async || {
        let mut disks = of_0_4_0("three");
        correct_recorded_spec();
        reword_recorded_events();
        let ctl = disks.start_all().await;
        let questions = [&LISTS[..], &LIVE_VIEWS, &LISTS_SINCE_0_2_0, &LISTS_SINCE_0_3_0].concat();
        expect_recorded_answers(&ctl, &questions).await;
        expect_shop(&[1, 2], "0.2.0", "second-password").await;
        expect_tls_peers(&disks, &[1, 2]).await;
        expect_certificates_of_0_4_0(&ctl).await;
        expect_site_as_recorded(&ctl).await;

        run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
        expect_recorded_answers(&ctl, &questions).await;
        expect_certificates_of_0_4_0(&ctl).await;
        expect_site_as_recorded(&ctl).await;
        expect_rollbacks(&ctl).await;
        restore_backup(&mut disks).await;
    });
}

#[test]
fn a_rollout_that_0_4_0_left_unfinished_ends_and_can_be_repeated() {
    in_network_namespace(async || {
        expect_rollback_and_repeat(of_0_4_0("midway"), "r8", "2027-01-01T04:07:22.254928532Z").await;
    });
}

async fn expect_recorded_certificates(ctl: &Ctl) {
    let certificates: Vec<Value> = ctl.json(&["app", "certificate", "list", "hello"]).await.unwrap();
    let before: Vec<Value> = serde_json::from_value(recorded("app-certificate-list-hello")).unwrap();
    assert_eq!(certificates.len(), before.len());
    for (now, before) in certificates.iter().zip(&before) {
        assert_eq!(now["domain"], before["domain"]);
        assert_eq!(now["state"], before["state"]);
        // The leader repeats the orders of the others, which changes their errors and times.
        if before["own"] == true {
            assert_eq!(now, before);
        }
    }
}

/// Starts the program behind `metrics.test`.
async fn start_service() {
    let listener = TcpListener::bind("127.0.0.1:18098").await.unwrap();
    let router = axum::Router::new().fallback(async || "some metrics");
    tokio::spawn(async { axum::serve(listener, router).await });
}

/// `moment` sets this call's requests apart in the request log. The app is in maintenance before and afterwards.
async fn expect_keys_of_0_5_0(ctl: &Ctl, moment: &str) {
    // These have no effect on this app while it is healthy: it restarts by overlap, and its change has no holder.
    let app: Value = ctl.json(&["app", "show", "hello"]).await.unwrap();
    let keys = [r#"restart_after = "1m""#, r#"hold_drain = "5s""#, r#"stateful = "restart""#];
    assert_says(app["spec"].as_str().unwrap(), &keys);

    ctl.run(&["app", "maintenance", "off", "hello"]).await.unwrap();
    expect_response(1, "any.hello.test", 200, "Welcome").await;
    expect_response(1, "metrics.test", 200, "some metrics").await;
    // web-3 is drained, so its proxy has to fail over.
    expect_response(3, "hello.test", 200, "Welcome").await;

    let redirect = request(1, "www.pending.test", "/cart?item=1").await.unwrap();
    assert_eq!(redirect.status(), 308);
    assert_eq!(redirect.headers()["location"], "https://pending.test/cart?item=1");

    // The proxy drops a line if the daemon is not ready for it, so each try sends a request.
    let path = format!("/{moment}");
    let is_logged = async || {
        request(1, "hello.test", &path).await?;
        let log = ctl.run(&["logs", "hello", "--requests"]).await?.stdout;
        Ok(log.contains(&format!("GET hello.test {path}")).then_some(()))
    };
    wait::until("the request is logged", PATIENCE, is_logged).await.unwrap();
    ctl.run(&["app", "maintenance", "on", "hello"]).await.unwrap();
}

/// Checks what the disks of 0.5.0 and 0.6.0 have in common. `moment` is as for [`expect_keys_of_0_5_0`].
async fn expect_recorded_cluster(disks: &Disks, moment: &str) {
    let ctl = disks.ctl();
    let questions = [&LISTS[..], &LIVE_VIEWS, &LISTS_SINCE_0_2_0, &LISTS_SINCE_0_3_0].concat();
    expect_recorded_answers(&ctl, &questions).await;
    expect_shop(&[1, 2], "0.2.0", "second-password").await;
    expect_tls_peers(disks, &[1, 2]).await;
    expect_recorded_certificates(&ctl).await;
    expect_site_as_recorded(&ctl).await;
    expect_keys_of_0_5_0(&ctl, moment).await;
}

#[test]
fn disks_of_0_5_0_keep_their_lists_secrets_and_new_keys_before_and_after_the_raise() {
    in_network_namespace(async || {
        let mut disks = of_0_5_0("three");
        start_service().await;
        let ctl = disks.start_all().await;
        expect_recorded_cluster(&disks, "before").await;

        run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
        expect_recorded_cluster(&disks, "after").await;
        expect_rollbacks(&ctl).await;
        restore_backup(&mut disks).await;
    });
}

#[test]
fn a_rollout_that_0_5_0_left_unfinished_ends_and_can_be_repeated() {
    in_network_namespace(async || {
        expect_rollback_and_repeat(of_0_5_0("midway"), "r8", "2027-01-04T02:21:33.902804408Z").await;
    });
}

async fn expect_keys_of_0_6_0(disks: &Disks) {
    let ctl = disks.ctl();
    // These have no effect on this app while it is healthy.
    let app: Value = ctl.json(&["app", "show", "hello"]).await.unwrap();
    let keys = [r#"peers = "fail""#, "restart_stuck = true", "min_healthy = 1"];
    assert_says(app["spec"].as_str().unwrap(), &keys);

    ctl.run(&["app", "maintenance", "off", "hello"]).await.unwrap();
    expect_page(200, "Welcome").await;
    assert_eq!(request_with("wrong", 1, "hello.test", "/").await.unwrap().status(), 401);
    let from_allowed_address = crate::support::http_client().local_address(IpAddr::from([127, 0, 0, 1]));
    let request = from_allowed_address.build().unwrap().get(format!("http://{}/", address(1, 18070)));
    assert_eq!(request.header("host", "pending.test").send().await.unwrap().status(), 200);
    ctl.run(&["app", "maintenance", "on", "hello"]).await.unwrap();

    let as_ci = async |app| {
        let mut command = disks.relupctl();
        command.args(["--identity", &format!("{FOLDER}/three/ci"), "app", "show", app]);
        command.output().await.unwrap()
    };
    let (own, other) = (as_ci("hello").await, as_ci("shop").await);
    assert!(own.status.success(), "{own:?}");
    assert!(!other.status.success(), "{other:?}");
}

#[test]
fn disks_of_0_6_0_keep_their_lists_secrets_and_new_keys_before_and_after_the_raise() {
    in_network_namespace(async || {
        let mut disks = of_0_6_0("three");
        start_service().await;
        let ctl = disks.start_all().await;
        expect_recorded_cluster(&disks, "before").await;
        expect_keys_of_0_6_0(&disks).await;

        run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
        expect_recorded_cluster(&disks, "after").await;
        expect_keys_of_0_6_0(&disks).await;
        expect_rollbacks(&ctl).await;
        restore_backup(&mut disks).await;
        let [backup, key] = ["backup.age", "backup-key"].map(|name| format!("{FOLDER}/three/{name}"));
        restore_with(&mut disks, &[&backup, "--decrypt-with", &key]).await;
    });
}

#[test]
fn a_rollout_that_0_6_0_left_unfinished_ends_and_can_be_repeated() {
    in_network_namespace(async || {
        expect_rollback_and_repeat(of_0_6_0("midway"), "r8", "2027-01-08T15:40:34.815378632Z").await;
    });
}

#[test]
fn a_rollout_that_0_4_0_paused_can_be_resumed_or_aborted_after_the_raise() {
    in_network_namespace(async || {
        for ending in [Ending::Resumed, Ending::Aborted] {
            expect_paused_rollout_to_end(of_0_4_0("midway"), "r8", ending).await;
        }
    });
}

#[test]
fn a_rollout_that_0_5_0_paused_can_be_resumed_or_aborted_after_the_raise() {
    in_network_namespace(async || {
        for ending in [Ending::Resumed, Ending::Aborted] {
            expect_paused_rollout_to_end(of_0_5_0("midway"), "r8", ending).await;
        }
    });
}

#[test]
fn a_rollout_that_0_6_0_paused_can_be_resumed_or_aborted() {
    in_network_namespace(async || {
        for ending in [Ending::Resumed, Ending::Aborted] {
            expect_paused_rollout_to_end(of_0_6_0("midway"), "r8", ending).await;
        }
    });
}
