//! Reads the archive that backup.sh writes. The user may name any file by mistake, so it is checked while it is read.

use super::backup_decrypt::{PrivateKey, START_LENGTH};
use crate::error::Context as _;
use crate::output::{OutputFormat, human};
use data_encoding::BASE64;
use flate2::read::GzDecoder;
use relupd_core::format::Format;
use relupd_core::state::ClusterState;
use relupd_core::{bail, ensure, message};
use relupd_release::saved::read_at_most;
use relupd_release::{Digest, Manifest};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Seek as _, Write as _};
use std::path::{Path, PathBuf};

pub(crate) const MAX_MIB: u64 = 8 << 10;

/// The limit for the state and for each manifest, which are parsed in memory.
const MAX_PART_MIB: u64 = 256;

const GZIP: [u8; 2] = [0x1f, 0x8b];

/// A backup is read twice: to check it, and to send it. An encrypted one is decrypted each time, so that no clear copy
/// is kept.
pub(crate) struct BackupFile {
    path: PathBuf,
    source: Source,
    key: Option<PrivateKey>,
}

enum Source {
    OnDisk(File),
    Piped(Recording),
}

/// A pipe can be read only once. Its content may just have been decrypted, so it is kept in memory and not on disk.
/// Only what has been read is kept, so that the check stops a wrong stream early.
struct Recording {
    pipe: File,
    kept: Cursor<Vec<u8>>,
}

impl Read for Recording {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let replayed = self.kept.read(buffer)?;
        if replayed > 0 {
            return Ok(replayed);
        }
        if self.kept.position() > MAX_MIB << 20 {
            return Err(io::Error::other(format!("it is larger than {}", human::size(MAX_MIB << 20))));
        }
        let length = self.pipe.read(buffer)?;
        self.kept.get_mut().try_reserve(length)?;
        self.kept.write_all(&buffer[..length])?;
        Ok(length)
    }
}

impl BackupFile {
    /// Checks only the size and the first bytes. It may ask for the passphrase of `key`.
    pub(crate) async fn open(path: &Path, key: Option<&Path>, format: OutputFormat) -> anyhow::Result<Self> {
        let name = path.display();
        let unreadable = || format!("cannot read {name}");
        let mut file = File::open(path).with_context(unreadable)?;
        let metadata = file.metadata().with_context(unreadable)?;
        let hint = "pass a file from `relupctl cluster backup FILE`";
        ensure!(
            metadata.len() <= MAX_MIB << 20,
            "{name} is not a backup: it has {}, and the limit is {}", human::size(metadata.len()), human::size(MAX_MIB << 20);
            hint: "{hint}"
        );
        let mut start = Vec::new();
        Read::by_ref(&mut file).take(START_LENGTH).read_to_end(&mut start).with_context(unreadable)?;
        let key = PrivateKey::for_backup(path, &start, key, format).await?;
        let source = if metadata.is_file() {
            Source::OnDisk(file)
        } else {
            Source::Piped(Recording { pipe: file, kept: Cursor::new(start) })
        };
        let mut backup = Self { path: path.to_owned(), source, key };
        let mut start = Vec::new();
        let read = backup.reader()?.take(GZIP.len() as u64).read_to_end(&mut start);
        read.with_context(|| message!("cannot read {name}"; hint: "use another copy"))?;
        ensure!(
            !start.starts_with(b"{"),
            "{name} was taken on a host, and has no releases";
            hint: "restore it on a host, with `relupctl cluster restore FILE`"
        );
        ensure!(start == GZIP, "{name} is not a backup: it is not a gzip file"; hint: "{hint}");
        Ok(backup)
    }

    /// The size of a pipe is known only after it has been read.
    pub(crate) fn size(&self) -> io::Result<u64> {
        match &self.source {
            Source::OnDisk(file) => Ok(file.metadata()?.len()),
            Source::Piped(recording) => Ok(recording.kept.get_ref().len() as u64),
        }
    }

    /// Reads the archive from its start.
    pub(crate) fn reader(&mut self) -> anyhow::Result<Box<dyn Read + '_>> {
        let stored: Box<dyn Read + '_> = match &mut self.source {
            Source::OnDisk(file) => {
                file.rewind()?;
                Box::new(file)
            }
            Source::Piped(recording) => {
                recording.kept.rewind()?;
                Box::new(recording)
            }
        };
        let Some(key) = &self.key else { return Ok(stored) };
        let decrypted =
            key.decrypt(stored).with_context(|| format!("cannot decrypt {}", self.path.display()))?;
        Ok(Box::new(decrypted))
    }
}

/// What an archive says about itself.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) cluster: String,
    pub(crate) hostname: String,
    pub(crate) configuration: String,
    /// The backup that the daemon has written.
    state: Vec<u8>,
    /// The names and versions of the releases whose files are all there.
    pub(crate) releases: BTreeSet<String>,
}

impl Contents {
    /// Reads all of the archive, so that damage anywhere in it is found.
    pub(crate) fn read(archive: impl Read) -> anyhow::Result<Self> {
        let mut contents = Self::default();
        let mut manifests = Vec::new();
        let mut blobs = BTreeSet::new();
        let mut archive = tar::Archive::new(GzDecoder::new(BufReader::new(archive)));
        for entry in archive.entries()? {
            let entry = entry?;
            if !entry.header().entry_type().is_file() {
                continue;
            }
            let name = entry.path()?.to_string_lossy().into_owned();
            match name.as_str() {
                "state" => contents.state = read_at_most(entry, MAX_PART_MIB)?,
                "cluster" => contents.cluster = text(entry)?,
                "hostname" => contents.hostname = text(entry)?,
                "etc/relupd/relupd.toml" => contents.configuration = text(entry)?,
                _ if name.starts_with("store/manifests/") => {
                    manifests.extend(Manifest::parse(&read_at_most(entry, MAX_PART_MIB)?));
                }
                _ if name.starts_with("store/") => drop(blobs.insert(Digest::of_reader(entry)?)),
                _ if name.starts_with("etc/") || !contents.cluster.is_empty() => {}
                _ => bail!("it is an archive of {name:?}"),
            }
        }
        // gzip's checksum is at the very end.
        let mut gzip = archive.into_inner();
        io::copy(&mut gzip, &mut io::sink())?;
        // Padding may follow it, and an encrypted file proves only at its end that it is complete.
        io::copy(&mut gzip.into_inner(), &mut io::sink())?;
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

    pub(crate) fn state(&self) -> anyhow::Result<ClusterState> {
        state_in(&self.state)
    }
}

/// The cluster's state in the backup that a daemon has written.
pub(crate) fn state_in(backup: &[u8]) -> anyhow::Result<ClusterState> {
    #[derive(serde::Deserialize)]
    struct Backup {
        state: String,
    }
    let damaged = || message!("its state is damaged"; hint: "use another copy");
    let backup: Backup = serde_json::from_slice(backup).with_context(damaged)?;
    let state = BASE64.decode(backup.state.as_bytes()).with_context(damaged)?;
    let (format, _) = Format::split_from(&state).with_context(damaged)?;
    ensure!(
        format <= Format::NEWEST,
        "it has format {format}, so this relupctl may not be able to read its specs";
        hint: "install a newer relupctl"
    );
    ClusterState::decode(&state, Format::NEWEST).with_context(damaged)
}

fn text(entry: impl Read) -> io::Result<String> {
    let bytes = read_at_most(entry, crate::files::MAX_TEXT_MIB)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}
