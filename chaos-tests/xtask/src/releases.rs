//! The released versions, which `deploy/released.sh` lists.

use anyhow::{Context as _, ensure};
use std::path::Path;
use std::process::Command;

/// The oldest comes first.
pub(crate) fn all(root: &Path) -> anyhow::Result<Vec<String>> {
    let script = root.join("deploy/released.sh");
    let output =
        Command::new(&script).output().with_context(|| format!("cannot run {}", script.display()))?;
    ensure!(output.status.success(), "{} failed: {}", script.display(), output.status);
    Ok(String::from_utf8(output.stdout)?.split_whitespace().map(str::to_owned).collect())
}

pub(crate) fn check(root: &Path, version: &str) -> anyhow::Result<()> {
    let all = all(root)?;
    ensure!(
        all.iter().any(|released| released == version),
        "relupd {version:?} is not one of the last two releases; choose from: {}",
        all.join(" ")
    );
    Ok(())
}
