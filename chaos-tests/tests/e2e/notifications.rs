//! Webhooks, with a real HTTP receiver.

use crate::incidents::signal_vm;
use crate::support::{TestCluster, assert_says};
use axum::http::{HeaderMap, StatusCode, Uri};
use chaos_tests::cluster::APP;
use chaos_tests::wait;
use data_encoding::BASE64;
use ring::hmac;
use rustix::process::Signal;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// It waits until the test responds.
struct Request {
    path: String,
    headers: HeaderMap,
    body: String,
    response: oneshot::Sender<u16>,
}

impl Request {
    fn header(&self, name: &str) -> String {
        self.headers[name].to_str().unwrap().to_owned()
    }

    fn respond(self, status: u16) -> Value {
        let _or_gone = self.response.send(status);
        serde_json::from_str(&self.body).unwrap()
    }
}

async fn receiver() -> (String, mpsc::UnboundedReceiver<Request>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/secret-path", listener.local_addr().unwrap());
    let (received, requests) = mpsc::unbounded_channel();
    let handle = async move |uri: Uri, headers: HeaderMap, body: String| {
        let (response, status) = oneshot::channel();
        let _or_ended = received.send(Request { path: uri.path().to_owned(), headers, body, response });
        (
            StatusCode::from_u16(status.await.unwrap_or(500)).unwrap(),
            [("location", "/elsewhere"), ("retry-after", "600")],
        )
    };
    tokio::spawn(async { axum::serve(listener, axum::Router::new().fallback(handle)).await });
    (url, requests)
}

async fn next(requests: &mut mpsc::UnboundedReceiver<Request>) -> Request {
    tokio::time::timeout(Duration::from_secs(120), requests.recv()).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_message_survives_its_leader_and_a_hung_receiver_delays_no_rollout() {
    let mut test = TestCluster::without_vms(3).await;
    let (url, mut requests) = receiver().await;
    let set = test.ctl().run_with_input(&["notify", "set", "ops"], &url).await.unwrap().stdout;
    let key = BASE64.decode(set.trim().split_once("whsec_").unwrap().1.as_bytes()).unwrap();
    assert_eq!(test.ctl().roll(APP, "0.2.0").await.unwrap().summary.phase, "completed");
    let hung = next(&mut requests).await;
    let signed = format!("{}.{}.{}", hung.header("webhook-id"), hung.header("webhook-timestamp"), hung.body);
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), signed.as_bytes());
    assert_eq!(hung.header("webhook-signature"), format!("v1,{}", BASE64.encode(signature.as_ref())));
    test.ctl().run(&["rollback", APP, "--watch"]).await.unwrap();

    let leader = test.ctl().status().await.unwrap().leader().unwrap().to_owned();
    let index = test.cluster.index_of(&leader).unwrap();
    test.cluster.kill_daemon(index).unwrap();
    let again = next(&mut requests).await;
    assert_eq!((again.header("webhook-id"), &again.body), (hung.header("webhook-id"), &hung.body));
    let (mut events, mut message) = (std::collections::BTreeMap::new(), again.respond(200));
    loop {
        let field = |event: &Value, name: &str| event[name].as_str().unwrap().to_owned();
        events.extend(
            message["events"]
                .as_array()
                .unwrap()
                .iter()
                .map(|event| (field(event, "id"), field(event, "text"))),
        );
        if events.values().any(|text| text.starts_with(&format!("node {leader} is unreachable, since "))) {
            break;
        }
        message = next(&mut requests).await.respond(204);
    }
    let texts = events.into_values().collect::<Vec<_>>().join("\n");
    assert_says(
        &texts,
        &[
            "r2 of shop to 0.2.0 started",
            "r2 of shop to 0.2.0 completed",
            "rollback r3 of shop to 0.1.0 completed",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_webhook_is_shown_and_its_url_never_is() {
    let test = TestCluster::without_vms(1).await;
    let (ctl, (url, mut requests)) = (test.ctl(), receiver().await);
    let identity = test.path().join("ada").to_string_lossy().into_owned();
    ctl.run(&["operator", "add", "ada", "--role", "operator", "--out", &identity]).await.unwrap();
    let denied =
        ctl.run_with_input(&["--identity", &identity, "notify", "set", "ops"], &url).await.unwrap_err();
    assert_says(&denied.to_string(), &["admin"]);
    ctl.run_with_input(&["notify", "set", "ops", "--chat", "--event", "host-lost"], &url).await.unwrap();

    let (tested, _) = tokio::join!(ctl.expect_refusal(&["notify", "test", "ops"]), async {
        next(&mut requests).await.respond(307)
    });
    let mut shown = tested.unwrap();
    for command in [&["status"][..], &["notify", "list"], &["events"]] {
        shown += &ctl.run(command).await.unwrap().stdout;
    }
    assert_says(
        &shown,
        &["redirects are not followed", "webhook ops is failing", "next attempt in ", " min"],
    );
    // The first message stays as it is, so this test shares the next message with the one below.
    let (tested, _) = tokio::join!(ctl.expect_refusal(&["notify", "test", "ops"]), async {
        next(&mut requests).await.respond(401)
    });
    assert_says(&tested.unwrap(), &["401"]);
    let accept = async {
        loop {
            let request = next(&mut requests).await;
            assert_eq!(request.path, "/secret-path");
            // This receiver takes only one event at a time, so the two tests must arrive separately.
            let status = if request.body.matches("test of").count() > 1 { 413 } else { 200 };
            assert_says(
                request.respond(status)["text"].as_str().unwrap(),
                &["test of webhook ops", "(ops, cluster "],
            );
        }
    };
    tokio::select! {
        tested = ctl.run(&["notify", "test", "ops"]) => drop(tested.unwrap()),
        () = accept => {}
    }
    assert!(!ctl.run(&["status"]).await.unwrap().stdout.contains("webhook"));
    let node = &test.cluster.members()[0];
    let mut grep = tokio::process::Command::new("grep");
    let found =
        grep.args(["-rl", "secret-path"]).arg(node.state_dir()).arg(node.log()).output().await.unwrap();
    assert!(found.stdout.is_empty() && !shown.contains("secret-path"), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_loop_is_reported_with_its_cause_and_a_restart_is_no_crash() {
    let test = TestCluster::formed(1).await;
    let (url, mut requests) = receiver().await;
    test.ctl().run_with_input(&["notify", "set", "ops", "--event", "crash-loop"], &url).await.unwrap();
    let (checkout, _) = test.hello("").await;
    checkout.expect(0, "deploy --yes").await.unwrap();
    checkout.expect(0, "restart --watch").await.unwrap();
    for note in [": killed by signal 9", "killed by signal 9, 2 times", "killed by signal 9, 3 times"] {
        signal_vm(&checkout, "n1", Signal::KILL).await;
        let is_back = async || {
            let shown = checkout.expect(0, "app show").await?;
            anyhow::ensure!(shown.contains(note), "{shown}");
            checkout.expect(0, "app rpc :ok").await.map(Some)
        };
        wait::until(note, Duration::from_secs(120), is_back).await.unwrap();
    }
    assert_says(&next(&mut requests).await.respond(200).to_string(), &["crash", "hello", "n1"]);
}
