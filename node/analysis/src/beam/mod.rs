//! Reads one compiled module. Modules are parsed, never run.
//!
//! A caller asks only for as much as it needs, because each level costs about ten times the one before:
//!
//! | function | decodes | used for |
//! |---|---|---|
//! | [`interface`] | the tables of exports, imports and atoms | every module |
//! | [`calls`] | the instructions that call something | the modules that may lead to a change |
//! | [`bodies`], [`traces`] | every instruction, following the registers | changed modules and their neighbors |

mod bodies;
mod body;
mod calls;
mod children;
mod clause;
mod digest;
mod effects;
mod file;
mod generated;
mod interface;
mod kind;
mod noise;
mod outline;
mod records;
mod roles;
mod symbols;
mod texts;
mod trace;

pub(crate) use bodies::Bodies;
pub(crate) use body::{Body, Keys};
pub(crate) use calls::{Calls, References};
pub use children::StartFunction;
pub(crate) use effects::{Message, StoredValue};
pub use file::chunks::BeamError;
pub(crate) use generated::{describes_its_module, is_for_the_compiler, is_template};
pub use interface::Interface;
pub use kind::{Kind, key_term};
pub(crate) use noise::Noise;
pub(crate) use outline::outlines;
pub use records::Records;
pub(crate) use symbols::{BySymbol, Name, Symbol, Symbols};
pub(crate) use texts::{Texts, file_name};
pub(crate) use trace::{Context, Known, Origin, Site, Tags, Target, Trace, Value};

use file::chunks::{Chunks, atoms, chunks, literal_table, unpack};
use file::code::{self, ModuleCode};
use relupd_release::Digest;
use relupd_release::terms::{Term, external};

/// The chunks that cannot change what a module does: paths, lines, documentation, the compiler's features, and hints for
/// tools and the JIT compiler. The attributes are compared separately. Every other chunk counts as code.
const IGNORED_CHUNKS: [&[u8; 4]; 13] = [
    b"Abst", b"Attr", b"CInf", b"DbgB", b"Dbgi", b"Docs", b"ExCk", b"ExDc", b"ExDp", b"Line", b"LocT",
    b"Meta", b"Type",
];

/// The chunks of code that the analysis understands.
const KNOWN_CHUNKS: [&[u8; 4]; 8] = [b"Atom", b"AtU8", b"Code", b"ExpT", b"FunT", b"ImpT", b"LitT", b"StrT"];

const LITERALS: &[u8; 4] = b"LitT";

/// These attributes only matter to the build. Unless the author sets `vsn`, it is a digest of the code.
const BUILD_ATTRIBUTES: [&str; 4] = ["vsn", "external_resource", "dialyzer", "deprecated"];

const UNKNOWN_CODE: BeamError = BeamError("unknown instructions");
const CORRUPT_LITERALS: BeamError = BeamError("corrupt literal table");

/// What an appup needs to know about a module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beam {
    pub interface: Interface,
    /// Two modules with the same digest behave the same.
    pub code: Digest,
    /// The digest without literals, which contain paths from the build machine.
    pub logic: Digest,
    /// The function that determines which processes the module starts: a supervisor's `init/1`, or an application
    /// callback module's `start/2`. `None` for other modules, or if the code cannot be decoded.
    pub starts: Option<StartFunction>,
}

impl Beam {
    /// Parses a `.beam` file, compressed or not.
    pub fn parse(content: &[u8]) -> Result<Self, BeamError> {
        with_chunks(content, |chunks| {
            let atoms = atoms(chunks)?;
            let interface = Interface::of(chunks, atoms.clone())?;
            let start_function =
                |name, arity| StartFunction::of(&ModuleCode::read(chunks, &atoms)?, name, arity);
            let starts = if interface.is_supervisor() {
                start_function("init", 1)
            } else if interface.is_application() {
                start_function("start", 2)
            } else {
                None
            };
            let logic = digest_of(chunks, |name| is_code(name) && name != LITERALS);
            Ok(Self { interface, code: digest_of(chunks, is_code), logic, starts })
        })
    }
}

/// The value of [`Beam::code`] alone.
pub(crate) fn code_digest(content: &[u8]) -> Result<Digest, BeamError> {
    with_chunks(content, |chunks| Ok(digest_of(chunks, is_code)))
}

/// Two versions of a module that agree in all of these differ only in what a build adds.
pub(crate) struct Digests {
    /// The value of [`Beam::code`].
    pub(crate) code: Digest,
    /// The attributes that `module_info/1` returns, apart from those of the build.
    pub(crate) attributes: Digest,
    /// The literals are also part of `code`.
    pub(crate) literals: Digest,
    /// The name of a chunk that counts as code, and that the analysis does not understand.
    pub(crate) unknown_chunk: Option<String>,
}

