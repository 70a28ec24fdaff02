//! Reads a package of relupd, and signs the statement that hosts check before they install it.

use super::planner::NewRelupd;
use crate::error::Context as _;
use crate::output::human;
use crate::transfer::signer::Signer;
use relupd_core::ensure;
use relupd_release::Digest;
use relupd_release::package::{self, PackageInfo, Statement};
use std::path::Path;
use std::time::Duration;

/// How long a signature is valid: long enough to resume the upgrade the next day.
const VALIDITY: Duration = Duration::from_secs(24 * 3600);

/// A package is uploaded like a release file, so the same limit applies.
const MAX_PACKAGE_MIB: u64 = relupd_release::manifest::MAX_PUSHED_FILE >> 20;

pub(crate) struct SignedPackage {
    pub(crate) content: Vec<u8>,
    pub(crate) digest: Digest,
    /// The signed text: version, digest and validity period.
    pub(crate) statement: String,
    pub(crate) signature: Vec<u8>,
    pub(crate) new: NewRelupd,
}

impl SignedPackage {
    pub(crate) fn read(path: &Path, signer: &Signer) -> anyhow::Result<Self> {
        let content = crate::files::read(path, MAX_PACKAGE_MIB)?;
        let read = package::read(content.as_slice());
        let facts = read.with_context(|| format!("invalid package {}", path.display()))?;
        let PackageInfo { name, version, architecture, format } = facts;
        ensure!(name == package::NAME, "{} contains package {name:?}, not relupd", path.display());
        let digest = Digest::of(&content);
        let signed_at = human::now().as_second();
        let statement = Statement {
            version: version.clone(),
            architecture: architecture.clone(),
            digest,
            size: content.len() as u64,
            signed_at,
            expires_at: signed_at + VALIDITY.as_secs().cast_signed(),
        };
        let statement = statement.to_text();
        let signature = signer.sign(&statement)?;
        let new = NewRelupd { version, architecture, format, key: signer.fingerprint() };
        Ok(Self { content, digest, statement, signature, new })
    }
}
