//! Extracts what an upgrade depends on from compiled modules: a digest of the code, the behaviours, and the children
//! that a supervisor starts. Modules are parsed, never run.

pub(crate) mod chunks;
mod code;
mod instructions;

pub use code::Function;

use crate::ids::Digest;
use crate::terms::{Term, external};
pub use chunks::BeamError;
use chunks::{Chunks, atom, atoms, chunks, triples, unpack};
use code::ModuleCode;
use std::collections::BTreeSet;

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
