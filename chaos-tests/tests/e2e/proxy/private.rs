//! Sites with `proxy.allow` and `proxy.password`.

use super::shop::{DOMAIN, OWN_PAGE, PATIENCE, Shop};
use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::cluster::{APP, ProxyConfig, SpecConfig};
use chaos_tests::wait;
use std::fs;

const PASSWORD: &str = "open:sesame";

/// The user `ada` with [`PASSWORD`].
const CREDENTIALS: &str = "YWRhOm9wZW46c2VzYW1l";

/// The user `bob` with the password `second`.
const SECOND_LOGIN: &str = "authorization: Basic Ym9iOnNlY29uZA==\r\n";

const FROM_OFFICE: &str = "x-forwarded-for: 203.0.113.7\r\n";

const WEBSOCKET: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

const WITH_BOTH: &str = "allow = ['203.0.113.0/24', '127.0.0.0/8']\ntrusted = ['127.0.0.1']\n\
                         password = '{{secret.DOOR}}'\nrequest_log = true";

/// Waits until a request with these headers gets this status, and returns the body.
async fn expect(shop: &Shop, headers: &str, status: u16) -> String {
    let responds = async || {
        let response = shop.proxy.get(DOMAIN, "/headers", headers).await?;
        anyhow::ensure!(response.status == status, "{response:?}");
        Ok(Some(response.body))
    };
    wait::until(&format!("{headers:?} gets {status}"), PATIENCE, responds).await.unwrap()
}

async fn status(shop: &Shop, path: &str, headers: &str) -> u16 {
    shop.proxy.get(DOMAIN, path, headers).await.unwrap().status
}

async fn set_password(shop: &Shop, password: &str) {
    shop.test.ctl().run_with_input(&["app", "secret", "set", APP, "DOOR", "-"], password).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_site_admits_only_its_networks_and_its_password() {
    let shop = Shop::installed("").await;
    let login = format!("authorization: Basic {CREDENTIALS}\r\n");
    admit_networks(&shop).await;

    // The secret is not set yet.
    shop.test.apply(&shop.spec(false, WITH_BOTH)).await;
    assert_says(&expect(&shop, &login, 503).await, &["cannot check passwords"]);
    set_password(&shop, PASSWORD).await;
    assert!(!expect(&shop, &login, 200).await.contains("authorization"));
    refuse_strangers(&shop).await;
    let with_token = format!("{FROM_OFFICE}authorization: Bearer token\r\n");
    assert_says(&expect(&shop, &with_token, 200).await, &["authorization: Bearer token"]);

    let ctl = shop.test.ctl();
    assert_says(&ctl.expect_refusal(&["app", "secret", "remove", APP, "DOOR"]).await.unwrap(), &["DOOR"]);
    expect_no_clear_copy(&shop).await;

    set_password(&shop, "second").await;
    assert_eq!(status(&shop, "/headers", &login).await, 401);
    expect(&shop, SECOND_LOGIN, 200).await;

    ctl.run(&["app", "maintenance", "on", APP]).await.unwrap();
    assert_eq!(expect(&shop, SECOND_LOGIN, 503).await, OWN_PAGE);
    assert_eq!(status(&shop, "/headers", "").await, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn tighter_access_fails_while_the_proxy_of_a_stopped_daemon_admits_visitors() {
    let mut test = TestCluster::prepared(3).await;
    test.cluster.enable_proxies().unwrap();
    test.cluster.form().await.unwrap();
    let ports = [(); 2].map(|()| test.cluster.another_app_port().unwrap());
    let spec = |lines: &'static str| SpecConfig {
        proxy: Some(ProxyConfig { ports, overlaps: false, lines }),
        ..quick()
    };
    test.install(&["0.1.0"], &spec("")).await;
    let ctl = test.ctl();
    let door = test.path().join("door.env");
    let import = ["secrets", "import", APP, door.to_str().unwrap()];
    fs::write(&door, "DOOR=first\n").unwrap();
    ctl.run(&import).await.unwrap();
    test.cluster.stop_daemon(2).await.unwrap();
    let has_quorum = async || ctl.run(&["cluster", "token"]).await.map(|_| Some(()));
    wait::until("the others have a leader", PATIENCE, has_quorum).await.unwrap();

    let path = test.cluster.write_spec(&spec("password = '{{secret.DOOR}}'")).unwrap();
    let apply = ["app", "apply", path.to_str().unwrap()];
    fs::write(&door, "DOOR=second\n").unwrap();
    // The second apply changes nothing, and must fail too.
    for command in [&apply[..], &apply[..], &import[..]] {
        assert_says(&ctl.expect_refusal(command).await.unwrap(), &["but n3 may still admit visitors"]);
    }
    assert_eq!(test.cluster.proxy(0).get(DOMAIN, "/info", "").await.unwrap().status, 401);
    assert_eq!(test.cluster.proxy(2).get(DOMAIN, "/info", "").await.unwrap().status, 200);

    test.cluster.start_daemon(2).await.unwrap();
    test.cluster.wait_until_settled().await.unwrap();
    ctl.run(&import).await.unwrap();
    assert_eq!(test.cluster.proxy(2).get(DOMAIN, "/info", "").await.unwrap().status, 401);
}

async fn admit_networks(shop: &Shop) {
    shop.test.apply(&shop.spec(false, "allow = ['203.0.113.0/24']")).await;
    assert_eq!(status(shop, "/headers", "").await, 403);
    assert_eq!(status(shop, "/headers", FROM_OFFICE).await, 403);
    assert_eq!(shop.proxy.health(APP).await.unwrap(), 200);
    shop.test.apply(&shop.spec(false, "allow = ['127.0.0.1']")).await;
    expect(shop, "", 200).await;
}

/// The test plays a trusted balancer, whose own address is in an allowed network.
async fn refuse_strangers(shop: &Shop) {
    for headers in [
        "",
        SECOND_LOGIN,
        WEBSOCKET,
        "x-forwarded-for: 203.0.113.7, 198.51.100.1\r\n",
        "x-forwarded-for: 203.0.113.7:\", 198.51.100.1\r\n",
        "x-forwarded-for: 198.51.100.1\r\nx-real-ip: 203.0.113.7\r\nx-forwarded-app: shop\r\n",
    ] {
        assert_eq!(status(shop, "/headers", headers).await, 401, "{headers}");
    }
    assert_eq!(status(shop, "/.well-known/acme-challenge/../../headers", "").await, 401);
    assert_eq!(shop.proxy.health(APP).await.unwrap(), 200);
}

async fn expect_no_clear_copy(shop: &Shop) {
    let ctl = shop.test.ctl();
    let is_logged = async || {
        let log = ctl.run(&["logs", APP, "--requests"]).await?.stdout;
        Ok(log.contains(" 401 ").then_some(log))
    };
    let mut text = wait::until("a refusal is in the request log", PATIENCE, is_logged).await.unwrap();
    text += &fs::read_to_string(shop.test.cluster.members()[0].log()).unwrap();
    let directory = format!("/proc/{}/cwd", shop.proxy.master().unwrap().pid);
    for file in ["haproxy.cfg", "sites.json", "boot.map", "routes.map"] {
        text += &fs::read_to_string(format!("{directory}/{file}")).unwrap();
    }
    assert!(!text.contains(PASSWORD) && !text.contains(CREDENTIALS), "{text}");
}
