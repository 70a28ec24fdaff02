//! Reads a release archive, a `.tar.gz` from rebar3/relx or mix, in one streaming pass. Every member is validated
//! before its content is passed on. Anything ambiguous is rejected, because an archive that two programs read
//! differently can be used to smuggle files.

mod error;
mod reader;
mod sink;

pub use error::{ArchiveError, Limits};
pub use sink::{Discard, Sink, UnpackInto};

use crate::fit;
use crate::ids::{Digest, ReleaseName, ReleaseVersion};
use crate::info::{ReleaseError, ReleaseInfo};
use crate::manifest::{EntryKind, Manifest, ManifestEntry, MemberPath, Mode};
use crate::rel::Rel;
use reader::{ArchiveMember, Extensions, GZIP, MemberError, Stream};
use std::collections::BTreeMap;
use std::io::{self, Read};

/// The total size limit for the files that describe the release, in bytes. They stay in memory until the end, and no
/// real release exceeds it.
const MAX_DESCRIPTIONS: u64 = 16 << 20;

/// A release that has passed every check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    pub manifest: Manifest,
    pub info: ReleaseInfo,
}

/// Reads the archive in `packed` and passes every file to `sink`.
///
/// On error, discard everything the sink has received: an archive is not known to be valid until its end.
pub fn read(mut packed: impl Read, limits: Limits, sink: &mut dyn Sink) -> Result<Archive, ArchiveError> {
    let mut head = Vec::new();
    packed.by_ref().take(TAR_HEADER).read_to_end(&mut head).map_err(ArchiveError::Read)?;
    if !head.starts_with(&GZIP) {
        return Err(unsupported_format(&head));
    }
    let stream = Stream::new(head.as_slice().chain(packed), limits);
    let mut archive = tar::Archive::new(stream);
    let mut contents =
        ArchiveReader { limits, sink, entries: BTreeMap::new(), descriptions: BTreeMap::new(), size: 0 };
    let outcome = contents.read_members(&mut archive);
    let stream = archive.into_inner();
    match outcome {
        Ok(()) => stream.finish()?,
        Err(MemberError::Io(error)) => return Err(stream.explain(&error)),
        Err(MemberError::Refused(error)) => return Err(error),
    }
    contents.into_archive()
}

/// The length of a tar header in bytes. The first header is enough to recognize a tar archive.
const TAR_HEADER: u64 = 512;

/// Recognizes other common archive formats, to give a useful error.
fn unsupported_format(head: &[u8]) -> ArchiveError {
    let (found, command) = match head {
        [0xfd, b'7', b'z', ..] => ("compressed with xz", "xz -dc FILE | gzip >RELEASE.tar.gz"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => ("compressed with zstd", "zstd -dc FILE | gzip >RELEASE.tar.gz"),
        [b'B', b'Z', b'h', ..] => ("compressed with bzip2", "bzip2 -dc FILE | gzip >RELEASE.tar.gz"),
        _ if head.get(257..262) == Some(b"ustar") => ("an uncompressed tar file", "gzip FILE"),
        [b'P', b'K', ..] => return ArchiveError::Zip,
        [] | [0x1f] => return ArchiveError::Truncated,
        _ => return ArchiveError::NotGzip,
    };
    ArchiveError::UnsupportedCompression { found, command }
}

/// Accumulates the members read so far.
struct ArchiveReader<'s> {
    limits: Limits,
    sink: &'s mut dyn Sink,
    entries: BTreeMap<MemberPath, EntryKind>,
    /// The content of the few files that describe the release.
    descriptions: BTreeMap<MemberPath, Vec<u8>>,
    /// The total size of the files so far.
    size: u64,
}

