//! Interprets the responses to the cluster's requests for its own domains. A CDN in front of the hosts may be the cause of
//! a wrong one, and the remedy is then a setting of that CDN.

use crate::proxy::{CHALLENGE_PATH, SCHEME_PREFIX};
use bytes::Bytes;
use http::header::LOCATION;
use http::{HeaderMap, StatusCode};
use relupd_core::{Message, message};
use reqwest::Url;
use std::net::IpAddr;

pub(super) const POINT_TO_HOSTS: &str =
    "point the domain only to the app's hosts, and open port 80 in their firewall";

/// A response, with the start of its body.
pub(super) struct DomainResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl DomainResponse {
    /// Cloudflare adds this header to the responses that it forwards, and to its own.
    fn is_from_cloudflare(&self) -> bool {
        self.headers.contains_key("cf-ray")
    }

    pub(super) fn redirects_to_https(&self, domain: &str) -> bool {
        let location = self.headers.get(LOCATION).and_then(|value| value.to_str().ok());
        let target = location.and_then(|text| Url::parse(text).ok());
        self.status.is_redirection()
            && target.is_some_and(|url| url.scheme() == "https" && url.host_str() == Some(domain))
    }

    /// Explains this response to a challenge over HTTP, which has not led to the answer.
    pub(super) fn failed_challenge(&self, domain: &str, address: IpAddr) -> Message {
        let status = self.status;
        match (self.is_from_cloudflare(), self.redirects_to_https(domain)) {
            (true, true) => message!(
                "Cloudflare at {address} redirects the challenge to HTTPS, where it gets no answer";
                hint: "turn off \"Always Use HTTPS\" under SSL/TLS > Edge Certificates at Cloudflare, and any rule that redirects {CHALLENGE_PATH}"
            ),
            (true, false) => message!(
                "Cloudflare at {address} responds with {status} instead of the challenge's answer";
                hint: "check that Cloudflare's DNS records name only the app's hosts, that it reaches their port 80, and that no rule blocks {CHALLENGE_PATH}"
            ),
            (false, true) => message!(
                "{address} redirects the challenge to HTTPS, where it gets no answer";
                hint: "if that is a CDN or load balancer, have it forward {CHALLENGE_PATH} over HTTP; otherwise, {POINT_TO_HOSTS}"
            ),
            (false, false) => message!(
                "{address} responds with {status} instead of the challenge's answer"; hint: "{POINT_TO_HOSTS}"
            ),
        }
    }

    /// Interprets the proxy's response to a request for its scheme over HTTPS. If the proxy takes that for HTTP, then it
    /// redirects visitors to the URL that they have just requested, as soon as it has a certificate.
    pub(super) fn cause_of_loop(&self, domain: &str) -> Option<Message> {
        if self.body != format!("{SCHEME_PREFIX}http") {
            return None;
        }
        if self.is_from_cloudflare() {
            return Some(message!(
                "Cloudflare forwards HTTPS requests for {domain} as HTTP";
                hint: "add Cloudflare's ranges to `trusted` in [proxy], and deploy; once the hosts have a certificate, change Cloudflare's SSL/TLS encryption mode from \"Flexible\" to \"Full (strict)\""
            ));
        }
        Some(message!(
            "a CDN or load balancer forwards HTTPS requests for {domain} as HTTP";
            hint: "have it set X-Forwarded-Proto and add its addresses to `trusted` in [proxy], or have it use the visitor's protocol to connect to the hosts"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    const DOMAIN: &str = "shop.example.com";
    const CLOUDFLARE: (&str, &str) = ("cf-ray", "230b030023ae2822-SJC");
    const TO_HTTPS: (&str, &str) = ("location", "https://shop.example.com:443/.well-known/acme-challenge/a");

    fn response(status: u16, headers: &[(&'static str, &'static str)], body: &'static str) -> DomainResponse {
        let mut all = HeaderMap::new();
        for (name, value) in headers {
            all.insert(*name, HeaderValue::from_static(value));
        }
        DomainResponse {
            status: StatusCode::from_u16(status).unwrap(),
            headers: all,
            body: Bytes::from(body),
        }
    }

    #[test]
    fn a_loop_is_reported_only_if_the_proxy_takes_https_for_http() {
        let flexible = response(200, &[CLOUDFLARE], "relupd-scheme=http").cause_of_loop(DOMAIN).unwrap();
        assert!(flexible.line().contains("Full (strict)"));
        let other = response(200, &[], "relupd-scheme=http").cause_of_loop(DOMAIN).unwrap();
        assert!(!other.line().contains("Cloudflare"));
        for body in ["relupd-scheme=https", "error code: 525", ""] {
            assert_eq!(response(200, &[CLOUDFLARE], body).cause_of_loop(DOMAIN), None, "{body}");
        }
    }

    #[test]
    fn the_hint_for_a_failed_challenge_depends_on_who_has_responded() {
        let elsewhere = ("location", "https://shop.example.com.example.org/");
        for (failed, expected) in [
            (response(301, &[CLOUDFLARE, TO_HTTPS], ""), "turn off \"Always Use HTTPS\""),
            (response(522, &[CLOUDFLARE], ""), "check that Cloudflare's DNS records"),
            (response(301, &[TO_HTTPS], ""), "if that is a CDN"),
            (response(301, &[elsewhere], ""), POINT_TO_HOSTS),
            (response(404, &[], ""), POINT_TO_HOSTS),
        ] {
            let problem = failed.failed_challenge(DOMAIN, IpAddr::from([203, 0, 113, 7]));
            assert!(problem.hints().all(|hint| hint.starts_with(expected)), "{}", problem.line());
        }
    }
}
