//! The chunks of a BEAM file, and its atom table.

use flate2::bufread::{GzDecoder, ZlibDecoder};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Cursor, Read as _};
use std::ops::Range;

/// The size limit for a module, in bytes. Generated tables reach a few megabytes.
const MAX_BYTES: u64 = 64 << 20;

/// A module has about fifteen chunks.
const MAX_CHUNKS: usize = 256;
/// This is the VM's default limit for all modules together.
const MAX_ATOMS: u32 = 1 << 20;

// The daemon's allocator maps a decoder's state from the kernel each time, which costs as much as inflating a module.
thread_local! {
    static GZIP: RefCell<GzDecoder<Cursor<Vec<u8>>>> = RefCell::new(GzDecoder::new(Cursor::default()));
    static ZLIB: RefCell<ZlibDecoder<Cursor<Vec<u8>>>> = RefCell::new(ZlibDecoder::new(Cursor::default()));
}

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
#[error("invalid BEAM file ({0})")]
#[diagnostic(help("rebuild the release"))]
pub struct BeamError(pub(crate) &'static str);

pub(crate) type Chunks<'b> = BTreeMap<[u8; 4], &'b [u8]>;

/// The names in an atom table. They share one string, because a release has hundreds of thousands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Atoms {
    names: String,
    spans: Vec<Range<usize>>,
}

impl Atoms {
    /// Atoms are numbered from 1.
    pub(crate) fn get(&self, number: u64) -> Option<&str> {
        self.names.get(self.spans.get(usize::try_from(number).ok()?.checked_sub(1)?)?.clone())
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &str> {
        self.spans.iter().filter_map(|span| self.names.get(span.clone()))
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.spans.iter().any(|span| span.len() == name.len() && self.names.get(span.clone()) == Some(name))
    }
}

pub(crate) fn unpack(content: &[u8]) -> Result<Vec<u8>, BeamError> {
    const TOO_LARGE: BeamError = BeamError("too large");
    if !content.starts_with(&[0x1f, 0x8b]) {
        return if content.len() as u64 <= MAX_BYTES { Ok(content.to_vec()) } else { Err(TOO_LARGE) };
    }
    // The last word is the uncompressed size. Reading to the end needs room for more.
    let size = content.last_chunk().map_or(0, |size| u32::from_le_bytes(*size)).min(1 << 20);
    let mut unpacked = Vec::with_capacity(size as usize + 1024);
    let read = GZIP.with_borrow_mut(|decoder| {
        decoder.reset(Cursor::new(content.to_vec()));
        decoder.take(MAX_BYTES + 1).read_to_end(&mut unpacked)
    });
    read.map_err(|_| BeamError("corrupt compressed data"))?;
    if unpacked.len() as u64 <= MAX_BYTES { Ok(unpacked) } else { Err(TOO_LARGE) }
}

/// Parses `FOR1`, length, `BEAM`, then chunks of name, length and content, padded to four bytes.
pub(crate) fn chunks(content: &[u8]) -> Result<Chunks<'_>, BeamError> {
    const TRUNCATED: BeamError = BeamError("truncated");
    let (header, mut rest) = content.split_first_chunk::<12>().ok_or(TRUNCATED)?;
    if !header.starts_with(b"FOR1") || !header.ends_with(b"BEAM") {
        return Err(BeamError("bad header"));
    }
    let mut chunks = Chunks::new();
    while let Some((head, after)) = rest.split_first_chunk::<8>() {
        let [a, b, c, d, length @ ..] = *head;
        let length = usize::try_from(u32::from_be_bytes(length)).map_err(|_| TRUNCATED)?;
        if chunks.len() == MAX_CHUNKS {
            return Err(BeamError("too many chunks"));
        }
        chunks.insert([a, b, c, d], after.get(..length).ok_or(TRUNCATED)?);
        rest = after.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(chunks)
}

/// The atom table, which starts with the module's name. Since OTP 28, a negative count means that the lengths use the
/// same compact encoding as small numbers in code.
pub(crate) fn atoms(chunks: &Chunks<'_>) -> Result<Atoms, BeamError> {
    const CORRUPT: BeamError = BeamError("corrupt atom table");
    let utf8 = chunks.get(b"AtU8");
    let content = utf8.or_else(|| chunks.get(b"Atom")).ok_or(BeamError("no atom table"))?;
    let (count, mut rest) = content.split_first_chunk::<4>().ok_or(CORRUPT)?;
    let count = i32::from_be_bytes(*count);
    if count.unsigned_abs() > MAX_ATOMS {
        return Err(CORRUPT);
    }
    let mut atoms = Atoms { names: String::with_capacity(rest.len()), spans: Vec::new() };
    for _ in 0..count.unsigned_abs() {
        let (length, after) = atom_length(rest, count < 0).ok_or(CORRUPT)?;
        let (name, after) = after.split_at_checked(length).ok_or(CORRUPT)?;
        let start = atoms.names.len();
        if utf8.is_some() {
            atoms.names.push_str(&String::from_utf8_lossy(name));
        } else {
            atoms.names.extend(name.iter().map(|&byte| char::from(byte)));
        }
        atoms.spans.push(start..atoms.names.len());
        rest = after;
    }
    Ok(atoms)
}

fn atom_length(content: &[u8], compact: bool) -> Option<(usize, &[u8])> {
    let (&first, rest) = content.split_first()?;
    if !compact {
        return Some((usize::from(first), rest));
    }
    if first & 0x08 == 0 {
        return Some((usize::from(first >> 4), rest));
    }
    let (&second, rest) = rest.split_first()?;
    if first & 0x10 != 0 {
        return None;
    }
    Some((usize::from(first >> 5) << 8 | usize::from(second), rest))
}

/// Parses a table: a count, then rows of words.
pub(crate) fn table<const WIDTH: usize>(content: Option<&&[u8]>) -> Vec<[u32; WIDTH]> {
    let rows = content.and_then(|content| content.get(4..)).unwrap_or_default().chunks_exact(4 * WIDTH);
    let word = |bytes: &[u8]| bytes.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    rows.map(|row| std::array::from_fn(|place| row.get(4 * place..).map_or(0, word))).collect()
}

/// The literal table, which is empty if the module has none, and `None` if it is corrupt. Up to OTP 27 it is compressed,
/// and its uncompressed length comes first.
pub(crate) fn literal_table(chunks: &Chunks<'_>) -> Option<Vec<u8>> {
    /// Generated tables reach a few megabytes.
    const MAX_LITERALS: u64 = 16 << 20;
    let Some(content) = chunks.get(b"LitT") else { return Some(Vec::new()) };
    let (unpacked, rest) = content.split_first_chunk::<4>()?;
    if u32::from_be_bytes(*unpacked) == 0 {
        return Some(rest.to_vec());
    }
    let mut all = Vec::new();
    let read = ZLIB.with_borrow_mut(|decoder| {
        decoder.reset(Cursor::new(rest.to_vec()));
        decoder.take(MAX_LITERALS + 1).read_to_end(&mut all)
    });
    if read.is_ok() { Some(all) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::read::GzEncoder;

    #[test]
    fn a_corrupt_module_does_not_affect_the_next_one() {
        let content = b"FOR1".repeat(1000);
        let mut packed = Vec::new();
        GzEncoder::new(content.as_slice(), Compression::default()).read_to_end(&mut packed).unwrap();
        for end in 2..packed.len() {
            assert!(unpack(&packed[..end]).is_err(), "{end} bytes were accepted");
            assert_eq!(unpack(&packed).unwrap(), content);
        }
    }
}