impl ArchiveReader<'_> {
    fn read_members(&mut self, archive: &mut tar::Archive<impl Read>) -> Result<(), MemberError> {
        let mut extensions = Extensions::default();
        let mut members = 0;
        for member in archive.entries()?.raw(true) {
            let mut content = member?;
            let header = content.header().clone();
            if extensions.take_in(&header, &mut content)? {
                continue;
            }
            members += 1;
            if members > self.limits.members {
                return Err(ArchiveError::TooManyMembers { limit: self.limits.members }.into());
            }
            self.member(ArchiveMember::new(&header, std::mem::take(&mut extensions))?, &mut content)?;
        }
        Ok(())
    }

    fn member(&mut self, member: ArchiveMember, content: &mut dyn Read) -> Result<(), MemberError> {
        match member {
            ArchiveMember::Root => Ok(()),
            ArchiveMember::Directory(path) => {
                self.sink.directory(&path).map_err(|source| sink_failed(&path, source))?;
                self.insert(path, EntryKind::Directory)
            }
            ArchiveMember::File { path, mode, size } => {
                let digest = if self.entries.contains_key(&path) {
                    hash_duplicate(size, content)?
                } else {
                    self.file(&path, mode, size, content)?
                };
                self.insert(path, EntryKind::File { mode, size, digest })
            }
            ArchiveMember::Symlink { path, target } => {
                if !self.entries.contains_key(&path) {
                    self.sink.symlink(&path, &target).map_err(|source| sink_failed(&path, source))?;
                }
                self.insert(path, EntryKind::Symlink { target })
            }
            ArchiveMember::HardLink { path, original } => {
                let Some(kind @ EntryKind::File { size, .. }) = self.entries.get(&original).cloned() else {
                    return Err(ArchiveError::HardLink {
                        member: path.to_string(),
                        target: original.to_string(),
                    }
                    .into());
                };
                if !self.entries.contains_key(&path) {
                    self.count(size)?;
                    self.sink.hard_link(&path, &original).map_err(|source| sink_failed(&path, source))?;
                }
                self.insert(path, kind)
            }
        }
    }

    /// A path may be repeated with the same content: rebar3 and mix add an overlay file up to three times.
    fn insert(&mut self, path: MemberPath, kind: EntryKind) -> Result<(), MemberError> {
        match self.entries.insert(path.clone(), kind.clone()) {
            Some(earlier) if earlier != kind => {
                Err(ArchiveError::Duplicate { member: path.to_string() }.into())
            }
            _ => Ok(()),
        }
    }

    fn file(
        &mut self,
        path: &MemberPath,
        mode: Mode,
        size: u64,
        content: &mut dyn Read,
    ) -> Result<Digest, MemberError> {
        if size > self.limits.member_size {
            let limit = self.limits.member_size;
            return Err(ArchiveError::MemberTooLarge { member: path.to_string(), size, limit }.into());
        }
        self.count(size)?;
        let mut reader = HashingReader {
            content,
            hasher: blake3::Hasher::new(),
            length: 0,
            copy: self.is_description(path, size).then(Vec::new),
            failed: false,
        };
        if let Err(error) = self.sink.file(path, mode, size, &mut reader) {
            let is_io = reader.failed;
            return Err(if is_io { MemberError::Io(error) } else { sink_failed(path, error).into() });
        }
        io::copy(&mut reader, &mut io::sink())?;
        if reader.length != size {
            return Err(ArchiveError::Truncated.into());
        }
        let digest = reader.hasher.finalize().into();
        if let Some(copy) = reader.copy {
            self.descriptions.insert(path.clone(), copy);
        }
        Ok(digest)
    }

    /// The stream has the same limit, but a hard link becomes a copy and takes no room there.
    fn count(&mut self, size: u64) -> Result<(), ArchiveError> {
        self.size = self.size.saturating_add(size);
        let limit = self.limits.total_size;
        if self.size > limit { Err(ArchiveError::TooLarge { limit }) } else { Ok(()) }
    }

    fn is_description(&self, path: &MemberPath, size: u64) -> bool {
        let kept: u64 = self.descriptions.values().map(|copy| copy.len() as u64).sum();
        let in_version = path.as_str().starts_with("releases/") && path.components().count() == 3;
        let describes = ["relup", "sys.config", "vm.args"].contains(&path.file_name())
            || path.file_name().ends_with(".rel");
        in_version && describes && kept.saturating_add(size) <= MAX_DESCRIPTIONS
    }

    fn into_archive(self) -> Result<Archive, ArchiveError> {
        let (name, version) = self.release()?;
        let entries = self.entries.into_iter().map(|(path, kind)| ManifestEntry { path, kind }).collect();
        let manifest = Manifest::new(name, version, entries)?;
        let info = ReleaseInfo::extract(&manifest, |entry| match self.descriptions.get(&entry.path) {
            Some(content) => Ok(content.clone()),
            None => Err(io::ErrorKind::FileTooLarge.into()),
        })
        .map_err(ArchiveError::Release)?;
        let described =
            |path: &str| path.parse().ok().and_then(|path: MemberPath| self.descriptions.get(&path));
        let arguments = fit::arguments_path(&manifest);
        if let Some(content) = described(&arguments) {
            fit::check_arguments(&arguments, content).map_err(ArchiveError::Unfit)?;
        }
        let configuration = fit::configuration_path(&manifest);
        let content = described(&configuration);
        // The relx start script substitutes variables, so the file may not be valid until then.
        if let Some(content) = content.filter(|content| !fit::has_variables(content)) {
            fit::check_configuration(&configuration, content).map_err(ArchiveError::Unfit)?;
        }
        Ok(Archive { manifest, info })
    }

    /// Finds the release whose `releases/VSN/NAME.rel` path matches the name and version in that file.
    fn release(&self) -> Result<(ReleaseName, ReleaseVersion), ArchiveError> {
        let mut found = Vec::new();
        let mut unreadable = None;
        for (path, content) in self.descriptions.iter().filter(|(path, _)| path.file_name().ends_with(".rel"))
        {
            match Rel::parse(content) {
                Ok(rel) if format!("releases/{}/{}.rel", rel.version, rel.name) == path.as_str() => {
                    found.push((rel.name, rel.version));
                }
                // OTP's own start_clean.rel and similar files, whose path does not match their content.
                Ok(_) => {}
                Err(source) => unreadable = Some(ReleaseError::Format { path: path.to_string(), source }),
            }
        }
        match (found.len(), unreadable) {
            (0, Some(error)) => Err(ArchiveError::Release(error)),
            (0, None) => Err(match self.enclosing_directory() {
                Some(directory) => ArchiveError::InDirectory { directory },
                None => ArchiveError::NotARelease,
            }),
            (1, _) => Ok(found.remove(0)),
            (_, _) => {
                let candidates = found.iter().map(|(name, version)| format!("{name} {version}")).collect();
                Err(ArchiveError::SeveralReleases { candidates })
            }
        }
    }

    /// The parent directory, if it was archived along with the release.
    fn enclosing_directory(&self) -> Option<String> {
        let rel = self.entries.keys().find(|path| path.file_name().ends_with(".rel"))?;
        let (directory, _) = rel.as_str().split_once("/releases/")?;
        Some(directory.to_owned())
    }
}

/// The digest of a member whose path has already been seen.
fn hash_duplicate(size: u64, content: &mut dyn Read) -> Result<Digest, MemberError> {
    let mut hasher = blake3::Hasher::new();
    if io::copy(content, &mut hasher)? != size {
        return Err(ArchiveError::Truncated.into());
    }
    Ok(hasher.finalize().into())
}

fn sink_failed(path: &MemberPath, source: io::Error) -> ArchiveError {
    ArchiveError::Sink { member: path.to_string(), source }
}

/// Hashes a member's content as the sink reads it.
struct HashingReader<'c> {
    content: &'c mut dyn Read,
    hasher: blake3::Hasher,
    length: u64,
    copy: Option<Vec<u8>>,
    /// Whether the error came from the archive rather than the sink.
    failed: bool,
}

impl Read for HashingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.content.read(buffer).inspect_err(|error| {
            self.failed |= error.kind() != io::ErrorKind::Interrupted;
        })?;
        let bytes = &buffer[..read];
        self.hasher.update(bytes);
        self.length += read as u64;
        if let Some(copy) = &mut self.copy {
            copy.extend_from_slice(bytes);
        }
        Ok(read)
    }
}
