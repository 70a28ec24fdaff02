//! What `status`, the events and the dashboard say while requests fail and health checks pass.

use super::shop::{DOMAIN, PATIENCE, Shop};
use crate::support::assert_says;
use chaos_tests::browser::{Browser, Dashboard, Screen};
use chaos_tests::cluster::APP;
use chaos_tests::wait;

const BROKEN: &str = "/broken/<img>";

/// Requests this path until `command` prints the text. Returns its output.
async fn visit_until(shop: &Shop, path: &str, command: &str, text: &str) -> String {
    let says = async || {
        for _ in 0..5 {
            shop.proxy.get(DOMAIN, path, "").await?;
        }
        let output = shop.test.ctl().run(&[command]).await?.stdout;
        anyhow::ensure!(output.contains(text), "{output}");
        Ok(Some(output))
    };
    wait::until(&format!("{command} says {text:?}"), PATIENCE, says).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_requests_are_reported_apart_from_maintenance_and_only_operators_see_their_paths() {
    let shop = Shop::installed("").await;
    let ctl = shop.test.ctl();
    ctl.run(&["app", "maintenance", "on", APP]).await.unwrap();
    let status = visit_until(&shop, "/info", "status", "got the maintenance page").await;
    assert_says(&status, &["shop is in maintenance", "http://"]);
    assert_eq!(ctl.json::<serde_json::Value>(&["status"]).await.unwrap()["apps"][0]["traffic"]["failed"], 0);
    ctl.run(&["app", "maintenance", "off", APP]).await.unwrap();

    visit_until(&shop, BROKEN, "events", "app shop is failing").await;
    let status = ctl.run(&["status"]).await.unwrap().stdout;
    assert!(status.starts_with("shop is failing"), "{status}");
    assert_says(&status, &["1 of 1 healthy", "note: app shop has been failing requests"]);

    let identity = shop.test.path().join("viewer").to_string_lossy().into_owned();
    ctl.run(&["operator", "add", "ada", "--role", "viewer", "--out", &identity]).await.unwrap();
    let mut dashboard = Dashboard::start(&ctl, &["--identity", &identity]).unwrap();
    let browser = Browser::open(&dashboard.link(true).await.unwrap(), Screen::DarkPhone).await.unwrap();
    browser.shows(&["ada · viewer", "has been failing"]).await.unwrap();
    browser.go("apps/shop").await.unwrap();
    browser.shows(&["failing", "Resident memory", "CPU", "Reading requests requires"]).await.unwrap();
    assert_eq!(
        browser.evaluate("document.querySelectorAll('main button, h1 .good').length").await.unwrap(),
        0
    );

    let mut dashboard = Dashboard::start(&ctl, &[]).unwrap();
    browser.client.goto(&dashboard.link(true).await.unwrap()).await.unwrap();
    browser.shows(&["Overview"]).await.unwrap();
    browser.go("apps/shop").await.unwrap();
    browser.shows(&[BROKEN, "Restart"]).await.unwrap();
    browser.inspect("failing-site").await.unwrap();
    browser.press("[data-action^=restart]").await.unwrap();
    browser.shows(&["Rollout r2", "completed"]).await.unwrap();
}
