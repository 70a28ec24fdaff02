//! Requests the list of domains from this host's instance of an app, without the proxy, which hides that path.

use crate::health::probe::innermost;
use crate::http_client;
use http::StatusCode;
use http::header::{ACCEPT, HOST};
use relupd_core::listed::MAX_NAMES;
use relupd_core::spec::Proxy;
use relupd_core::{Message, ensure, message};
use reqwest::redirect::Policy;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Holds the cluster's limit in names of the greatest length, and fits into an answer to the leader.
const MAX_BYTES: usize = 2 << 20;

const EXPECTED: &str = r#"have the app respond with 200 and a JSON list, such as ["shop.example.org"]"#;

pub(super) async fn fetch(address: SocketAddr, proxy: &Proxy) -> Result<Vec<String>, Message> {
    let path = proxy.domains_from.as_deref().ok_or("the spec has no `proxy.domains_from`")?;
    let host = proxy.first_domain().unwrap_or_default().replace('*', "www");
    let body = get(&format!("http://{address}{path}"), &host).await;
    body.and_then(|body| entries(&body)).map_err(|error| error.context(format!("GET {path}")))
}

/// The request looks like a visitor's over HTTPS, so that an app that insists on that does not redirect it.
async fn get(url: &str, host: &str) -> Result<Vec<u8>, Message> {
    let failed = |error: reqwest::Error| match error.is_timeout() {
        true => message!("no response within {} s", TIMEOUT.as_secs()),
        false => innermost(&error).into(),
    };
    let client = http_client::unverified().no_proxy().redirect(Policy::none()).timeout(TIMEOUT);
    let request = client.user_agent("relupd").build().map_err(failed)?.get(url);
    let request =
        request.header(HOST, host).header(ACCEPT, "application/json").header("x-forwarded-proto", "https");
    let mut response = request.send().await.map_err(failed)?;
    ensure!(response.status() == StatusCode::OK, "the status is {}", response.status(); hint: "{EXPECTED}");
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend(chunk);
        ensure!(
            body.len() <= MAX_BYTES,
            "the response is larger than {} MiB", MAX_BYTES >> 20;
            hint: "list only the names, and at most {MAX_NAMES}"
        );
    }
    Ok(body)
}

/// A `null`, as from an empty column, is no name. The error does not quote the response, which may be any page.
fn entries(body: &[u8]) -> Result<Vec<String>, Message> {
    let not_a_list = |why: &str| message!("the response is {why}"; hint: "{EXPECTED}");
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let value = serde_json::from_slice(body).map_err(|_| not_a_list("not JSON"))?;
    let Value::Array(values) = value else { return Err(not_a_list("not a list")) };
    let names = values.into_iter().filter(|value| !value.is_null()).map(|value| match value {
        Value::String(name) => Ok(name),
        _ => Err(not_a_list("a list with an entry that is not a string")),
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_list_of_strings_is_a_reply() {
        assert_eq!(entries("\u{feff}[\"a.org\", null]\r\n".as_bytes()).unwrap(), ["a.org"]);
        for (body, expected) in [
            ("", "not JSON"),
            ("<html>secret</html>", "not JSON"),
            (r#"["a.org", "b.o"#, "not JSON"),
            (r#"{"domains": []}"#, "not a list"),
            (r#"[{"name": "a.org"}]"#, "not a string"),
        ] {
            assert!(entries(body.as_bytes()).unwrap_err().text.ends_with(expected), "{body}");
        }
    }
}
