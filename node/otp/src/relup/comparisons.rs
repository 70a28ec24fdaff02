//! What the driver needs to know about a pair of releases, and cannot read from the release root.

use async_trait::async_trait;
use relupd_analysis::{Changes, Upgrade};
use relupd_core::AnyError;
use relupd_core::ids::ReleaseVersion;
use relupd_release::relup::Scripts;

use std::fmt::Debug;

pub type ComparisonError = AnyError;

#[async_trait]
pub trait Comparisons: Debug + Send + Sync {
    /// The upgrade between these versions, if a relup was derived for them. Once this has succeeded, it also works
    /// without the cluster, as a rollback requires.
    async fn derived(&self, versions: [&ReleaseVersion; 2]) -> Result<Option<Upgrade>, ComparisonError>;

    /// Whether these versions are known to differ only in modules that a test boot does not load.
    async fn start_alike(&self, versions: [&ReleaseVersion; 2]) -> bool;

    /// What these scripts of the releases' own relup leave out.
    async fn shipped(
        &self,
        versions: [&ReleaseVersion; 2],
        scripts: &Scripts,
    ) -> Result<Changes, ComparisonError>;
}