pub(crate) fn digests(content: &[u8], noise: Noise<'_>) -> Result<Digests, BeamError> {
    with_chunks(content, |chunks| {
        Ok(Digests {
            code: digest_of(chunks, is_code),
            attributes: attributes_digest(chunks, noise),
            literals: digest_of(chunks, |name| name == LITERALS),
            unknown_chunk: chunks
                .keys()
                .find(|name| is_code(name) && !KNOWN_CHUNKS.contains(name))
                .map(|name| name.escape_ascii().to_string()),
        })
    })
}

pub(crate) fn interface(content: &[u8]) -> Result<Interface, BeamError> {
    with_chunks(content, |chunks| Interface::of(chunks, atoms(chunks)?))
}

pub(crate) fn texts(content: &[u8]) -> Result<Texts, BeamError> {
    with_chunks(content, |chunks| Texts::of(chunks).ok_or(CORRUPT_LITERALS))
}

/// The constant terms of a module.
pub(crate) fn literals(content: &[u8]) -> Result<Vec<Term>, BeamError> {
    with_chunks(content, |chunks| {
        let table = literal_table(chunks).ok_or(CORRUPT_LITERALS)?;
        let literals = code::literals(&table).ok_or(CORRUPT_LITERALS)?;
        Ok(literals.iter().filter_map(|literal| literal.term().cloned()).collect())
    })
}

pub(crate) fn calls(content: &[u8], symbols: &mut Symbols) -> Result<Calls, BeamError> {
    with_chunks(content, |chunks| {
        let atoms = atoms(chunks)?;
        let code = ModuleCode::read_calls(chunks, &atoms).ok_or(UNKNOWN_CODE)?;
        Calls::of(&code, symbols).ok_or(UNKNOWN_CODE)
    })
}

pub(crate) fn bodies(content: &[u8], noise: Noise<'_>) -> Result<Bodies, BeamError> {
    with_code(content, |code| Bodies::of(code, noise))
}

/// One trace for each function, in the order of the code.
pub(crate) fn traces(content: &[u8], context: Context<'_>) -> Result<Vec<Trace>, BeamError> {
    with_code(content, |code| trace::of_module(code, context))
}

/// `None` if the module has no Erlang debug information.
pub(crate) fn records(content: &[u8]) -> Result<Option<Records>, BeamError> {
    with_chunks(content, |chunks| Ok(records::records(chunks)))
}

fn with_chunks<T>(
    content: &[u8],
    read: impl FnOnce(&Chunks<'_>) -> Result<T, BeamError>,
) -> Result<T, BeamError> {
    read(&chunks(&unpack(content)?)?)
}

fn with_code<T>(content: &[u8], read: impl FnOnce(&ModuleCode<'_>) -> Option<T>) -> Result<T, BeamError> {
    with_chunks(content, |chunks| {
        let atoms = atoms(chunks)?;
        let code = ModuleCode::read(chunks, &atoms).ok_or(UNKNOWN_CODE)?;
        read(&code).ok_or(UNKNOWN_CODE)
    })
}

fn attributes_digest(chunks: &Chunks<'_>, noise: Noise<'_>) -> Digest {
    let mut attributes = match chunks.get(b"Attr").map(|content| (content, external::decode(content))) {
        None => Vec::new(),
        Some((_, Ok(Term::List(attributes)))) => attributes,
        // Attributes that cannot be decoded count as changed whenever their bytes do.
        Some((content, _)) => return Digest::of(content),
    };
    let name = |attribute: &Term| Some(attribute.as_tuple()?.first()?.as_atom()?.to_owned());
    attributes.retain(|attribute| name(attribute).is_none_or(|name| !BUILD_ATTRIBUTES.contains(&&*name)));
    attributes.sort_by_cached_key(name);
    Digest::of(&external::encode(&noise.removed(&Term::List(attributes))))
}

fn is_code(chunk: &[u8; 4]) -> bool {
    !IGNORED_CHUNKS.contains(&chunk)
}

fn digest_of(chunks: &Chunks<'_>, is_wanted: impl Fn(&[u8; 4]) -> bool) -> Digest {
    let mut hasher = blake3::Hasher::new();
    for (name, content) in chunks.iter().filter(|(name, _)| is_wanted(name)) {
        hasher.update(name);
        hasher.update(&(content.len() as u64).to_be_bytes());
        if name != b"FunT" {
            hasher.update(content);
            continue;
        }
        // The last of a row's six words is a hash of the debug information, which `beam_lib` also ignores.
        for row in content.get(4..).unwrap_or_default().chunks(24) {
            hasher.update(row.get(..20).unwrap_or(row));
        }
    }
    hasher.finalize().into()
}
