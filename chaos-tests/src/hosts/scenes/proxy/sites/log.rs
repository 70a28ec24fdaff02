//! Checks what the request log has and what it leaves out, and that requests do not wait for it.

use super::fixture::TestSite;
use crate::cluster::APP;
use crate::hosts::scenes::proxy::app::PATIENCE;
use crate::wait;
use anyhow::ensure;

const TOKEN: &str = "q3Zk-1vXo_T8mWcY0bHs5uJdRfL2aNe7GiPxK9tB4yA";

/// More than a socket queues.
const UNLOGGED_REQUESTS: usize = 1000;

pub(super) async fn check(site: &TestSite<'_>) -> anyhow::Result<()> {
    let too_large = format!("cookie: {}", "Z".repeat(50_000));
    site.expect(&["https://shop.example.com/.relupd/health/shop"], " 200").await?;
    site.expect(&["https://blog.example.com/hello"], " 200").await?;
    site.curl_all(&[&["--header", &too_large, "http://shop.example.com/"]]).await?;
    site.expect(&["https://unknown.test/"], " 000").await?;
    site.expect(&["http://unknown.test/lost"], " 404").await?;
    site.expect(&[&format!("https://shop.example.com/log-in/{TOKEN}?password=hunter2")], " 404").await?;

    let expected = [
        "too large",
        "SSL handshake failure",
        "GET unknown.test /lost",
        "GET shop.example.com /log-in/***\n",
    ];
    wait::until("the requests are logged", PATIENCE, async || {
        let log = site.ctl.run(&["logs", APP, "--requests"]).await?.stdout;
        ensure!(expected.iter().all(|part| log.contains(part)), "the log lacks one of {expected:?}:\n{log}");
        let is_private =
            [TOKEN, "hunter2", "/health", "blog.example.com /hello"].iter().any(|part| log.contains(part));
        ensure!(!is_private, "the log has too much:\n{log}");
        Ok(Some(()))
    })
    .await?;
    let excerpt =
        site.ctl.run(&["logs", APP, "--requests", "--grep", "/lost", "--around", "1"]).await?.stdout;
    ensure!(excerpt.lines().count() == 3, "expected the match and its neighbours:\n{excerpt}");
    let refusal = site.ctl.expect_refusal(&["logs", "blog", "--requests"]).await?;
    ensure!(refusal.contains("request_log = true"), "{refusal}");

    site.host.run(&["systemctl", "kill", "--signal=STOP", "relupd"]).await?;
    let urls = format!("https://shop.example.com/hello?[1-{UNLOGGED_REQUESTS}]");
    let printed = site.curl_all(&[&["--parallel", "--parallel-max", "100", &urls]]).await;
    site.host.run(&["systemctl", "kill", "--signal=CONT", "relupd"]).await?;
    let served = printed?.matches(" 200").count();
    ensure!(served == UNLOGGED_REQUESTS, "only {served} requests were served while the daemon was frozen");
    Ok(())
}
