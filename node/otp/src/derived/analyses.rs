//! What the driver needs to know about a pair of releases, and cannot read from the release root.

use async_trait::async_trait;
use relupd_core::ids::ReleaseVersion;
use relupd_release::derive::{Changes, Upgrade};
use std::error::Error;
use std::fmt::Debug;

pub type AnalysisError = Box<dyn Error + Send + Sync>;

#[async_trait]
pub trait Analyses: Debug + Send + Sync {
    /// The upgrade between these versions, if a relup was derived for them. Once this has succeeded, it also works
    /// without the cluster, as a rollback requires.
    async fn derived(
        &self,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<Option<Upgrade>, AnalysisError>;

    /// The changed shapes, and the modules whose state the releases' own relup converts.
    async fn shapes(&self, from: &ReleaseVersion, to: &ReleaseVersion) -> Result<Changes, AnalysisError>;
}
