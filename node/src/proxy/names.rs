//! The names of backends and files that several parts of the configuration, and the commands to a worker, refer to.

/// The backend for the requests that go to a peer.
pub(super) const FORWARDED: &str = "forwarded";

/// Ends the name of a backend for streams: websockets, event streams and long polls.
pub(super) const ENDLESS: &str = ".endless";

/// Each line has a listed name and its app, followed by `/https` if the name has a certificate.
pub(super) const LISTED_MAP: &str = "listed.map";

/// Lists the certificates of listed names.
pub(super) const LISTED_CERTIFICATES: &str = "listed.certificates";

/// Ends the name of the file of each of those certificates.
pub(super) const LISTED_SUFFIX: &str = ".listed";

/// The backend for streams that belongs to this one.
pub(super) fn endless(backend: &str) -> String {
    format!("{backend}{ENDLESS}")
}
