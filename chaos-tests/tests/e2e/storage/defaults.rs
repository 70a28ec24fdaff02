//! What an app without local data gets from a spec that sets no policy.

use super::ledger::{DOMAIN, Ledger};
use crate::support::assert_says;
use chaos_tests::checkout::SPEC;
use chaos_tests::cluster::free_port;
use chaos_tests::postgres::Postgres;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Long enough for an upload to be open during a plan and a restart, and short enough for the client.
const UPLOAD: &str = "/upload/8";

#[tokio::test(flavor = "multi_thread")]
async fn an_ordinary_app_deploys_hot_with_its_task_and_overlaps_during_an_upload() {
    let port = free_port(&[Ipv4Addr::LOCALHOST]).unwrap();
    let _database = Postgres::start((Ipv4Addr::LOCALHOST, port).into()).await.unwrap();
    let ledger = Ledger::on_first_of(
        1,
        &format!("upgrade.restart = 'overlap'\nenvironment.STORE = 'postgres:{port}'"),
    )
    .await;
    ledger.deploy().await;
    ledger.page(0, "/put/ann").await;
    ledger.page(0, "/upload/0").await;
    ledger.page(0, "/save/avatar.png").await;

    ledger.checkout.edit("lib/edition.ex", "Edition 1", "Edition 2").unwrap();
    let once = ledger.run("deploy --dry-run --restart").await;
    assert!(once.contains("by overlap") && !once.contains("spec changes"), "{once}");
    assert_says(&ledger.deploy().await, &["Hot upgrade", "1 task will run on one node before"]);
    assert_eq!(ledger.page(0, "/static/avatar.png").await, "avatar.png");

    let proxy = ledger.test.cluster.proxy(0);
    let (uploaded, restarted) = tokio::join!(proxy.get(DOMAIN, UPLOAD, ""), ledger.run("restart --yes"));
    assert_eq!(uploaded.unwrap().body, "stored");
    assert!(restarted.contains("overlap") && !restarted.contains("hold"), "{restarted}");
    let derived = [
        "storage = none",
        "distribution.mode = tls",
        "proxy.failover = true",
        "keep = 5",
        "health.check = GET /",
    ];
    assert_says(&ledger.run("app show").await, &derived);

    ledger.page(0, "/save/later.png").await;
    ledger.run("rollback --yes").await;
    assert_eq!(ledger.page(0, "/static/later.png").await, "later.png");
    assert_eq!(ledger.page(0, "/all").await, "ann migration-1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_and_start_waits_for_a_slow_request_and_serves_others_meanwhile() {
    let ledger = Ledger::on_first_of(1, "").await;
    ledger.deploy().await;
    let proxy = ledger.test.cluster.proxy(0);
    let slow = async {
        let uploaded = proxy.get(DOMAIN, "/upload/14", "").await.unwrap();
        assert_eq!(uploaded.body, "stored");
    };
    let mut slow = std::pin::pin!(slow);
    let visits = async {
        // These come while the instance waits for the upload. If they were held until its end, none would be counted.
        let mut served = 0;
        tokio::time::sleep(Duration::from_secs(6)).await;
        while served < 5 {
            served += u32::from(proxy.get(DOMAIN, "/edition", "").await.unwrap().status == 200);
        }
    };
    let in_order = async {
        tokio::select! {
            () = &mut slow => panic!("visitors waited for the upload"),
            () = visits => slow.await,
        }
    };
    tokio::join!(in_order, ledger.run("restart --yes"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overlap_loses_no_global_name() {
    let ledger =
        Ledger::on_first_of(1, "upgrade.restart = 'overlap'\nenvironment.SCHEDULER = 'takes-over'").await;
    ledger.deploy().await;
    let taken_over = ledger.run("restart --yes").await;
    assert!(!taken_over.contains("global name"), "{taken_over}");
    assert_eq!(ledger.page(0, "/scheduler").await, "true");

    // That VM has taken the name over. This one registers it at boot.
    ledger.checkout.edit(SPEC, "takes-over", "gives-up").unwrap();
    ledger.checkout.edit(SPEC, "'overlap'", "'stop'").unwrap();
    ledger.deploy().await;
    ledger.checkout.edit(SPEC, "'stop'", "'overlap'").unwrap();
    ledger.deploy().await;
    assert_says(&ledger.run("restart --yes").await, &["no process took over the global name scheduler"]);
    assert_eq!(ledger.page(0, "/scheduler").await, "true");
    assert_says(&ledger.run("restart --yes").await, &["no overlap, because no process took over"]);
    assert_eq!(ledger.page(0, "/scheduler").await, "true");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_reaches_the_app_unless_the_site_has_used_it_and_never_reaches_the_build() {
    let ledger = Ledger::on_first_of(1, "environment.FLAVOR = 'of-the-spec'").await;
    let variable = async |name: &str| {
        let value = ledger.run(&format!("app rpc ledger System.get_env(\"{name}\")")).await;
        value.trim().to_owned()
    };
    ledger
        .checkout
        .write("../secrets", "MAIL_KEY=for-the-mailer\nFLAVOR=of-a-secret\nSITE=for-the-visitors")
        .unwrap();
    ledger.run("secrets import ../secrets").await;
    ledger.checkout.edit(SPEC, "domains =", "password = '{{secret.SITE}}', domains =").unwrap();
    assert_says(&ledger.deploy().await, &["environment.MAIL_KEY = {{secret.MAIL_KEY}}", "environment.PORT"]);
    assert_ne!(variable("MAIL_KEY").await, "nil");
    assert_eq!(variable("FLAVOR").await, "\"of-the-spec\"");

    ledger.checkout.edit(SPEC, "password = '{{secret.SITE}}', ", "").unwrap();
    ledger.run("secrets remove MAIL_KEY").await;
    ledger.checkout.commit("Open the site").await.unwrap();
    ledger.run("deploy --yes --allow-public").await;
    assert_eq!([variable("MAIL_KEY").await, variable("SITE").await], ["nil", "nil"]);

    ledger.checkout.shell("mkdir config").await.unwrap();
    ledger
        .checkout
        .write("config/config.exs", "import Config\nconfig :ledger, flavor: System.get_env(\"FLAVOR\")")
        .unwrap();
    ledger.checkout.commit("Read a variable too early").await.unwrap();
    assert_says(
        &ledger.checkout.expect(1, "deploy --yes").await.unwrap(),
        &["config/config.exs:2", "--force"],
    );
    let deployed =
        ledger.checkout.command("deploy --yes --force").env("FLAVOR", "of-the-shell").output().await.unwrap();
    assert!(deployed.status.success(), "{deployed:?}");
    assert_eq!(ledger.run("app rpc ledger Application.get_env(:ledger,:flavor)").await.trim(), "nil");
}
