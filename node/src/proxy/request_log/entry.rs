//! Turns what the proxy reports about a request into a line for people. Clients choose most of the text.

use super::mask;
use jiff::Timestamp;
use std::net::IpAddr;

/// HAProxy writes this for a value that it does not have, and so does the log.
const UNKNOWN: &str = "-";

/// HAProxy writes this for the method and the path of a request that it could not parse.
const UNPARSED: &str = "<BADREQ>";

pub(super) struct RequestEntry<'t> {
    pub(super) app: Option<&'t str>,
    status: Option<u16>,
    milliseconds: Option<u64>,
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
        let fields = Vec::from_iter(text.trim_end_matches('\n').splitn(10, ' '));
        let [app, status, duration, termination, peer, client, method, host, ref rest @ ..] = fields[..]
        else {
            return None;
        };
        Some(Self {
            app: known(app),
            status: status.parse().ok().filter(|status| *status > 0),
            milliseconds: duration.parse().ok(),
            termination,
            client: client.parse().or_else(|_| peer.parse()).ok()?,
            method: known(method),
            host: known(host),
            path: rest.first().copied().and_then(known),
            error: rest.get(1).copied().filter(|_| termination == UNKNOWN),
        })
    }

    pub(super) fn line(&self, now: Timestamp) -> String {
        // HAProxy records 400 or 503 for a client that has left, although nobody got that response.
        let is_abandoned = ["CC", "CH", "CQ"].contains(&self.termination);
        let fields = [
            self.status.filter(|_| !is_abandoned).map(|status| status.to_string()),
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
        let printable = text.replace(|c: char| c != ' ' && !c.is_ascii_graphic(), "?");
        format!("{now:.3} {printable}\n")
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

#[cfg(test)]
mod tests {
    use super::*;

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
            let line = RequestEntry::parse(reported).unwrap().line(Timestamp::UNIX_EPOCH);
            assert_eq!(line, format!("1970-01-01T00:00:00.000Z {expected}\n"));
        }
        assert!(RequestEntry::parse("Proxy web stopped (cumulated conns: FE: 1, BE: 0).").is_none());
    }
}
