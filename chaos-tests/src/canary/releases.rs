//! Builds the releases of the app.

use crate::changes::Toolchain;
use crate::changes::change::{Edit, SOURCES};
use crate::files::copy;
use relupd_analysis::Beam;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const PROJECT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/canary");

pub const BASE: &str = "1.0.0";
pub const BROKEN: &str = "2.0.0";
/// Each builds on the one before it, and the first on `BASE`.
pub const HARMLESS: [&str; 4] = ["1.0.1", "1.0.2", "1.0.3", "1.0.4"];

#[derive(Deserialize)]
struct Edits {
    broken: Vec<Edit>,
    harmless: [Vec<Edit>; HARMLESS.len()],
}

#[derive(Debug)]
pub struct Releases(PathBuf);

impl Releases {
    /// Builds `BASE`, `BROKEN`, and this many of `HARMLESS`.
    pub async fn build(directory: &Path, harmless: usize) -> anyhow::Result<Self> {
        let edits: Edits = toml::from_str(&fs::read_to_string(format!("{PROJECT}/releases.toml"))?)?;
        fs::create_dir_all(directory)?;
        let releases = Self(directory.to_owned());
        let (project, broken) = (directory.join("project"), directory.join("broken"));
        copy(Path::new(PROJECT), &project).await?;
        releases.add(&project, BASE, &[]).await?;
        copy(&project, &broken).await?;
        releases.add(&broken, BROKEN, &edits.broken).await?;
        for (version, edits) in HARMLESS.iter().zip(&edits.harmless).take(harmless) {
            releases.add(&project, version, edits).await?;
        }
        Ok(releases)
    }

    async fn add(&self, project: &Path, version: &str, edits: &[Edit]) -> anyhow::Result<()> {
        edits.iter().try_for_each(|edit| edit.apply(project))?;
        Toolchain::default().run(project, &format!("'{SOURCES}/build.sh' {version}")).await?;
        copy(&project.join("_build/prod/rel/shop"), &self.path(version)).await
    }

    #[must_use]
    pub fn path(&self, version: &str) -> PathBuf {
        self.0.join(version)
    }

    pub(super) fn changed_modules(&self, from: &str, to: &str) -> anyhow::Result<BTreeSet<String>> {
        let [from, to] = [from, to].map(|version| self.path(version).join("lib/shop-1.0.0/ebin"));
        let mut changed = BTreeSet::new();
        for entry in fs::read_dir(to)? {
            let entry = entry?;
            let Ok(after) = Beam::parse(&fs::read(entry.path())?) else { continue };
            if Beam::parse(&fs::read(from.join(entry.file_name()))?)?.code != after.code {
                changed.insert(after.interface.module);
            }
        }
        Ok(changed)
    }
}
