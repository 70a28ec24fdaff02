//! Decompresses an archive and validates its tar members. Extension headers (long names) are parsed here because the
//! tar crate would read them into memory regardless of the length they claim.

use super::error::{ArchiveError, Limits};
use crate::manifest::{LinkTarget, MemberPath, Mode};
use flate2::read::MultiGzDecoder;
use std::borrow::Cow;
use std::io::{self, Read};
use tar::{EntryType, Header, PaxExtensions};

/// A tar file ends with two blocks of zeros. They are missing if it was truncated between two members.
const END_OF_TAR: u64 = 1024;

/// The decompressed stream. Enforces the size and ratio limits and checks how the stream ends. It stores the first
/// error itself, because the layers above wrap errors beyond recognition.
pub(super) struct Stream<R: Read> {
    unpacked: MultiGzDecoder<Source<R>>,
    limits: Limits,
    /// The number of unpacked bytes so far.
    length: u64,
    /// The number of consecutive zero bytes at the end of the stream so far.
    trailing_zeros: u64,
    fault: Option<ArchiveError>,
}

/// Counts the compressed bytes.
struct Source<R> {
    inner: R,
    length: u64,
    failure: Option<io::Error>,
}

impl<R: Read> Stream<R> {
    pub(super) fn new(inner: R, limits: Limits) -> Self {
        let source = Source { inner, length: 0, failure: None };
        Self { unpacked: MultiGzDecoder::new(source), limits, length: 0, trailing_zeros: 0, fault: None }
    }

    /// Reads to the end to verify the checksum, and checks that the tar file ends there too.
    pub(super) fn finish(mut self) -> Result<(), ArchiveError> {
        if let Err(error) = io::copy(&mut self, &mut io::sink()) {
            return Err(self.explain(&error));
        }
        if self.trailing_zeros < END_OF_TAR { Err(ArchiveError::Truncated) } else { Ok(()) }
    }

    /// The root cause of an error returned by the layers above.
    pub(super) fn explain(self, error: &io::Error) -> ArchiveError {
        match self.fault {
            Some(fault) => fault,
            // The stream itself was fine, so the tar reader found the file truncated or malformed.
            None if error.kind() == io::ErrorKind::UnexpectedEof => ArchiveError::Truncated,
            None => ArchiveError::Damaged { detail: error.to_string() },
        }
    }

    fn fail(&mut self, fault: ArchiveError) -> io::Error {
        self.fault.get_or_insert(fault);
        io::Error::other("the archive was rejected")
    }

    fn account(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        if self.length == 0 && bytes.starts_with(&GZIP) {
            return Err(ArchiveError::CompressedTwice);
        }
        let read = bytes.len() as u64;
        let zeros = bytes.iter().rev().take_while(|&&byte| byte == 0).count() as u64;
        self.trailing_zeros = if zeros == read { self.trailing_zeros + zeros } else { zeros };
        self.length += read;
        let packed = self.unpacked.get_ref().length;
        if self.length > self.limits.total_size {
            Err(ArchiveError::TooLarge { limit: self.limits.total_size })
        } else if self.length > self.limits.ratio_from
            && self.length > packed.saturating_mul(self.limits.ratio)
        {
            Err(ArchiveError::Bomb { ratio: self.limits.ratio })
        } else {
            Ok(())
        }
    }
}

impl<R: Read> Read for Stream<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.unpacked.read(buffer) {
            Ok(read) => match self.account(&buffer[..read]) {
                Ok(()) => Ok(read),
                Err(fault) => Err(self.fail(fault)),
            },
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => {
                let fault = match self.unpacked.get_mut().failure.take() {
                    Some(failure) => ArchiveError::Read(failure),
                    None if error.kind() == io::ErrorKind::UnexpectedEof => ArchiveError::Truncated,
                    None => ArchiveError::Damaged { detail: error.to_string() },
                };
                Err(self.fail(fault))
            }
        }
    }
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.inner.read(buffer) {
            Ok(read) => {
                self.length += read as u64;
                Ok(read)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => {
                let kind = error.kind();
                self.failure = Some(error);
                Err(kind.into())
            }
        }
    }
}

/// The size limit for an extension header, in bytes. Only the names in it matter.
const MAX_EXTENSION: u64 = 64 * 1024;

/// A member that has passed every check that does not depend on other members.
pub(super) enum ArchiveMember {
    /// The release's own directory, `./`.
    Root,
    Directory(MemberPath),
    File {
        path: MemberPath,
        mode: Mode,
        size: u64,
    },
    Symlink {
        path: MemberPath,
        target: LinkTarget,
    },
    HardLink {
        path: MemberPath,
        original: MemberPath,
    },
}

/// The values that extension headers set for the next member.
#[derive(Default)]
pub(super) struct Extensions {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    sparse: bool,
}

/// The archive was rejected, or the underlying stream failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum MemberError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Refused(#[from] ArchiveError),
}

