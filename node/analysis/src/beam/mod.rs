//! Extracts what an upgrade depends on from compiled modules: digests of the code, the functions that it calls, and the
//! shapes of its data. Modules are parsed, never run.

mod body;
mod calls;
mod children;
pub(crate) mod chunks;
mod code;
pub(crate) mod dependence;
mod digest;
mod effects;
mod flow;
mod generated;
mod instructions;
mod interface;
pub(crate) mod noise;
mod outline;
mod records;
pub(crate) mod roles;
mod symbols;
mod texts;

pub(crate) use body::{Bodies, Body, Keys};
pub(crate) use calls::{Calls, References, reachable};
pub use children::Function;
pub use chunks::BeamError;
pub(crate) use effects::Message;
pub use effects::key_term;
pub use flow::Kind;
pub(crate) use flow::is_eager;
pub(crate) use generated::{describes_its_module, is_for_the_compiler, is_template};
pub use interface::Interface;
pub(crate) use outline::outlines;
pub use records::Records;
pub(crate) use relupd_release::function::{FunctionId, is_elixir, source_name};
pub(crate) use symbols::{BySymbol, Name, Symbol, SymbolSet, Symbols};
pub(crate) use texts::{Texts, file_name};

use crate::beam::noise::Noise;
use chunks::{Chunks, atoms, chunks, unpack};
use code::ModuleCode;
use dependence::{Context, Dependence};
use relupd_release::ids::Digest;
use relupd_release::terms::{Term, external};

/// The chunks that make up the code, as in `beam_lib:md5/1`. Excludes compile time, paths and debug information.
const CODE_CHUNKS: [&[u8; 4]; 8] = [b"Atom", b"AtU8", b"Code", b"StrT", b"ImpT", b"ExpT", b"FunT", b"LitT"];

/// `CODE_CHUNKS` without the literals.
const LOGIC_CHUNKS: &[&[u8; 4]] = &[b"Atom", b"AtU8", b"Code", b"StrT", b"ImpT", b"ExpT", b"FunT"];

const UNKNOWN_CODE: BeamError = BeamError("unknown instructions");

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beam {
    pub interface: Interface,
    /// Two modules with the same digest behave the same.
    pub code: Digest,
    /// The digest without literals, which contain paths from the build machine.
    pub logic: Digest,
    /// The function that determines which processes it starts: a supervisor's `init/1`, or an application callback
    /// module's `start/2`. `None` for other modules, or if the code cannot be decoded.
    pub starts: Option<Function>,
}

impl Beam {
    /// Parses a `.beam` file, compressed or not.
    pub fn parse(content: &[u8]) -> Result<Self, BeamError> {
        with_chunks(content, |chunks| {
            let atoms = atoms(chunks)?;
            let interface = Interface::of(chunks, atoms.clone())?;
            let decides = match (interface.is_supervisor(), interface.is_application()) {
                (true, _) => Some(("init", 1)),
                (false, true) => Some(("start", 2)),
                (false, false) => None,
            };
            let starts = decides
                .and_then(|(name, arity)| Function::of(&ModuleCode::read(chunks, &atoms)?, name, arity));
            Ok(Self {
                interface,
                code: digest_of(chunks, &CODE_CHUNKS),
                logic: digest_of(chunks, LOGIC_CHUNKS),
                starts,
            })
        })
    }
}

/// The value of [`Beam::code`] alone.
pub(crate) fn code_digest(content: &[u8]) -> Result<Digest, BeamError> {
    with_chunks(content, |chunks| Ok(digest_of(chunks, &CODE_CHUNKS)))
}

/// Two versions of a module that agree in all of these differ only in what a build adds.
pub(crate) struct Digests {
    /// The value of [`Beam::code`].
    pub(crate) code: Digest,
    pub(crate) attributes: Digest,
    /// Part of `code`.
    pub(crate) literals: Digest,
}

pub(crate) fn digests(content: &[u8], noise: Noise<'_>) -> Result<Digests, BeamError> {
    with_chunks(content, |chunks| {
        Ok(Digests {
            code: digest_of(chunks, &CODE_CHUNKS),
            attributes: attributes_digest(chunks, noise),
            literals: digest_of(chunks, &[b"LitT"]),
        })
    })
}

/// The digest of the attributes that `module_info/1` returns. The version is a digest of the code unless the author sets it.
fn attributes_digest(chunks: &Chunks<'_>, noise: Noise<'_>) -> Digest {
    const OF_THE_BUILD: [&str; 4] = ["vsn", "external_resource", "dialyzer", "deprecated"];
    let attributes = chunks.get(b"Attr").and_then(|content| external::decode(content).ok());
    let name = |attribute: &Term| Some(attribute.as_tuple()?.first()?.as_atom()?.to_owned());
    let all = attributes.iter().filter_map(Term::as_list).flatten();
    let mut kept = Vec::from_iter(
        all.filter(|one| name(one).is_none_or(|name| !OF_THE_BUILD.contains(&&*name))).cloned(),
    );
    kept.sort_by_cached_key(name);
    Digest::of(&external::encode(&noise.removed(&Term::List(kept))))
}

pub(crate) fn texts(content: &[u8]) -> Result<Texts, BeamError> {
    with_chunks(content, |chunks| Texts::of(chunks).ok_or(BeamError("corrupt literal table")))
}

/// The constant terms of a module.
pub(crate) fn literals(content: &[u8]) -> Result<Vec<Term>, BeamError> {
    with_chunks(content, |chunks| {
        let all = chunks::literal_table(chunks).and_then(|table| code::literals(&table));
        let all = all.ok_or(BeamError("corrupt literal table"))?;
        Ok(all.iter().filter_map(|literal| literal.term().cloned()).collect())
    })
}

pub(crate) fn interface(content: &[u8]) -> Result<Interface, BeamError> {
    with_chunks(content, |chunks| Interface::of(chunks, atoms(chunks)?))
}

pub(crate) fn calls(content: &[u8], symbols: &mut Symbols) -> Result<Calls, BeamError> {
    with_chunks(content, |chunks| {
        ModuleCode::read_calls(chunks, &atoms(chunks)?)
            .and_then(|code| Calls::of(&code, symbols))
            .ok_or(UNKNOWN_CODE)
    })
}

pub(crate) fn bodies(content: &[u8], noise: Noise<'_>) -> Result<Bodies, BeamError> {
    with_chunks(content, |chunks| {
        ModuleCode::read(chunks, &atoms(chunks)?)
            .and_then(|code| Bodies::of(&code, noise))
            .ok_or(UNKNOWN_CODE)
    })
}

pub(crate) fn dependences(content: &[u8], context: Context<'_>) -> Result<Vec<Dependence>, BeamError> {
    with_chunks(content, |chunks| {
        ModuleCode::read(chunks, &atoms(chunks)?)
            .and_then(|code| dependence::of_module(&code, context))
            .ok_or(UNKNOWN_CODE)
    })
}

/// `None` if the module has no Erlang debug information.
pub(crate) fn records(content: &[u8]) -> Option<Records> {
    with_chunks(content, |chunks| Ok(records::records(chunks))).ok()?
}

fn with_chunks<T>(
    content: &[u8],
    read: impl FnOnce(&Chunks<'_>) -> Result<T, BeamError>,
) -> Result<T, BeamError> {
    read(&chunks(&unpack(content)?)?)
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
