//! Decides which requests may use the operator's identity. Other users, other local servers and other websites can all
//! reach a loopback port.

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, Method};
use data_encoding::BASE64URL_NOPAD;
use relupd_release::Digest;
use std::net::SocketAddr;
use tokio::sync::Mutex;

/// Sent with every response.
pub(super) const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(super) struct Guard {
    address: SocketAddr,
    /// Of the newest link, until it is used. Secrets are compared by digest, so that timing reveals nothing.
    link: Mutex<Option<Digest>>,
    /// The page sends it as a header. A cookie would also go to every other port on this address.
    session: String,
}

fn new_secret() -> String {
    BASE64URL_NOPAD.encode(&rand::random::<[u8; 32]>())
}

impl Guard {
    pub(super) fn new(address: SocketAddr) -> Self {
        Self { address, link: Mutex::default(), session: new_secret() }
    }

    /// The secret is in the fragment, which browsers never send in a request or a referrer.
    pub(super) async fn new_link(&self) -> String {
        let secret = new_secret();
        *self.link.lock().await = Some(Digest::of(secret.as_bytes()));
        format!("http://{}/#link={secret}", self.address)
    }

    /// Exchanges a link's secret for the session's.
    pub(super) async fn redeem(&self, secret: &str) -> Option<&str> {
        self.link.lock().await.take_if(|link| *link == Digest::of(secret.as_bytes())).map(|_| &*self.session)
    }

    /// The host rules out DNS rebinding, and the origin requests from other pages.
    pub(super) fn is_from_own_page(&self, method: &Method, headers: &HeaderMap) -> bool {
        let is_own_origin = match headers.get(ORIGIN) {
            Some(origin) => *origin == format!("http://{}", self.address),
            None => method == Method::GET,
        };
        is_own_origin && headers.get(HOST).is_some_and(|host| *host == self.address.to_string())
    }

    pub(super) fn has_session(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        given.is_some_and(|given| Digest::of(given) == Digest::of(self.session.as_bytes()))
    }
}
