//! A host that no longer runs the app still serves its visitors, also at the names that the app lists.

use super::shop::{DOMAIN, OWN_PAGE, PATIENCE, Shop};
use crate::support::assert_says;
use chaos_tests::cluster::APP;
use chaos_tests::wait;
use std::fs;

const CUSTOMER: &str = "vote.customer.example";
const LINES: &str = "domains = [\"shop.example.com\"]\ndomains_from = \"/domains\"";

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_the_app_forwards_its_names_and_loses_no_request() {
    let shop = Shop::on_hosts(2, LINES).await;
    let ctl = shop.test.ctl();
    let (stop, posts) = shop.posts();
    ctl.run(&["node", "label", "n1", "role=edge"]).await.unwrap();
    ctl.carry_out(&ctl.plan_settings(APP).await.unwrap()).await.unwrap();
    let has_left = async || Ok(ctl.status().await?.instance("n1", APP).is_err().then_some(()));
    wait::until("the app has left the first host", PATIENCE, has_left).await.unwrap();
    ctl.run(&["restart", APP, "--yes"]).await.unwrap();
    stop.send_replace(true);
    assert_eq!(posts.await.unwrap(), fs::read_to_string(shop.test.path().join("orders")).unwrap());
    assert_eq!(shop.proxy.health(APP).await.unwrap(), 200);

    fs::write(shop.test.path().join("domains"), format!("[{CUSTOMER:?}, \"no name\"]")).unwrap();
    let shown = ctl.run(&["domains", "--refresh"]).await.unwrap().stdout;
    assert_says(&shown, &[CUSTOMER, "\"no name\": it is not a full domain name"]);
    assert_says(
        &shop.wait_for_status(CUSTOMER, "/headers", 200).await,
        &[CUSTOMER, "x-forwarded-for: 127.0.0."],
    );
    for path in ["/domains", "//%64omains/", "/x/../domains"] {
        assert_eq!(shop.proxy.get(CUSTOMER, path, "").await.unwrap().body, "Not found.\n", "{path}");
    }

    fs::write(shop.test.path().join("domains"), "[]").unwrap();
    assert_says(&ctl.run(&["domains", "--refresh"]).await.unwrap().stdout, &["absent, goes in"]);
    ctl.run(&["app", "maintenance", "on", APP]).await.unwrap();
    assert_eq!(shop.wait_for_status(CUSTOMER, "/info", 503).await, OWN_PAGE);
    ctl.run(&["domains", "--drop", CUSTOMER]).await.unwrap();
    shop.wait_for_status(CUSTOMER, "/info", 404).await;
    assert_eq!(shop.proxy.get(DOMAIN, "/info", "").await.unwrap().status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_host_serves_the_only_instance_of_a_site_wherever_that_moves() {
    let shop = Shop::on_hosts(2, LINES).await;
    let (ctl, cluster) = (shop.test.ctl(), &shop.test.cluster);
    let spec = cluster.write_spec(&shop.spec(false, LINES)).unwrap();
    fs::write(&spec, format!("instances = 1\n{}", fs::read_to_string(&spec).unwrap())).unwrap();
    ctl.run(&["app", "apply", &spec.to_string_lossy()]).await.unwrap();
    let is_served_by = async |host: &str, other: &str| {
        let status = ctl.status().await?;
        let mut is_served =
            status.instance(host, APP)?.health == "healthy" && status.instance(other, APP).is_err();
        for index in [0, 1] {
            is_served &= cluster.proxy(index).get(DOMAIN, "/info", "").await?.status == 200;
        }
        anyhow::Ok(is_served.then_some(()))
    };
    wait::until("both hosts serve the first instance", PATIENCE, async || is_served_by("n1", "n2").await)
        .await
        .unwrap();

    let refused = ctl.expect_refusal(&["node", "drain", "n1"]).await.unwrap();
    assert_says(&refused, &["until another host has started it", "--allow-downtime"]);
    let drained = ctl.run(&["node", "drain", "n1", "--allow-downtime"]).await.unwrap().stdout;
    assert!(!drained.contains("no host is serving"), "{drained}");
    ctl.run(&["node", "undrain", "n1"]).await.unwrap();
    wait::until("both hosts serve the second instance", PATIENCE, async || is_served_by("n2", "n1").await)
        .await
        .unwrap();
}
