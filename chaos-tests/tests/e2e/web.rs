//! The dashboard, in Chromium and against a real cluster. The screenshots are left in `target/web`.

use crate::support::TestCluster;
use chaos_tests::artifacts::Binaries;
use chaos_tests::browser::{Browser, Dashboard, Screen};
use chaos_tests::canary::releases::{BROKEN, HARMLESS, Releases};
use chaos_tests::canary::stage::Stage;
use chaos_tests::cluster::APP;
use reqwest::Method;

const MARKUP: &str = "<img src=x onerror=alert(1)>";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn an_operator_follows_and_controls_rollouts() {
    let directory = tempfile::Builder::new().prefix("relupd-e2e-").tempdir().unwrap();
    let releases = Releases::build(directory.path(), 1).await.unwrap();
    let (cluster, binaries) = (directory.path().join("cluster"), Binaries::of_this_build().unwrap());
    let mut stage = Stage::set_up(&cluster, binaries, 3, (&releases, &[HARMLESS[0], BROKEN])).await.unwrap();
    let ctl = stage.ctl.clone();
    let start = async |version| ctl.start(&ctl.plan(APP, version).await.unwrap()).await.unwrap();
    let mut dashboard = Dashboard::start(&ctl, &[]).unwrap();
    let desk = Browser::open(&dashboard.link(true).await.unwrap(), Screen::LightDesktop).await.unwrap();
    desk.shows(&["3 of 3 reachable", "3 of 3 healthy"]).await.unwrap();
    let phone = Browser::open(&dashboard.link(false).await.unwrap(), Screen::DarkPhone).await.unwrap();
    phone.shows(&["Overview"]).await.unwrap();
    let look = async |page: &str, name: &str, texts: &[&str]| {
        for (browser, screen) in [(&desk, "desk"), (&phone, "phone")] {
            browser.go(page).await.unwrap();
            browser.shows(texts).await.unwrap();
            browser.inspect(&format!("{name}-{screen}")).await.unwrap();
        }
    };

    look("overview", "idle", &["total of 3 nodes", "/s", "Failed", " MB", "B free"]).await;
    let text = desk.evaluate("document.querySelector('#section-cluster').innerText").await.unwrap();
    let text = text.as_str().unwrap();
    assert!(
        text.find("Apps").unwrap() < text.find("Quorum").unwrap() && !text.contains("settings s"),
        "{text}"
    );

    stage
        .apply("health.interval = \"200ms\"\nupgrade.bake = \"3s\"\nupgrade.promote = \"manual\"\n\
                task = [{ name = \"migrate\", run = [\"bin/shop\", \"eval\", \"IO.puts(~s(<b>#{2 + 2} tables))\"] }]")
        .await
        .unwrap();
    let page = format!("rollouts/{}", start(HARMLESS[0]).await);
    look("overview", "unpromoted", &["Needs attention", ", waiting", "rollout promote"]).await;
    look(&page, "waiting", &["1 of 3 done", "promote", "Requests", "migrate", "<b>4 tables"]).await;
    for (action, result) in [("pause", "paused"), ("promote", "promoted"), ("resume", "resumed")] {
        desk.press(&format!("[data-action^={action}]")).await.unwrap();
        desk.shows(&[result]).await.unwrap();
    }
    look(&page, "completed", &["completed", "committed"]).await;

    stage.apply("health.interval = \"200ms\"\nupgrade.bake = \"100s\"").await.unwrap();
    let page = format!("rollouts/{}", start(BROKEN).await);
    desk.go(&page).await.unwrap();
    desk.shows(&["baking"]).await.unwrap();
    stage.traffic.send_modify(|traffic| traffic.checkout = Some(("view", 0.5)));
    look(&page, "rolled-back", &["2.0.0 rolled back", "Shop.View.render/1", "First in"]).await;

    ctl.run_with_input(&["app", "secret", "set", APP, "DATABASE_PASSWORD"], "never shown").await.unwrap();
    ctl.run(&["app", "freeze", APP, "--reason", MARKUP]).await.unwrap();
    look(
        &format!("apps/{APP}"),
        "app",
        &[
            MARKUP,
            "DATABASE_PASSWORD",
            "Differences from",
            "logged errors",
            "with settings s",
            "Logs",
            "Erlang peers",
            "Audit",
        ],
    )
    .await;
    assert_eq!(
        desk.evaluate(
            "[document.querySelectorAll('main img').length, document.body.innerText.includes('never shown')]"
        )
        .await
        .unwrap(),
        serde_json::json!([0, false])
    );
    desk.press_despite("[data-action^=rollback]", "has already been rolled back").await.unwrap();
    desk.shows(&["Rollback r", "back to", "Nodes"]).await.unwrap();
    desk.press("[data-action^=abort]").await.unwrap();
    desk.shows(&["aborted", "1.0.0 rolled back"]).await.unwrap();
    ctl.run(&["app", "unfreeze", APP]).await.unwrap();

    desk.go("overview").await.unwrap();
    desk.shows(&["3 of 3 reachable"]).await.unwrap();
    desk.press("tr:last-child [data-action^=drain]").await.unwrap();
    look("overview", "overview", &["Needs attention", "n3 is drained", "drained until", "drained on n3"])
        .await;
    for index in [1, 2] {
        stage.cluster.kill_daemon(index).unwrap();
    }
    look("overview", "no-quorum", &["not confirmed by a quorum", "unreachable", "No data from n2"]).await;
    stage.cluster.kill_daemon(0).unwrap();
    look("overview", "offline", &["Lost the connection to the cluster"]).await;
    stage.cluster.spawn_daemon(0).unwrap();
    stage.cluster.spawn_daemon(1).unwrap();
    desk.shows(&["live", "2 of 3 reachable"]).await.unwrap();
    dashboard.process.kill().await.unwrap();
    desk.shows(&["Lost the connection to relupctl web"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_use_of_a_link_gets_in_and_only_with_its_role() {
    let test = TestCluster::without_vms(1).await;
    let identity = test.path().join("viewer").to_string_lossy().into_owned();
    test.ctl().run(&["operator", "add", "ada", "--role", "viewer", "--out", &identity]).await.unwrap();
    let mut dashboard = Dashboard::start(&test.ctl(), &["--identity", &identity]).unwrap();
    let link = dashboard.link(true).await.unwrap();
    let browser = Browser::open(&link, Screen::LightDesktop).await.unwrap();
    browser.shows(&["ada · viewer", "1 of 1 reachable"]).await.unwrap();
    browser.inspect("single-node").await.unwrap();
    let state = "[document.querySelectorAll('main button').length, document.cookie, location.hash]";
    assert_eq!(browser.evaluate(state).await.unwrap(), serde_json::json!([0, "", "#overview"]));
    let session =
        format!("Bearer {}", browser.evaluate("localStorage.session").await.unwrap().as_str().unwrap());

    let ((origin, secret), client) =
        (link.split_once("/#link=").unwrap(), crate::support::http_client().build().unwrap());
    let (own, known) = (("origin", origin), ("authorization", &*session));
    for (method, path, headers, status) in [
        (Method::POST, "session", &[own][..], 401),
        (Method::GET, "live/overview", &[], 401),
        (Method::GET, "live/overview", &[known], 200),
        (Method::GET, "live/overview", &[known, ("host", "rebound.example")], 403),
        (Method::POST, "actions/drain/n1", &[own], 401),
        (Method::POST, "actions/drain/n1", &[known], 403),
        (Method::POST, "actions/drain/n1", &[known, ("origin", "http://127.0.0.1:1")], 403),
        (Method::POST, "actions/drain/n1", &[known, own], 409),
    ] {
        let request = client.request(method, format!("{origin}/{path}")).body(secret.to_owned());
        let response = headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value))
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), status, "{path} {headers:?}");
        assert!(
            response.headers()["content-security-policy"]
                .to_str()
                .unwrap()
                .contains("frame-ancestors 'none'")
        );
        assert!(status != 409 || response.text().await.unwrap().contains("admin"));
    }
    browser.evaluate("localStorage.clear()").await.unwrap();
    browser.client.goto(&link).await.unwrap();
    browser.shows(&["This link is used"]).await.unwrap();
}
