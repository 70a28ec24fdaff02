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
        let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        // Browsers leave out the default port.
        let (name, port) = host.split_once(':').unwrap_or((host, "80"));
        let is_own_host = (name == "localhost" || name == self.address.ip().to_string())
            && port == self.address.port().to_string();
        let is_own_origin = match headers.get(ORIGIN) {
            Some(origin) => *origin == format!("http://{host}"),
            None => method == Method::GET,
        };
        is_own_host && is_own_origin
    }

    pub(super) fn has_session(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        given.is_some_and(|given| Digest::of(given) == Digest::of(self.session.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_works_as_localhost_and_under_no_other_name() {
        let guard = Guard::new("127.0.0.1:4100".parse().unwrap());
        for (host, origin, expected) in [
            ("127.0.0.1:4100", "http://127.0.0.1:4100", true),
            ("localhost:4100", "http://localhost:4100", true),
            ("localhost:4100", "http://localhost:4000", false),
            ("127.0.0.1:4100", "http://localhost:4100", false),
            ("localhost:4000", "http://localhost:4000", false),
            ("localhost.example:4100", "http://localhost.example:4100", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, host.parse().unwrap());
            headers.insert(ORIGIN, origin.parse().unwrap());
            assert_eq!(guard.is_from_own_page(&Method::POST, &headers), expected, "{host} from {origin}");
        }
    }
}
