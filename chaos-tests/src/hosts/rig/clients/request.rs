//! Describes a request in terms that both curl and a browser can follow.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Longer than the proxy holds a request.
pub(super) const RESPONSE_PATIENCE: Duration = Duration::from_secs(120);

/// The name of a form's only field.
pub(super) const FIELD: &str = "text";

#[derive(Clone, Copy, Debug)]
pub struct SiteAddress {
    pub domain: &'static str,
    /// Clients connect here, without looking up the domain.
    pub address: SocketAddr,
    /// Both clients choose HTTP/2 over TLS. They accept any certificate.
    pub is_https: bool,
}

impl SiteAddress {
    pub(super) fn url(&self, path: &str) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}://{}{path}", self.domain)
    }
}

#[derive(Clone, Debug)]
pub struct SiteRequest {
    pub(super) path: String,
    pub(super) headers: BTreeMap<&'static str, String>,
    /// The value of the form's field, for a POST.
    pub(super) text: Option<String>,
}

impl SiteRequest {
    #[must_use]
    pub fn get(path: &str) -> Self {
        Self { path: path.to_owned(), headers: BTreeMap::new(), text: None }
    }

    /// Submits a form with a text of this length. The text has only letters, so no client escapes it.
    #[must_use]
    pub fn post(path: &str, length: usize) -> Self {
        Self { text: Some("a".repeat(length)), ..Self::get(path) }
    }

    #[must_use]
    pub fn with_header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.insert(name, value.to_owned());
        self
    }

    /// The body that the server receives, which is empty for a GET.
    #[must_use]
    pub fn body(&self) -> String {
        self.text.as_ref().map(|text| format!("{FIELD}={text}")).unwrap_or_default()
    }
}
