//! Requests that test the proxy's limits: a large upload, large headers, and attempts to open a tunnel.

use super::fixture::{APPS, TestSite, spec};
use crate::hosts::scenes::proxy::app;
use crate::limit::WaitLimit;
use crate::report::Figure;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::time::Duration;

const UPLOAD_BYTES: usize = 20_000_000;

/// Round trips determine this: the windows of TCP and HTTP/2 have to grow.
const UPLOAD_TIME: WaitLimit = WaitLimit::new(Duration::from_secs(3), 2);

pub(super) async fn measure_upload(site: &TestSite<'_>) -> anyhow::Result<Figure> {
    let body = vec![0; UPLOAD_BYTES];
    let checksum = format!("x-checksum: {}", app::checksum(&body));
    let upload = site.upload_of(&body)?;
    let began = monotonic();
    let url = "https://shop.example.com/upload";
    let printed = ["--write-out", " %{http_code} HTTP/%{http_version}"];
    let request = ["--http2", "--header", &checksum, "--data-binary", &upload, url];
    site.expect(&[&printed[..], &request].concat(), " 200 HTTP/2").await?;
    UPLOAD_TIME.judge("h2_upload_s", monotonic().since(began)).await
}

/// Cowboy accepts `Upgrade: h2c`, which `curl --http2` offers without TLS.
pub(super) async fn expect_no_tunnel(site: &TestSite<'_>) -> anyhow::Result<()> {
    site.hosts.apply(&spec(APPS[0], &["plain.test".to_owned()], "")).await?;
    site.wait_for(&["http://plain.test/hello"], " 200").await?;
    let forged =
        ["--http2", "--header", "x-forwarded-for: 198.51.100.9", "http://plain.test/header/x-forwarded-for"];
    let seen = site.curl_all(&[&forged, &forged]).await?;
    ensure!(seen.matches(" 200").count() == 2 && !seen.contains("198.51.100.9"), "the app saw {seen}");

    let key = "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==";
    for (offered, passed) in [("H2C", "none"), ("TLS/1.0", "none"), ("h2c, websocket", "websocket")] {
        let upgrade = format!("upgrade: {offered}");
        let url = "https://shop.example.com/header/upgrade";
        let request =
            ["--http1.1", "--header", "connection: upgrade", "--header", &upgrade, "--header", key, url];
        let seen = site.curl_all(&[&request]).await?;
        // HAProxy 3.0 itself drops the whole header if it mentions h2c.
        ensure!(seen == format!("{passed} 200") || seen == "none 200", "for {offered}, the app saw {seen}");
    }
    let connect =
        ["--request", "CONNECT", "--request-target", "plain.test:80", "--header", "host: plain.test:80"];
    site.expect(&[&connect[..], &["http://plain.test"]].concat(), " 405").await
}

/// The app returns the cookie as a header, too.
pub(super) async fn expect_large_headers(site: &TestSite<'_>) -> anyhow::Result<()> {
    let cookie = "Z".repeat(32 * 1024);
    let header = format!("cookie: {cookie}");
    for protocol in ["--http1.1", "--http2"] {
        let request = [protocol, "--header", &header, "https://shop.example.com/header/cookie"];
        site.expect(&request, &format!("{cookie} 200")).await?;
    }
    Ok(())
}
