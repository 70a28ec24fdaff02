//! Reads what the proxy reports about a request. Clients choose most of the text.

use super::mask;
use crate::proxy::frontend::{LONG_POLL, SERVICES};
use jiff::Timestamp;
use relupd_core::ids::AppName;
use relupd_proto::api::v1;
use std::net::IpAddr;

/// HAProxy writes this for a value that it does not have, and so does the log.
const UNKNOWN: &str = "-";

/// HAProxy writes this for the method and the path of a request that it could not parse.
const UNPARSED: &str = "<BADREQ>";

/// A client that leaves sooner has probably just opened another page.
const PATIENCE_MS: u64 = 4_000;

/// The length to which the method and the path of a failed request are cut.
const MAX_KEPT: usize = 200;

pub(super) struct RequestEntry<'t> {
    /// The worker's pid, and its count of reports.
    pub(super) number: Option<(u32, u32)>,
    backend: &'t str,
    pub(super) app: Option<&'t str>,
    status: Option<u16>,
    milliseconds: Option<u64>,
    /// The part of that time which the body of the response took.
    body_milliseconds: u64,
    /// HAProxy's termination state: who ended the request, and in which phase.
    termination: &'t str,
    client: IpAddr,
    method: Option<&'t str>,
    host: Option<&'t str>,
    path: Option<&'t str>,
    /// Why a connection failed before its first request.
    error: Option<&'t str>,
}

impl<'t> RequestEntry<'t> {
    /// Reads the fields of the frontend's log format. `None` for HAProxy's other messages.
    pub(super) fn parse(text: &'t str) -> Option<Self> {
        let known = |field: &'t str| Some(field).filter(|field| ![UNKNOWN, UNPARSED, ""].contains(field));
        let fields = Vec::from_iter(text.trim_end_matches('\n').splitn(12, ' '));
        let [number, backend, app, status, times, termination, peer, client, method, host, ref rest @ ..] =
            fields[..]
        else {
            return None;
        };
        let (duration, body) = times.split_once('/').unwrap_or((times, UNKNOWN));
        Some(Self {
            number: number
                .split_once('/')
                .and_then(|(worker, count)| worker.parse().ok().zip(count.parse().ok())),
            backend,
            app: known(app),
            status: status.parse().ok().filter(|status| *status > 0),
            milliseconds: duration.parse().ok(),
            body_milliseconds: body.parse().unwrap_or_default(),
            termination,
            client: client.parse().or_else(|_| peer.parse()).ok()?,
            method: known(method),
            host: known(host),
            path: rest.first().copied().and_then(known),
            error: if termination == UNKNOWN { rest.get(1).copied() } else { None },
        })
    }

    /// `None` if the request says nothing about an app: it was for another service, was rejected before its app was
    /// known, or was a long poll that either side has closed.
    pub(super) fn visited_app(&self) -> Option<AppName> {
        let is_closed_poll = self.is_long_poll() && (self.is_abandoned() || self.termination == "SH");
        if is_closed_poll || self.backend.split('.').skip(1).any(|part| part == SERVICES) {
            return None;
        }
        self.app?.parse().ok()
    }

    /// The app responds to one only when it has something to say, so it is open for long, like any stream.
    fn is_long_poll(&self) -> bool {
        self.method == Some("GET") && self.path.is_some_and(|path| path.ends_with(LONG_POLL))
    }

    /// HAProxy records 400 or 503 for a client that has left, although nobody got that response.
    pub(super) fn is_abandoned(&self) -> bool {
        ["CC", "CH", "CQ"].contains(&self.termination)
    }

    /// A client can cause 501 and 505 at will.
    pub(super) fn has_failed(&self) -> bool {
        if self.is_abandoned() {
            return self.milliseconds.is_some_and(|waited| waited >= PATIENCE_MS);
        }
        self.status.is_some_and(|status| status >= 500 && ![501, 505].contains(&status))
    }

    /// The time until the response began, so that downloads and websockets do not look slow.
    pub(super) fn latency_ms(&self) -> Option<u64> {
        if self.is_long_poll() {
            return None;
        }
        Some(self.milliseconds?.saturating_sub(self.body_milliseconds))
    }

    /// It lacks the client's address, because it is kept even without `proxy.request_log`.
    pub(super) fn failure(&self, now: Timestamp) -> v1::FailedRequest {
        let kept = |text: &str| printable(&text[..text.floor_char_boundary(MAX_KEPT)]);
        v1::FailedRequest {
            at: Some(relupd_proto::time(now)),
            node_name: String::new(),
            status: self.sent_status().unwrap_or_default().into(),
            method: kept(self.method.unwrap_or(UNKNOWN)),
            path: kept(&mask::path(self.path.unwrap_or(UNKNOWN))),
            reason: self.remark().unwrap_or_default().to_owned(),
        }
    }