impl Extensions {
    /// Consumes the entry if it is an extension header, and returns whether it was.
    pub(super) fn take_in(&mut self, header: &Header, content: impl Read) -> Result<bool, MemberError> {
        match header.entry_type() {
            EntryType::XHeader => self.pax(&extension(header, content)?)?,
            EntryType::XGlobalHeader => Self::pax_global(&extension(header, content)?)?,
            EntryType::GNULongName => set(&mut self.path, long_name(extension(header, content)?))?,
            EntryType::GNULongLink => set(&mut self.link, long_name(extension(header, content)?))?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn pax(&mut self, content: &[u8]) -> Result<(), MemberError> {
        for pair in PaxExtensions::new(content) {
            let pair = pair?;
            let value = pair.value_bytes();
            match pair.key_bytes() {
                b"path" => set(&mut self.path, value.to_vec())?,
                b"linkpath" => set(&mut self.link, value.to_vec())?,
                b"size" => {
                    let size = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
                    self.size = Some(size.ok_or_else(|| damaged("an extended size is not a number"))?);
                }
                key if key.starts_with(b"GNU.sparse") => self.sparse = true,
                _ => {}
            }
        }
        Ok(())
    }

    /// A global header applies to all later members, so it must not set a name or a size.
    fn pax_global(content: &[u8]) -> Result<(), MemberError> {
        for pair in PaxExtensions::new(content) {
            if matches!(pair?.key_bytes(), b"path" | b"linkpath" | b"size") {
                return Err(damaged("a global header sets a name or size").into());
            }
        }
        Ok(())
    }
}

impl ArchiveMember {
    /// Validates the member that starts with `header`. `extensions` come from the preceding headers.
    pub(super) fn new(header: &Header, extensions: Extensions) -> Result<Self, MemberError> {
        let size = header.entry_size()?;
        let name = extensions.path.map_or_else(|| header.path_bytes(), Cow::Owned);
        let name = std::str::from_utf8(&name)
            .map_err(|_| ArchiveError::NameNotUtf8 { member: String::from_utf8_lossy(&name).into_owned() })?;
        if extensions.sparse {
            return Err(special(name, "a sparse file").into());
        }
        // Two programs that disagree about a size see two different archives.
        if extensions.size.is_some_and(|extended| extended != size) {
            return Err(damaged("a member has two sizes").into());
        }
        let link = extensions.link.map(Cow::Owned).or_else(|| header.link_name_bytes());
        let link = String::from_utf8_lossy(&link.unwrap_or_default()).into_owned();
        Self::of_kind(header, name, size, link)
    }

    fn of_kind(header: &Header, name: &str, size: u64, link: String) -> Result<Self, MemberError> {
        match header.entry_type() {
            EntryType::Directory => Ok(directory(name)?),
            // Very old tar files mark a directory with a trailing slash.
            EntryType::Regular if name.ends_with('/') && size == 0 => Ok(directory(name)?),
            EntryType::Regular => {
                let mode = header.mode()?;
                if mode & 0o6000 != 0 {
                    return Err(ArchiveError::Privileged { member: name.to_owned(), mode }.into());
                }
                Ok(Self::File { path: path(name)?, mode: Mode::from_bits(mode), size })
            }
            EntryType::Symlink => {
                let path = path(name)?;
                let target = LinkTarget::new(&path, without_dot(&link).trim_end_matches('/'))
                    .map_err(|_| ArchiveError::UnsafeLink { member: path.to_string(), target: link })?;
                Ok(Self::Symlink { path, target })
            }
            EntryType::Link => {
                let path = path(name)?;
                let original = without_dot(&link)
                    .parse()
                    .map_err(|_| ArchiveError::HardLink { member: path.to_string(), target: link })?;
                Ok(Self::HardLink { path, original })
            }
            EntryType::Char | EntryType::Block => Err(special(name, "a device").into()),
            EntryType::Fifo => Err(special(name, "a named pipe").into()),
            EntryType::GNUSparse => Err(special(name, "a sparse file").into()),
            _ => Err(special(name, "of an unknown type").into()),
        }
    }
}

fn extension(header: &Header, content: impl Read) -> Result<Vec<u8>, MemberError> {
    let size = header.entry_size()?;
    if size > MAX_EXTENSION {
        return Err(damaged("an extended header is too long").into());
    }
    let mut bytes = Vec::new();
    content.take(MAX_EXTENSION).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == size { Ok(bytes) } else { Err(ArchiveError::Truncated.into()) }
}

/// GNU tar ends long names with a zero byte.
fn long_name(mut bytes: Vec<u8>) -> Vec<u8> {
    if bytes.last() == Some(&0) {
        bytes.pop();
    }
    bytes
}

fn set(slot: &mut Option<Vec<u8>>, value: Vec<u8>) -> Result<(), ArchiveError> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(damaged("a member has two names")),
    }
}

fn directory(name: &str) -> Result<ArchiveMember, ArchiveError> {
    match without_dot(name).trim_end_matches('/') {
        "" | "." => Ok(ArchiveMember::Root),
        bare => path(bare).map(ArchiveMember::Directory),
    }
}

fn path(name: &str) -> Result<MemberPath, ArchiveError> {
    without_dot(name).parse().map_err(|source| ArchiveError::UnsafeName { member: name.to_owned(), source })
}

/// `tar c .` prefixes every name with `./`.
fn without_dot(name: &str) -> &str {
    name.strip_prefix("./").unwrap_or(name)
}

fn damaged(detail: &str) -> ArchiveError {
    ArchiveError::Damaged { detail: detail.to_owned() }
}

fn special(name: &str, kind: &'static str) -> ArchiveError {
    ArchiveError::Special { member: name.to_owned(), kind }
}

pub(crate) const GZIP: [u8; 2] = [0x1f, 0x8b];
