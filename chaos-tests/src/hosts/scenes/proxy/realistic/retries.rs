//! Checks that curl and Chromium retry, against a server on loopback that fails the first POST.

use crate::hosts::rig::clients::{ClientProgram, RealClient, SiteAddress, SiteRequest};
use crate::hosts::scenes::proxy::client::DOMAIN;
use crate::report::Figure;
use anyhow::Context as _;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

pub(super) async fn check(program: ClientProgram) -> anyhow::Result<Figure> {
    let attempts = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&attempts);
    let fail_once = async move |_form: String| {
        if counter.fetch_add(1, Ordering::Relaxed) == 0 {
            // This is the one status that both clients retry.
            return (StatusCode::REQUEST_TIMEOUT, "failed");
        }
        (StatusCode::OK, "accepted")
    };
    let router = Router::new().route("/", get("ready").post(fail_once));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let site = SiteAddress { domain: DOMAIN, address: listener.local_addr()?, is_https: false };
    let _server = AbortOnDropHandle::new(tokio::spawn(axum::serve(listener, router).into_future()));

    let mut client = RealClient::start(program, site).await?;
    // Chromium retries only if the connection was already open.
    client.expect(&SiteRequest::get("/"), "ready").await?;
    let posted = client.expect(&SiteRequest::post("/", 10), "accepted").await;
    posted.with_context(|| format!("{} did not retry", program.name()))?;
    let name = format!("{}_attempts_with_one_failure", program.name());
    Ok(Figure::exactly(&name, attempts.load(Ordering::Relaxed), 2))
}
