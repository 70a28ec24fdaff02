//! Records an upgrade from a daemon's store and log.

use super::recorded::{RecordedAppups, RecordedSuite, RecordedUpgrade, digest, path};
use crate::ctl::Ctl;
use anyhow::Context as _;
use data_encoding::BASE64;
use relupd_analysis::{BuildInfo, DerivedRelup, Inspection, is_platform};
use relupd_release::manifest::{Manifest, ManifestEntry};
use relupd_release::terms::Term;
use relupd_release::{Digest, ReleaseInfo, appup};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Makes a daemon log its inspections.
pub const LOG_LEVEL: &str = "info,relupd::inspection=debug";

#[must_use]
pub fn is_recording() -> bool {
    std::env::var_os("UPDATE_RECORDINGS").is_some()
}

/// The inspections in a daemon's log, in order.
pub fn inspections_in(log: &Path) -> anyhow::Result<Vec<Inspection>> {
    let log = fs::read_to_string(log)?;
    let lines = log.lines().filter_map(|line| line.split_once(" inspection="));
    Ok(lines.map(|(_, json)| serde_json::from_str(json)).collect::<Result<_, _>>()?)
}

/// Two releases in a daemon's store.
pub struct Source {
    pub store: PathBuf,
    pub manifests: [Digest; 2],
    /// Whether to keep only the application `zoo`, because the others come from Debian.
    pub has_packages: bool,
}