    /// `None` if the client left before it got a response.
    fn sent_status(&self) -> Option<u16> {
        if self.is_abandoned() { None } else { self.status }
    }

    pub(super) fn line(&self, now: Timestamp) -> String {
        let fields = [
            self.sent_status().map(|status| status.to_string()),
            self.milliseconds.map(|milliseconds| format!("{milliseconds}ms")),
            Some(self.client.to_canonical().to_string()),
            self.method.map(str::to_owned),
            self.host.map(str::to_owned),
            self.path.map(mask::path),
        ];
        let mut text = fields.map(|field| field.unwrap_or_else(|| UNKNOWN.to_owned())).join(" ");
        if let Some(remark) = self.remark() {
            text = format!("{text} ({remark})");
        }
        format!("{now:.3} {}\n", printable(&text))
    }

    fn remark(&self) -> Option<&str> {
        if self.method.is_none() && self.error.is_none_or(|error| [UNKNOWN, "Success"].contains(&error)) {
            return Some("the request is invalid or incomplete, or its headers are too large");
        }
        match self.termination.as_bytes() {
            b"PH" => Some("the response is invalid, or its headers are too large"),
            b"SC" | b"sC" => Some("cannot connect to the app"),
            [b'S', _] => Some("the app closed the connection"),
            [b's', _] => Some("the app timed out"),
            [b'C', _] => Some("the client closed the connection"),
            [b'c', _] => Some("the client timed out"),
            [b'L' | b'P', _] => Some("answered by the proxy"),
            _ => self.error,
        }
    }
}

fn printable(text: &str) -> String {
    text.replace(|c: char| c != ' ' && !c.is_ascii_graphic(), "?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_failed_if_its_visitor_got_an_error_or_gave_up() {
        for (reported, has_failed, latency) in [
            ("200 9000/8990 --", false, 10),
            ("101 60000/59998 SD", false, 2),
            ("404 3/0 --", false, 3),
            ("501 3/0 --", false, 3),
            ("500 3/0 --", true, 3),
            ("503 0/0 LR", true, 0),
            ("502 7 SH", true, 7),
            ("503 200/-1 CC", false, 200),
            ("400 5000/-1 CH", true, 5_000),
        ] {
            let text = format!("7/1 shop.a shop {reported} ::1 ::1 GET a.org /");
            let entry = RequestEntry::parse(&text).unwrap();
            assert_eq!((entry.has_failed(), entry.latency_ms()), (has_failed, Some(latency)), "{reported}");
        }
        let service = RequestEntry::parse("7/1 shop.services shop 503 0/0 SC ::1 ::1 GET b.org /").unwrap();
        assert_eq!(service.visited_app(), None);
    }

    #[test]
    fn a_long_poll_has_no_latency_and_fails_only_with_an_error() {
        for (reported, method, expected) in [
            ("200 10000/0 --", "GET", Some((false, None))),
            ("500 3/0 --", "GET", Some((true, None))),
            ("400 6000/-1 CH", "GET", None),
            ("502 6000 SH", "GET", None),
            ("400 6000/-1 CH", "POST", Some((true, Some(6_000)))),
        ] {
            let text = format!("7/1 shop.a.endless shop {reported} ::1 ::1 {method} a.org /live/longpoll");
            let entry = RequestEntry::parse(&text).unwrap();
            assert_eq!(
                entry.visited_app().map(|_| (entry.has_failed(), entry.latency_ms())),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn a_line_says_what_the_client_got_and_why() {
        for (reported, expected) in [
            ("shop 200 12 -- 10.0.0.9 203.0.113.7 GET a.org /cart\n", "200 12ms 203.0.113.7 GET a.org /cart"),
            (
                "shop 502 3 SH ::1 ::1 POST a.org /",
                "502 3ms ::1 POST a.org / (the app closed the connection)",
            ),
            ("shop 400 9 CH ::1 ::1 GET a.org /", "- 9ms ::1 GET a.org / (the client closed the connection)"),
            ("shop 200 1 -- ::1 ::1 GET a.org /\x1b[2J\nx y", "200 1ms ::1 GET a.org /?[2J?x"),
            ("- - - - ::1 - - - - SSL handshake failure", "- - ::1 - - - (SSL handshake failure)"),
        ] {
            let line =
                RequestEntry::parse(&format!("7/1 shop.a {reported}")).unwrap().line(Timestamp::UNIX_EPOCH);
            assert_eq!(line, format!("1970-01-01T00:00:00.000Z {expected}\n"));
        }
        assert!(RequestEntry::parse("Proxy web stopped (cumulated conns: FE: 1, BE: 0).").is_none());
    }
}
