//! Counts how often the app gets a POST whose handler is killed, or that a restart cuts off.

use super::fixture::TestSite;
use crate::cluster::APP;
use crate::hosts::rig::clients::{ClientProgram, RealClient, SiteAddress, SiteRequest};
use crate::hosts::scenes::proxy::app::{self, PATIENCE, REQUESTS_LOG};
use crate::hosts::scenes::proxy::client::DOMAIN;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use std::collections::BTreeSet;

const PROTOCOLS: [&str; 2] = ["--http1.1", "--http2"];

/// More than all buffers hold, so the client is still sending when the handler is killed.
const UPLOAD_BYTES: usize = 20_000_000;

/// The hosts have no curl.
const FETCH_METRICS: &str =
    "from urllib.request import urlopen; print(urlopen('http://127.0.0.1:9464/metrics').read().decode())";

const KILLED: usize = 7;
const CUT_OFF: usize = 3;
const RACES: usize = 300;

pub(super) async fn measure(site: &TestSite<'_>) -> anyhow::Result<Figure> {
    let address = (site.host.public_address(), 443).into();
    let target = SiteAddress { domain: DOMAIN, address, is_https: true };
    let mut browser = RealClient::start(ClientProgram::Chromium, target).await?;
    let upload = site.upload_of(&vec![0; UPLOAD_BYTES])?;

    submit(&mut browser, "/crash").await?;
    for protocol in PROTOCOLS {
        expect_bad_gateway(&post(site, protocol, "/crash", &["--data", "x"]).await?)?;
        let asks_first = ["--data", "x", "--header", "expect: 100-continue"];
        expect_bad_gateway(&post(site, protocol, "/crash?asks-first", &asks_first).await?)?;
        // curl may report that it could not finish sending, instead of the response.
        post(site, protocol, "/crash-unread", &["--data-binary", &upload, "--header", "expect:"]).await?;
    }

    let restart = async {
        let are_open =
            async || Ok((BTreeSet::from_iter(received(site)?).len() == KILLED + CUT_OFF).then_some(()));
        wait::until("the slow requests have reached the app", PATIENCE, are_open).await?;
        site.ctl.roll_by(&["app", "restart", APP]).await
    };
    let slow =
        async |protocol| expect_bad_gateway(&post(site, protocol, "/forever", &["--data", "x"]).await?);
    tokio::try_join!(restart, slow(PROTOCOLS[0]), slow(PROTOCOLS[1]), submit(&mut browser, "/forever"))?;

    expect_counted(site, received(site)?.len()).await?;

    race_uploads(site).await?;
    let received = received(site)?;
    let distinct = BTreeSet::from_iter(&received).len();
    ensure!(
        distinct == KILLED + CUT_OFF + RACES * PROTOCOLS.len(),
        "only {distinct} requests reached the app"
    );
    Ok(Figure::exactly("proxy_requests_repeated", (received.len() - distinct) as u64, 0))
}

/// The proxy may notice the app's end while it reads or while it writes. That takes many attempts, so these use the
/// cluster's network, which has no delay.
async fn race_uploads(site: &TestSite<'_>) -> anyhow::Result<()> {
    let upload = site.upload_of(&vec![0; 200_000])?;
    let direct = format!("::{}:", site.host.cluster_address());
    let url = format!("https://{DOMAIN}/crash-at-once");
    for protocol in PROTOCOLS {
        let ids = Vec::from_iter((0..RACES).map(|number| format!("x-request-id: race{protocol}-{number}")));
        let common = [protocol, "--connect-to", &direct, "--data-binary", &upload, &url];
        let requests = Vec::from_iter(ids.iter().map(|id| [&common[..], &["--header", id]].concat()));
        site.curl_all(&Vec::from_iter(requests.iter().map(Vec::as_slice))).await?;
    }
    Ok(())
}

/// Clients repeat a request only on a connection that they have used before.
async fn post(site: &TestSite<'_>, protocol: &str, path: &str, body: &[&str]) -> anyhow::Result<String> {
    let id = format!("x-request-id: curl{protocol}{path}");
    let page = format!("https://{DOMAIN}/hello");
    let url = format!("https://{DOMAIN}{path}");
    site.curl_all(&[&[protocol, &page], &[&[protocol, "--header", &id, &url], body].concat()]).await
}

async fn submit(browser: &mut RealClient, path: &str) -> anyhow::Result<()> {
    browser.expect(&SiteRequest::get("/hello"), "hello").await?;
    let form = SiteRequest::post(path, 10).with_header("x-request-id", &format!("chromium{path}"));
    expect_bad_gateway(&browser.send(&form).await?)
}

fn expect_bad_gateway(shown: &str) -> anyhow::Result<()> {
    ensure!(shown.contains("502 Bad Gateway"), "the client shows {shown:?}");
    Ok(())
}

fn received(site: &TestSite<'_>) -> anyhow::Result<Vec<String>> {
    Ok(app::read_log(&app::data(site.host)?, REQUESTS_LOG)?.lines().map(str::to_owned).collect())
}

async fn expect_counted(site: &TestSite<'_>, errors: usize) -> anyhow::Result<()> {
    let metric = format!("relupd_proxy_errors_total{{app=\"{APP}\"}} {errors}");
    wait::until("each failed request is counted and logged once", PATIENCE, async || {
        let logged = site.ctl.run(&["logs", APP, "--requests", "--grep", " 502 .* POST "]).await?.stdout;
        ensure!(logged.lines().count() == errors, "expected {errors} requests:\n{logged}");
        let metrics = site.host.run(&["python3", "-c", FETCH_METRICS]).await?;
        let found = Vec::from_iter(metrics.lines().filter(|line| line.starts_with("relupd_proxy_errors")));
        ensure!(
            found.iter().any(|line| line.trim_end_matches(".0") == metric),
            "expected {metric}: {found:?}"
        );
        Ok(Some(()))
    })
    .await
}
