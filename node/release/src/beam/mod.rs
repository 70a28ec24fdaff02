//! Extracts what an upgrade depends on from compiled modules: a digest of the code, the behaviours, and the children
//! that a supervisor starts. Modules are parsed, never run.

mod code;
mod instructions;

pub use code::Function;

use crate::ids::Digest;
use crate::terms::{Term, external};
use code::ModuleCode;
use flate2::read::GzDecoder;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;

/// The size limit for a module, in bytes. Generated tables reach a few megabytes.
const MAX_BYTES: u64 = 64 << 20;

/// A module has about fifteen chunks. `MAX_ATOMS` is the VM's default atom limit.
const MAX_CHUNKS: usize = 256;
const MAX_ATOMS: u32 = 1 << 20;

/// The chunks that make up the code, as in `beam_lib:md5/1`. Excludes compile time, paths and debug information.
const CODE_CHUNKS: [&[u8; 4]; 8] = [b"Atom", b"AtU8", b"Code", b"StrT", b"ImpT", b"ExpT", b"FunT", b"LitT"];

/// `CODE_CHUNKS` without the literals.
const LOGIC_CHUNKS: &[&[u8; 4]] = &[b"Atom", b"AtU8", b"Code", b"StrT", b"ImpT", b"ExpT", b"FunT"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beam {
    pub module: String,
    /// Two modules with the same digest behave the same.
    pub code: Digest,
    /// The digest without literals, which contain paths from the build machine.
    pub logic: Digest,
    pub behaviours: BTreeSet<String>,
    /// Whether it calls `erlang:load_nif/2`.
    pub loads_nif: bool,
    /// Whether a supervisor can start it: it exports `start_link` or `child_spec`.
    pub can_be_child: bool,
    /// The function that determines which processes it starts: a supervisor's `init/1`, or an application callback
    /// module's `start/2`. `None` for other modules, or if the code cannot be decoded.
    pub starts: Option<Function>,
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("invalid BEAM file ({0}); hint: rebuild the release")]
pub struct BeamError(&'static str);

impl Beam {
    /// Parses a `.beam` file, compressed or not.
    pub fn parse(content: &[u8]) -> Result<Self, BeamError> {
        let unpacked = unpack(content)?;
        let chunks = chunks(&unpacked)?;
        let atoms = atoms(&chunks)?;
        let module = atoms.first().ok_or(BeamError("no module name"))?.clone();
        let behaviours = behaviours(&chunks);
        let decides = match (is_supervisor(&behaviours), is_application(&behaviours)) {
            (true, _) => Some(("init", 1)),
            (false, true) => Some(("start", 2)),
            (false, false) => None,
        };
        let starts =
            decides.and_then(|(name, arity)| ModuleCode::read(&chunks, &atoms)?.function(name, arity));
        Ok(Self {
            module,
            code: digest_of(&chunks, &CODE_CHUNKS),
            logic: digest_of(&chunks, LOGIC_CHUNKS),
            loads_nif: loads_nif(&chunks, &atoms),
            can_be_child: can_be_child(&chunks, &atoms),
            behaviours,
            starts,
        })
    }

    /// Whether it is a supervisor, in Erlang or Elixir.
    #[must_use]
    pub fn is_supervisor(&self) -> bool {
        is_supervisor(&self.behaviours)
    }

    /// Whether it is an application callback module, in Erlang or Elixir.
    #[must_use]
    pub fn is_application(&self) -> bool {
        is_application(&self.behaviours)
    }
}

fn is_supervisor(behaviours: &BTreeSet<String>) -> bool {
    ["supervisor", "Elixir.Supervisor"].iter().any(|name| behaviours.contains(*name))
}

fn is_application(behaviours: &BTreeSet<String>) -> bool {
    ["application", "Elixir.Application"].iter().any(|name| behaviours.contains(*name))
}

type Chunks<'b> = BTreeMap<[u8; 4], &'b [u8]>;

fn unpack(content: &[u8]) -> Result<Vec<u8>, BeamError> {
    const TOO_LARGE: BeamError = BeamError("too large");
    if !content.starts_with(&[0x1f, 0x8b]) {
        return if content.len() as u64 <= MAX_BYTES { Ok(content.to_vec()) } else { Err(TOO_LARGE) };
    }
    let mut unpacked = Vec::new();
    let read = GzDecoder::new(content).take(MAX_BYTES + 1).read_to_end(&mut unpacked);
    read.map_err(|_| BeamError("corrupt compressed data"))?;
    if unpacked.len() as u64 <= MAX_BYTES { Ok(unpacked) } else { Err(TOO_LARGE) }
}

/// Parses `FOR1`, length, `BEAM`, then chunks of name, length and content, padded to four bytes.
fn chunks(content: &[u8]) -> Result<Chunks<'_>, BeamError> {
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

fn digest_of(chunks: &Chunks<'_>, of: &[&[u8; 4]]) -> Digest {
    let mut hasher = blake3::Hasher::new();
    for &name in of {
        let Some(content) = chunks.get(name) else { continue };
        hasher.update(name);
        hasher.update(&(content.len() as u64).to_be_bytes());
        match name {
            // The last of the six words is a hash of the debug information, which `beam_lib` also ignores.
            b"FunT" => {
                for word in content.get(4..).unwrap_or_default().chunks(24) {
                    hasher.update(word.get(..20).unwrap_or(word));
                }
            }
            _ => {
                hasher.update(content);
            }
        }
    }
    hasher.finalize().into()
}

/// The atom table, which starts with the module's name. Since OTP 28, a negative count means that the lengths use the
/// same compact encoding as small numbers in code.
fn atoms(chunks: &Chunks<'_>) -> Result<Vec<String>, BeamError> {
    const CORRUPT: BeamError = BeamError("corrupt atom table");
    let utf8 = chunks.get(b"AtU8");
    let content = utf8.or_else(|| chunks.get(b"Atom")).ok_or(BeamError("no atom table"))?;
    let (count, mut rest) = content.split_first_chunk::<4>().ok_or(CORRUPT)?;
    let count = i32::from_be_bytes(*count);
    if count.unsigned_abs() > MAX_ATOMS {
        return Err(CORRUPT);
    }
    let mut atoms = Vec::new();
    for _ in 0..count.unsigned_abs() {
        let (length, after) = atom_length(rest, count < 0).ok_or(CORRUPT)?;
        let (name, after) = after.split_at_checked(length).ok_or(CORRUPT)?;
        atoms.push(match utf8 {
            Some(_) => String::from_utf8_lossy(name).into_owned(),
            None => name.iter().map(|&byte| char::from(byte)).collect(),
        });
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
    (first & 0x10 == 0).then(|| (usize::from(first >> 5) << 8 | usize::from(second), rest))
}

/// Whether it calls `erlang:load_nif/2`. Imports are triples of module, function and arity.
fn loads_nif(chunks: &Chunks<'_>, atoms: &[String]) -> bool {
    triples(chunks, b"ImpT").any(|[module, function, _]| {
        atom(atoms, module) == Some("erlang") && atom(atoms, function) == Some("load_nif")
    })
}

/// Exports are triples of function, arity and label.
fn can_be_child(chunks: &Chunks<'_>, atoms: &[String]) -> bool {
    triples(chunks, b"ExpT")
        .any(|[function, ..]| matches!(atom(atoms, function), Some("start_link" | "child_spec")))
}

fn triples(chunks: &Chunks<'_>, name: &[u8; 4]) -> impl Iterator<Item = [u32; 3]> {
    code::table(chunks.get(name)).into_iter()
}

/// Atoms are numbered from 1.
fn atom(atoms: &[String], number: u32) -> Option<&str> {
    atoms.get(usize::try_from(number).ok()?.checked_sub(1)?).map(String::as_str)
}

fn behaviours(chunks: &Chunks<'_>) -> BTreeSet<String> {
    let attributes = chunks.get(b"Attr").and_then(|content| external::decode(content).ok());
    let mut behaviours = BTreeSet::new();
    for attribute in attributes.iter().filter_map(Term::as_list).flatten() {
        if let Some([name, values]) = attribute.as_tuple()
            && matches!(name.as_atom(), Some("behaviour" | "behavior"))
        {
            behaviours
                .extend(values.as_list().into_iter().flatten().filter_map(Term::as_atom).map(str::to_owned));
        }
    }
    behaviours
}
