//! The backup of a whole server. It is taken over ssh as root, because it has keys that the API must never hand out.

use super::survey::Survey;
use crate::connection::Remote;
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::files::NewFile;
use crate::output::{OutputFormat, human};
use crate::project::git::Git;
use data_encoding::BASE64;
use flate2::read::GzDecoder;
use relupd_core::format::Format;
use relupd_core::{ensure, message};
use relupd_release::{Digest, Manifest};
use std::collections::BTreeSet;
use std::io::{self, BufReader, Read, Seek as _};
use std::path::Path;

/// A restore reads the whole file into memory.
pub(crate) const MAX_MIB: u64 = 8 << 10;

/// What an archive from backup.sh says about itself.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) cluster: String,
    pub(crate) hostname: String,
    pub(crate) configuration: String,
    /// The backup that the daemon has written.
    state: Vec<u8>,
    /// The names and versions of the releases whose files are all there.
    releases: BTreeSet<String>,
}

pub(crate) async fn take(remote: &Remote, path: &Path, format: OutputFormat) -> anyhow::Result<Exit> {
    let mut file = NewFile::create(path)?;
    let (survey, status) = Survey::of_members(remote, format).await?;
    let best =
        survey.hosts.iter().max_by_key(|(_, facts)| (facts.is_working_voter(), facts.prepared_apps.len()));
    let (shell, facts) = best.context("none of the hosts is a node of the cluster")?;
    let listed = shell
        .relupctl(&["--output=json", "release", "list"], &[])
        .await
        .context("cannot list the releases")?;
    let arguments = [&*state_directory(&facts.configuration), &status.cluster_id];
    let copied = shell.download(include_str!("scripts/backup.sh"), &arguments, file.content()).await;
    copied.with_context(|| format!("cannot back up {}", shell.host))?;
    ensure!(
        file.content().stream_position()? <= MAX_MIB << 20,
        "the backup exceeds {MAX_MIB} MiB, so it could not be restored";
        hint: "set `keep` in the spec, or run `relupctl release rm VERSION`"
    );
    file.content().rewind()?;
    let contents =
        Contents::read(file.content()).with_context(|| format!("the backup of {} is damaged", shell.host))?;
    let (releases, missing): (Vec<_>, Vec<_>) =
        catalog(&listed)?.into_iter().partition(|release| contents.releases.contains(release));
    let bytes = file.finish()?;
    Git::warn_unless_ignored(path, format);
    if !missing.is_empty() {
        format.note(message!(
            "warning: {} does not have all files of {}", shell.host, missing.join(", ");
            hint: "after a restore, deploy those that you need again"
        ));
    }
    let result = serde_json::json!({ "file": path, "bytes": bytes, "releases": releases, "missing_releases": missing });
    format.print(&result, |_| {
        let releases = human::count(releases.len(), "release");
        format!(
            "backup of {} with {releases} written to {} ({}); keep it secret",
            shell.host,
            path.display(),
            human::size(bytes)
        )
    })?;
    Ok(Exit::Done)
}

/// Reads the output of `relupctl release list`.
fn catalog(json: &str) -> anyhow::Result<Vec<String>> {
    #[derive(serde::Deserialize)]
    struct Release {
        name: String,
        version: String,
    }
    let all: Vec<Release> = serde_json::from_str(json)?;
    Ok(all.iter().map(|release| format!("{} {}", release.name, release.version)).collect())
}

/// The callers have parsed `configuration` before, and reported its errors.
pub(crate) fn state_directory(configuration: &str) -> String {
    let table = configuration.parse::<toml::Table>().unwrap_or_default();
    table.get("state_dir").and_then(toml::Value::as_str).unwrap_or("/var/lib/relupd").to_owned()
}

impl Contents {
    /// Reads all of the archive, so that damage anywhere in it is found.
    pub(crate) fn read(archive: impl Read) -> anyhow::Result<Self> {
        let mut contents = Self::default();
        let mut manifests = Vec::new();
        let mut blobs = BTreeSet::new();
        let mut archive = tar::Archive::new(GzDecoder::new(BufReader::new(archive)));
        for entry in archive.entries()? {
            let mut entry = entry?;
            if !entry.header().entry_type().is_file() {
                continue;
            }
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            let text = || String::from_utf8_lossy(&bytes).trim().to_owned();
            match &*entry.path()?.to_string_lossy() {
                "state" => contents.state = bytes,
                "cluster" => contents.cluster = text(),
                "hostname" => contents.hostname = text(),
                "etc/relupd/relupd.toml" => contents.configuration = text(),
                name if name.starts_with("store/manifests/") => manifests.extend(Manifest::parse(&bytes)),
                _ => drop(blobs.insert(Digest::of(&bytes))),
            }
        }
        // gzip's checksum is at the very end.
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        ensure!(
            !contents.state.is_empty() && !contents.cluster.is_empty() && !contents.configuration.is_empty(),
            "it lacks the state or relupd.toml"
        );
        // A release's relups have manifests of their own, under the same name.
        let name = |manifest: &Manifest| format!("{} {}", manifest.name(), manifest.version());
        contents.releases = manifests.iter().map(name).collect();
        for manifest in manifests
            .iter()
            .filter(|manifest| manifest.contents().keys().any(|digest| !blobs.contains(digest)))
        {
            contents.releases.remove(&name(manifest));
        }
        Ok(contents)
    }

    /// The format of the cluster's state.
    pub(crate) fn format(&self) -> anyhow::Result<Format> {
        #[derive(serde::Deserialize)]
        struct Backup {
            state: String,
        }
        let backup: Backup = serde_json::from_slice(&self.state)?;
        let state = BASE64.decode(backup.state.as_bytes())?;
        let (format, _) = Format::split_from(&state).context("its state is empty")?;
        Ok(format)
    }
}
