//! The files of the recordings, and how to replay them.

use anyhow::Context as _;
use data_encoding::BASE64;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use relupd_analysis::{Appups, BuildInfo, Changes, DerivedRelup, Inspection, ReadEntry, Release};
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use relupd_release::relup::Scripts;
use relupd_release::terms::{Term, consult_one};
use relupd_release::{ApplicationName, Digest, info};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// The upgrades of one suite.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RecordedSuite {
    pub upgrades: BTreeMap<String, RecordedUpgrade>,
    /// Contents in Base64. Most files are the same in all upgrades.
    pub(super) files: BTreeMap<Digest, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordedUpgrade {
    /// The digest of the edits that it was built from.
    pub definition: Digest,
    /// Without the files of OTP, Elixir and Debian's applications that the comparison does not need.
    pub(super) manifests: [String; 2],
    pub(super) builds: [BuildInfo; 2],
    pub(super) appups: Option<RecordedAppups>,
    /// Before the upgrade and before the rollback, if the VM was inspected then.
    pub inspections: [Option<Inspection>; 2],
}

/// The applications with an appup, and what systools made of those for both directions, as Erlang text.
pub(super) type RecordedAppups = (BTreeSet<ApplicationName>, [String; 2]);

pub(super) fn path(suite: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("verdicts/{suite}.json.gz"))
}

impl RecordedSuite {
    pub fn load(suite: &str) -> anyhow::Result<Self> {
        let file =
            File::open(path(suite)).with_context(|| format!("cannot open {}", path(suite).display()))?;
        Ok(serde_json::from_str(&io::read_to_string(GzDecoder::new(file))?)?)
    }

    pub(super) fn save(mut self, suite: &str) -> anyhow::Result<()> {
        let mut used = BTreeSet::new();
        for upgrade in self.upgrades.values() {
            used.extend(upgrade.manifests()?.iter().flat_map(|manifest| manifest.contents().into_keys()));
        }
        self.files.retain(|digest, _| used.contains(digest));
        let mut file = GzEncoder::new(File::create(path(suite))?, Compression::best());
        file.write_all(&serde_json::to_vec(&self)?)?;
        Ok(file.try_finish()?)
    }

    /// Reads a recorded file.
    pub fn read(&self, entry: &ManifestEntry) -> io::Result<Vec<u8>> {
        let content = digest(entry).and_then(|digest| self.files.get(&digest));
        let content = content.ok_or_else(|| io::Error::other("it was not recorded"))?;
        BASE64.decode(content.as_bytes()).map_err(io::Error::other)
    }
}

pub(super) const fn digest(entry: &ManifestEntry) -> Option<Digest> {
    if let EntryKind::File { digest, .. } = entry.kind { Some(digest) } else { None }
}

impl RecordedUpgrade {
    pub fn derived(&self, read: ReadEntry<'_>) -> anyhow::Result<DerivedRelup> {
        let mut appups = Appups::default();
        if let Some((applications, [up, down])) = &self.appups {
            let list = |text: &str| {
                let term = consult_one(format!("{text}.").as_bytes())?;
                term.as_list().map(<[Term]>::to_vec).context("the instructions are not a list")
            };
            appups = Appups { applications: applications.clone(), up: list(up)?, down: list(down)? };
        }
        Ok(DerivedRelup::between(self.releases(&self.manifests()?), &appups, read)?)
    }

    /// The changes for the relup that the releases ship, if they have one.
    pub fn shipped(&self, mut read: ReadEntry<'_>) -> anyhow::Result<Option<Changes>> {
        let manifests = self.manifests()?;
        let relups = [info::relup(&manifests[0], &mut read)?, info::relup(&manifests[1], &mut read)?];
        let scripts = Scripts::between(
            manifests.each_ref().map(Manifest::version),
            relups.each_ref().map(Option::as_ref),
        );
        Ok(scripts.map(|scripts| Changes::shipped(self.releases(&manifests), &scripts, read)).transpose()?)
    }

    pub(super) fn manifests(&self) -> anyhow::Result<[Manifest; 2]> {
        Ok([Manifest::parse(self.manifests[0].as_bytes())?, Manifest::parse(self.manifests[1].as_bytes())?])
    }

    pub(super) fn releases<'r>(&'r self, manifests: &'r [Manifest; 2]) -> [Release<'r>; 2] {
        [0, 1].map(|side| Release { manifest: &manifests[side], build: &self.builds[side] })
    }
}
