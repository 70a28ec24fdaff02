//! The dashboard's HTTP routes.

use super::actions;
use super::feed::Browser;
use super::guard::{Guard, HEADERS};
use super::pages::Page;
use super::title::Title;
use crate::connection::Session;
use crate::error::describe;
use crate::error::exit::ServerError;
use crate::output::with_hints;
use crate::prompt::risk::Consent;
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response, Sse};
use axum::routing::{get, post};
use futures::StreamExt as _;
use relupd_core::Message;
use relupd_proto::api::v1;
use serde_json::json;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

/// The header with the names of the risks that the operator has agreed to.
const ACCEPTED_RISKS: &str = "accepted-risks";

/// They hold no data, so they need no session.
const ASSETS: [(&str, &str, &str); 4] = [
    ("/", "text/html; charset=utf-8", include_str!("../../web/index.html")),
    ("/dashboard.js", "text/javascript; charset=utf-8", include_str!("../../web/dashboard.js")),
    ("/dashboard.css", "text/css; charset=utf-8", include_str!("../../web/dashboard.css")),
    ("/icon.svg", "image/svg+xml", include_str!("../../web/icon.svg")),
];

#[derive(Clone)]
pub(super) struct Server {
    pub(super) guard: Arc<Guard>,
    pub(super) sessions: watch::Receiver<Session>,
    /// Starts streaming a page.
    pub(super) open: mpsc::Sender<(Page, Browser)>,
    /// Asks for a new session.
    pub(super) lost: Arc<Notify>,
}

impl Server {
    pub(super) fn router(self) -> Router {
        let private = Router::new()
            .route("/live/{*page}", get(live))
            .route("/title", get(title))
            .route("/actions/{action}/{target}", post(act))
            .route_layer(from_fn_with_state(self.clone(), require_session));
        let all = ASSETS.into_iter().fold(private, |router, (path, kind, content)| {
            router.route(path, get(move || async move { ([(CONTENT_TYPE, kind)], content) }))
        });
        all.route("/session", post(redeem)).layer(from_fn_with_state(self.clone(), protect)).with_state(self)
    }
}

async fn protect(State(server): State<Server>, request: Request, next: Next) -> Response {
    let mut response = match server.guard.is_from_own_page(request.method(), request.headers()) {
        true => next.run(request).await,
        false => (StatusCode::FORBIDDEN, "Use the link that `relupctl web` printed.").into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn require_session(State(server): State<Server>, request: Request, next: Next) -> Response {
    match server.guard.has_session(request.headers()) {
        true => next.run(request).await,
        false => StatusCode::UNAUTHORIZED.into_response(),
    }
}

async fn redeem(State(server): State<Server>, secret: String) -> Result<String, StatusCode> {
    server.guard.redeem(&secret).await.map(str::to_owned).ok_or(StatusCode::UNAUTHORIZED)
}

async fn live(State(server): State<Server>, Path(page): Path<String>) -> Response {
    let (browser, events) = mpsc::channel(8);
    let _or_stopping = server.open.send((Page::at(&page), browser)).await;
    Sse::new(ReceiverStream::new(events).map(Ok::<_, !>)).into_response()
}

async fn title(State(server): State<Server>) -> Result<String, StatusCode> {
    let session = server.sessions.borrow().clone();
    let Ok(title) = Title::query(&session).await else {
        // If all tabs are hidden, nothing else notices that the node is gone.
        server.lost.notify_one();
        return Err(StatusCode::BAD_GATEWAY);
    };
    Ok(json!(title).to_string())
}

/// Responds with the page to show next, if any. Until the request accepts its risks, it responds with those as JSON.
async fn act(
    State(server): State<Server>,
    Path((action, target)): Path<(String, String)>,
    headers: HeaderMap,
    seen: String,
) -> Result<String, (StatusCode, String)> {
    let session = server.sessions.borrow().clone();
    let mut consent = Consent::default();
    consent.accept(
        headers
            .get(ACCEPTED_RISKS)
            .and_then(|names| names.to_str().ok())
            .unwrap_or_default()
            .split_whitespace(),
    );
    let done = Box::pin(actions::perform(&session, &action, target, &seen, consent)).await;
    done.map_err(|error| match error.downcast_ref::<ServerError>().filter(|refusal| !refusal.risks.is_empty()) {
        Some(ServerError { risks, .. }) => {
            // Their hints are for the command line.
            let shown = |risk: &v1::Risk| json!({ "name": risk.name, "text": Message::from_line(&risk.text).text });
            (StatusCode::PRECONDITION_REQUIRED, serde_json::Value::from_iter(risks.iter().map(shown)).to_string())
        }
        None => (StatusCode::CONFLICT, with_hints(&describe(&error).line())),
    })
}
