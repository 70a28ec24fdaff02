//! Tells every caller the daemon's version, and refuses a relupctl that is too old.

use super::error::refused;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use http::HeaderValue;
use http::header::USER_AGENT;
use relupd_core::message;
use relupd_proto::version::{AGENT_PREFIX, DAEMON_KEY, OLDEST_SUPPORTED, is_too_old};
use tonic::service::Routes;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Makes all routes send the daemon's version, and refuse a relupctl that is too old.
pub(super) fn with_versions(routes: Routes) -> Routes {
    Routes::from(routes.into_axum_router().layer(from_fn(exchange_versions)))
}

async fn exchange_versions(request: Request, next: Next) -> Response {
    let outdated = relupctl_version(&request).filter(|version| is_too_old(version)).map(str::to_owned);
    let mut response: Response = match outdated {
        Some(version) => refused(message!(
            "relupd {VERSION} needs relupctl {OLDEST_SUPPORTED} or newer, but this one is {version}";
            hint: "install relupctl {VERSION}"
        ))
        .into_http(),
        None => next.run(request).await,
    };
    response.headers_mut().insert(DAEMON_KEY, HeaderValue::from_static(VERSION));
    response
}

/// The version in the caller's user agent. `None` for any other program.
fn relupctl_version(request: &Request) -> Option<&str> {
    let agent = request.headers().get(USER_AGENT)?.to_str().ok()?;
    agent.strip_prefix(AGENT_PREFIX)?.split(' ').next()
}
