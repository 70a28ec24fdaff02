//! Checks a chain against this host's trusted roots, which stand in for those of browsers.

use super::blocks;
use jiff::{SignedDuration, Timestamp};
use relupd_core::state::app::https::Chain;
use relupd_net::transport::provider;
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::watch;

/// The roots are in hundreds of files, which is too many to read for each `status`.
const RELOAD_AFTER: SignedDuration = SignedDuration::from_mins(1);

pub(crate) fn host_roots(now: Timestamp) -> Arc<RootCertStore> {
    type Loaded = Option<(Timestamp, Arc<RootCertStore>)>;
    static CACHE: LazyLock<watch::Sender<Loaded>> = LazyLock::new(watch::Sender::default);
    if let Some((loaded_at, roots)) = &*CACHE.borrow()
        && now.duration_since(*loaded_at).abs() < RELOAD_AFTER
    {
        return Arc::clone(roots);
    }
    let roots = Arc::new(read_host_roots());
    CACHE.send_replace(Some((now, Arc::clone(&roots))));
    roots
}

/// Bypasses the cache, so that a CA counts as soon as it is installed.
pub(crate) fn read_host_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

pub(crate) fn is_trusted(chain: &Chain, roots: &RootCertStore, now: Timestamp) -> bool {
    let certificates = blocks::certificates(chain.pem.as_bytes()).unwrap_or_default();
    // A new certificate may come from a CA whose clock is ahead.
    reaches_root(&certificates, roots, now.max(chain.not_before))
}

pub(super) fn reaches_root(chain: &[CertificateDer<'_>], roots: &RootCertStore, now: Timestamp) -> bool {
    let Some((leaf, intermediates)) = chain.split_first() else { return false };
    let Ok(leaf) = ParsedCertificate::try_from(leaf) else { return false };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().unsigned_abs()));
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms).is_ok()
}
