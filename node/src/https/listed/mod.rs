//! The leader's work on the certificates of listed names: it checks where each name points, and orders a certificate for
//! those that reach the cluster. `relupd_core::listed` decides what is due.

pub(crate) mod changes;
mod checks;
mod orders;

use super::issuer::Issuer;

/// Runs until it is dropped.
pub(super) async fn certify(issuer: &Issuer) {
    tokio::join!(checks::run(issuer), orders::run(issuer));
}