impl Source {
    pub async fn find(ctl: &Ctl, store: PathBuf, name: &str, [from, to]: [&str; 2]) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        struct Listed {
            name: String,
            version: String,
            manifest: Digest,
        }
        let all: Vec<Listed> = ctl.json(&["release", "list"]).await?;
        let manifest = |version: &str| {
            let listed = all.iter().find(|one| one.name == name && one.version == version);
            listed.map(|one| one.manifest).with_context(|| format!("{name} {version} is not listed"))
        };
        Ok(Self { store, manifests: [manifest(from)?, manifest(to)?], has_packages: false })
    }

    /// Adds the upgrade to its suite's file, in place of an earlier recording.
    pub fn record(
        &self,
        suite: &str,
        name: &str,
        definition: Digest,
        inspections: [Option<Inspection>; 2],
    ) -> anyhow::Result<()> {
        let whole = [self.manifest(self.manifests[0])?, self.manifest(self.manifests[1])?];
        let builds =
            [self.attachment::<BuildInfo>(&whole[0], "records")?, self.attachment(&whole[1], "records")?];
        let derived = self.attachment::<DerivedRelup>(&whole[1], "up")?;
        let mut upgrade = RecordedUpgrade {
            definition,
            manifests: reduced(&whole, |entry| !self.is_packaged_module(entry))?,
            builds: builds.map(Option::unwrap_or_default),
            appups: derived.as_ref().map(|derived| self.appups(&whole, derived)).transpose()?.flatten(),
            inspections,
        };
        // A later analysis may read more than today's, so the project's files are kept even if nothing reads them.
        let own = whole.iter().flat_map(Manifest::entries).filter(|entry| self.is_own(entry));
        let mut kept = BTreeSet::from_iter(own.filter_map(digest));
        let mut read = |entry: &ManifestEntry| {
            kept.extend(digest(entry));
            self.read(entry)
        };
        if derived.is_some() {
            upgrade.derived(&mut read)?;
        } else {
            upgrade.shipped(&mut read)?;
        }
        upgrade.manifests = reduced(&whole, |entry| {
            let differs =
                whole.iter().any(|one| one.entry(entry.path.as_str()).is_some_and(|other| other != entry));
            let is_required =
                entry.path.as_str().starts_with("releases/") || entry.path.as_str().ends_with(".app");
            differs || is_required || digest(entry).is_some_and(|digest| kept.contains(&digest))
        })?;
        // Stages record at the same time, and each rewrites its suite's file.
        let directory = fs::File::open(path(suite).with_file_name(""))?;
        directory.lock()?;
        let mut recorded =
            if path(suite).exists() { RecordedSuite::load(suite)? } else { RecordedSuite::default() };
        for digest in kept {
            recorded.files.insert(digest, BASE64.encode(&self.stored("blobs", digest)?));
        }
        recorded.upgrades.insert(name.to_owned(), upgrade);
        recorded.save(suite)
    }

    fn is_own(&self, entry: &ManifestEntry) -> bool {
        let is_loaded = ["/ebin/", "/priv/"].iter().any(|directory| entry.path.as_str().contains(directory));
        application(entry)
            .is_some_and(|name| is_loaded && !is_platform(name) && (!self.has_packages || name == "zoo"))
    }

    fn is_packaged_module(&self, entry: &ManifestEntry) -> bool {
        let is_packaged = application(entry).is_some_and(|name| !is_platform(name) && !self.is_own(entry));
        is_packaged && entry.path.as_str().ends_with(".beam")
    }

    /// What systools made of the appups: a derived relup holds that, with relupd's own steps in between.
    fn appups(
        &self,
        [from, to]: &[Manifest; 2],
        derived: &DerivedRelup,
    ) -> anyhow::Result<Option<RecordedAppups>> {
        let info = |manifest| ReleaseInfo::extract(manifest, |entry| self.read(entry));
        let (before, mut applications) = (info(from)?.applications, BTreeSet::new());
        for new in info(to)?.applications.into_iter().filter(|one| !is_platform(one.name.as_str())) {
            let file = to.entry(&format!("lib/{new}/ebin/{}.appup", new.name));
            if let Some((file, old)) = file.zip(before.iter().find(|old| old.name == new.name))
                && appup::may_cover(&self.read(file)?, old.version.as_str(), old.version != new.version)
            {
                applications.insert(new.name);
            }
        }
        let scripts = [&derived.up, &derived.down].map(|upgrade| {
            let mut steps = upgrade
                .script()
                .and_then(|script| script.as_list().map(<[Term]>::to_vec))
                .unwrap_or_default();
            steps.retain(|step| {
                step.as_tuple().and_then(|parts| parts.get(1)?.as_tuple()?.first()?.as_atom())
                    != Some("relupd_upgrade")
            });
            Term::List(steps).to_string()
        });
        Ok((!applications.is_empty()).then_some((applications, scripts)))
    }

    /// The attachment of this release that has this field.
    fn attachment<T: DeserializeOwned>(&self, release: &Manifest, field: &str) -> anyhow::Result<Option<T>> {
        for shard in fs::read_dir(self.store.join("manifests"))? {
            for file in fs::read_dir(shard?.path())? {
                // The daemon may delete other releases meanwhile.
                let Ok(text) = fs::read_to_string(file?.path()) else { continue };
                if !text.contains(" attachment.json\n") {
                    continue;
                }
                let manifest = Manifest::parse(text.as_bytes())?;
                if (manifest.name(), manifest.version()) == (release.name(), release.version()) {
                    let content = self.read(manifest.entry("attachment.json").context("no attachment")?)?;
                    let json: serde_json::Value = serde_json::from_slice(&content)?;
                    if json.get(field).is_some() {
                        return Ok(Some(serde_json::from_value(json)?));
                    }
                }
            }
        }
        Ok(None)
    }

    fn manifest(&self, digest: Digest) -> anyhow::Result<Manifest> {
        Ok(Manifest::parse(&self.stored("manifests", digest)?)?)
    }

    fn read(&self, entry: &ManifestEntry) -> io::Result<Vec<u8>> {
        self.stored("blobs", digest(entry).ok_or(io::ErrorKind::InvalidInput)?)
    }

    fn stored(&self, directory: &str, digest: Digest) -> io::Result<Vec<u8>> {
        let name = digest.to_string();
        fs::read(self.store.join(directory).join(&name[..2]).join(&name[2..]))
    }
}

fn application(entry: &ManifestEntry) -> Option<&str> {
    Some(entry.path.as_str().strip_prefix("lib/")?.split_once('-')?.0)
}

/// The text of both manifests, with only the wanted files.
fn reduced(
    manifests: &[Manifest; 2],
    is_wanted: impl Fn(&ManifestEntry) -> bool,
) -> anyhow::Result<[String; 2]> {
    let text = |manifest: &Manifest| -> anyhow::Result<String> {
        let files = manifest.entries().iter().filter(|entry| digest(entry).is_some() && is_wanted(entry));
        let reduced =
            Manifest::new(manifest.name().clone(), manifest.version().clone(), files.cloned().collect())?;
        Ok(String::from_utf8(reduced.to_bytes())?)
    };
    Ok([text(&manifests[0])?, text(&manifests[1])?])
}
