//! Copies projects.

use anyhow::Context as _;
use std::path::Path;
use tokio::process::Command;

/// Replaces `to` with a copy that keeps the times, so that a build in it is incremental.
pub async fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    copy_with("-a", from, to).await
}

/// The same with other flags for `cp`.
pub async fn copy_with(flags: &str, from: &Path, to: &Path) -> anyhow::Result<()> {
    if to.exists() {
        tokio::fs::remove_dir_all(to).await?;
    }
    let copied = Command::new("cp").arg(flags).arg(from).arg(to).status().await?;
    copied.success().then_some(()).with_context(|| format!("cannot copy {}", from.display()))
}
