//! What the proxy reports about a request. The parser is private, so its source is compiled again here.

#[expect(dead_code, reason = "only the text that reaches people is checked")]
#[path = "../../../../node/src/proxy/request_log/entry.rs"]
mod entry;
#[path = "../../../../node/src/proxy/request_log/mask.rs"]
mod mask;

/// What `entry` imports from its own crate.
mod frontend {
    pub(super) const LONG_POLL: &str = "/longpoll";
    pub(super) const SERVICES: &str = "services";
}

use entry::RequestEntry;
use jiff::Timestamp;
use relupd_proto::api::v1::FailedRequest;

pub(crate) fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let Some(entry) = RequestEntry::parse(&text) else { return };
    let line = entry.line(Timestamp::UNIX_EPOCH);
    let FailedRequest { method, path, .. } = entry.failure(Timestamp::UNIX_EPOCH);
    for shown in [line.trim_end_matches('\n'), &method, &path] {
        assert!(shown.chars().all(|c| c == ' ' || c.is_ascii_graphic()), "{shown:?}");
    }
}
