//! Compares modules function by function. relupd needs to know whether a supervisor's `init/1` has changed, but
//! releases are stripped of everything except the code. Two functions are equal if they, and all the functions they
//! reach in their module, have the same instructions. Their position in the module is ignored.

use super::chunks::{Chunks, table};
use super::instructions::{BeamInstruction, Operand, read};
use crate::ids::Digest;
use crate::terms::{Term, external};
use flate2::read::ZlibDecoder;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;

const LABEL: u8 = 1;
const FUNCTION: u8 = 2;
/// Opcodes of calls within the module. Their operand is the label of the function.
const CALLS: [u8; 3] = [4, 5, 6];
/// Opcodes that refer to a function in another module, each with the position of the operand that holds the import
/// table index.
const IMPORTS: [(u8, usize); 10] =
    [(7, 1), (8, 1), (9, 0), (10, 1), (11, 1), (78, 1), (124, 2), (125, 2), (152, 2), (185, 1)];
/// Opcodes whose first operand is the index of a fun in the lambda table.
const FUNS: [u8; 3] = [103, 171, 178];
/// Opcodes that refer to the module's string table by an offset: `bs_match_string` compares bits,
/// `bs_create_bin` builds a binary from segments.
const MATCH_STRING: u8 = 132;
const CREATE_BINARY: u8 = 177;
/// The number of operands before the segments, and in each segment.
const HEAD: usize = 6;
const SEGMENT: usize = 6;
/// Opcodes that only hold a position in the source.
const POSITIONS: [u8; 3] = [153, 183, 184];

/// The size limit for the decompressed literal table, in bytes. Generated tables reach a few megabytes.
const MAX_LITERALS: u64 = 16 << 20;

/// A function, together with all functions that it reaches in its module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// Equal for equal instructions.
    pub code: Digest,
    /// The child ids that appear as literals in the code.
    pub children: BTreeSet<String>,
    /// The atoms in the code, except the names of called functions. Code that starts a child mentions the
    /// child's module.
    pub names: BTreeSet<String>,
}

/// A function's name and arity.
type Name = (String, u64);

/// The functions of a module, and the tables that their operands refer to.
pub(super) struct ModuleCode<'b> {
    functions: Vec<(Name, Vec<BeamInstruction<'b>>)>,
    /// Maps labels to indexes in `functions`.
    owners: BTreeMap<u64, usize>,
    atoms: &'b [String],
    imports: Vec<[u32; 3]>,
    lambdas: Vec<[u32; 6]>,
    strings: &'b [u8],
    literals: Vec<Literal>,
}

/// An entry of the literal table.
struct Literal {
    /// `None` for a term that no file can contain, such as a closure.
    term: Option<Term>,
    digest: Digest,
}

impl<'b> ModuleCode<'b> {
    /// Returns `None` if an instruction is unknown, or the module is corrupt.
    pub(super) fn read(chunks: &Chunks<'b>, atoms: &'b [String]) -> Option<Self> {
        let mut code = Self {
            functions: Vec::new(),
            owners: BTreeMap::new(),
            atoms,
            imports: table(chunks.get(b"ImpT")),
            lambdas: table(chunks.get(b"FunT")),
            strings: chunks.get(b"StrT").copied().unwrap_or_default(),
            literals: literals(chunks.get(b"LitT").copied())?,
        };
        let mut between = Vec::new();
        for instruction in read(chunks.get(b"Code")?)? {
            if instruction.number == FUNCTION {
                let [_, name, arity] = instruction.operands.as_slice() else { return None };
                let name = (code.atom(name.number()?)?.to_owned(), arity.number()?);
                // The labels and positions before `func_info` belong to the same function: calls that match
                // no clause jump there.
                let before = code.functions.last_mut().map_or(&mut between, |(_, body)| body);
                let is_in_front =
                    |one: &BeamInstruction<'_>| one.number == LABEL || POSITIONS.contains(&one.number);
                let kept = before.iter().rposition(|one| !is_in_front(one)).map_or(0, |last| last + 1);
                let front = before.split_off(kept);
                code.functions.push((name, front));
            }
            code.functions.last_mut().map_or(&mut between, |(_, body)| body).push(instruction);
        }
        for (number, (_, body)) in code.functions.iter().enumerate() {
            let labels = body.iter().filter(|one| one.number == LABEL).flat_map(|one| &one.operands);
            code.owners.extend(labels.filter_map(Operand::number).map(|label| (label, number)));
        }
        Some(code)
    }

    /// Returns `None` if there is no such function, or if its code cannot be resolved.
    pub(super) fn function(&self, name: &str, arity: u64) -> Option<Function> {
        let mut next = vec![self.functions.iter().position(|((one, of), _)| one == name && *of == arity)?];
        let (mut reached, mut literals, mut names) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        while let Some(number) = next.pop() {
            let (name, body) = self.functions.get(number)?;
            if !reached.contains_key(name) {
                let normalized = Normalized::of(self, number, body)?;
                next.extend(normalized.calls);
                literals.extend(normalized.literals);
                names.extend(normalized.atoms.into_iter().map(str::to_owned));
                reached.insert(name, normalized.text);
            }
        }
        let mut children = BTreeSet::new();
        for term in literals.iter().filter_map(|literal| self.literals.get(*literal)?.term.as_ref()) {
            collect_child_ids(term, &mut children);
            collect_atoms(term, &mut names);
        }
        Some(Function { code: Digest::of(format!("{reached:?}").as_bytes()), children, names })
    }

    /// The text that this operand refers to, if it is an offset into the string table.
    fn string(&self, instruction: &BeamInstruction<'_>, place: usize) -> Option<&[u8]> {
        let operand = |place: usize| instruction.operands.get(place);
        let length = match instruction.number {
            MATCH_STRING if place == 3 => operand(2)?.integer()?.div_ceil(8),
            CREATE_BINARY if place >= HEAD && (place - HEAD) % SEGMENT == 4 => {
                let Operand::Atom(kind) = *operand(place - 4)? else { return None };
                (self.atom(kind) == Some("string")).then_some(operand(place + 1)?.integer()?)?
            }
            _ => return None,
        };
        let start = usize::try_from(operand(place)?.number()?).ok()?;
        self.strings.get(start..start.checked_add(usize::try_from(length).ok()?)?)
    }

    fn atom(&self, number: u64) -> Option<&str> {
        super::chunks::atom(self.atoms, number.try_into().ok()?)
    }
}

/// The instructions of a function, without anything that depends on its position in the module.
#[derive(Default)]
struct Normalized<'c> {
    text: Vec<u8>,
    atoms: Vec<&'c str>,
    /// The function's own labels, in order of first use.
    labels: Vec<u64>,
    calls: Vec<usize>,
    literals: Vec<usize>,
}

impl<'c> Normalized<'c> {
    fn of(code: &'c ModuleCode<'_>, function: usize, body: &[BeamInstruction<'_>]) -> Option<Self> {
        let mut normalized = Self::default();
        for instruction in body.iter().filter(|one| !POSITIONS.contains(&one.number)) {
            normalized.text.push(instruction.number);
            for (place, operand) in instruction.operands.iter().enumerate() {
                match code.string(instruction, place) {
                    Some(string) => normalized.append(&string),
                    None => normalized.operand(code, function, (instruction.number, place), operand)?,
                }
            }
        }
        Some(normalized)
    }

    fn operand(
        &mut self,
        code: &'c ModuleCode<'_>,
        function: usize,
        at: (u8, usize),
        operand: &Operand<'_>,
    ) -> Option<()> {
        let place = || usize::try_from(operand.number()?).ok();
        if IMPORTS.contains(&at) {
            let [module, name, arity] = *code.imports.get(place()?)?;
            self.append(&(code.atom(module.into())?, code.atom(name.into())?, arity));
            return Some(());
        }
        if FUNS.contains(&at.0) && at.1 == 0 && matches!(operand, Operand::Plain(_)) {
            let [name, arity, ..] = *code.lambdas.get(place()?)?;
            let lambda = (code.atom(name.into())?.to_owned(), u64::from(arity));
            self.calls.push(code.functions.iter().position(|(name, _)| *name == lambda)?);
            self.append(&lambda);
            return Some(());
        }
        match *operand {
            Operand::Atom(number) if number > 0 => {
                let atom = code.atom(number)?;
                self.atoms.push(atom);
                self.append(&atom);
            }
            Operand::Label(label) if label > 0 => match *code.owners.get(&label)? {
                own if own == function && !CALLS.contains(&at.0) => self.label(label),
                other => {
                    self.calls.push(other);
                    self.append(&code.functions.get(other)?.0);
                }
            },
            Operand::Plain(label) if at.0 == LABEL => self.label(label),
            Operand::Literal(_) => {
                self.text.extend(code.literals.get(place()?)?.digest.as_bytes());
                self.literals.push(place()?);
            }
            Operand::Packed(kind, bytes) => self.append(&(kind, bytes)),
            Operand::Plain(number) | Operand::Atom(number) | Operand::Label(number) => self.append(&number),
        }
        Some(())
    }

    fn append(&mut self, what: &impl std::fmt::Debug) {
        self.text.extend(format!("{what:?};").bytes());
    }

    fn label(&mut self, label: u64) {
        let known = self.labels.iter().position(|one| *one == label);
        let place = known.unwrap_or(self.labels.len());
        if known.is_none() {
            self.labels.push(label);
        }
        self.append(&place);
    }
}

/// Parses the literal table, in which each literal is prefixed with its length. Up to OTP 27 the table is compressed
/// and prefixed with its uncompressed length.
fn literals(content: Option<&[u8]>) -> Option<Vec<Literal>> {
    let Some(content) = content else { return Some(Vec::new()) };
    let (unpacked, rest) = content.split_first_chunk::<4>()?;
    let mut all = Vec::new();
    if u32::from_be_bytes(*unpacked) == 0 {
        all.extend(rest);
    } else {
        ZlibDecoder::new(rest).take(MAX_LITERALS + 1).read_to_end(&mut all).ok()?;
    }
    let (count, mut rest) = all.split_first_chunk::<4>()?;
    let mut literals = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let (length, after) = rest.split_first_chunk::<4>()?;
        let (literal, after) = after.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        let term = external::decode(literal).ok();
        let digest = match &term {
            Some(term) => Digest::of(format!("{:?}", without_positions(term)).as_bytes()),
            None => Digest::of(literal),
        };
        literals.push(Literal { term, digest });
        rest = after;
    }
    Some(literals)
}

/// Removes source positions. Logging macros insert them as `#{line => 12, file => "src/shop.erl", mfa =>
/// ...}`.
fn without_positions(term: &Term) -> Term {
    let all = |terms: &[Term]| terms.iter().map(without_positions).collect();
    match term {
        Term::Map(pairs) => {
            let is = |name: &str| pairs.iter().any(|(key, _)| key.as_atom() == Some(name));
            let is_position = is("line") && is("file");
            let kept = pairs
                .iter()
                .filter(|(key, _)| !is_position || !matches!(key.as_atom(), Some("line" | "file")));
            Term::Map(kept.map(|(key, value)| (key.clone(), without_positions(value))).collect())
        }
        Term::Tuple(parts) => Term::Tuple(all(parts)),
        Term::List(items) => Term::List(all(items)),
        other => other.clone(),
    }
}

fn collect_atoms(term: &Term, names: &mut BTreeSet<String>) {
    match term {
        Term::Atom(name) => {
            names.insert(name.clone());
        }
        Term::Map(pairs) => pairs.iter().for_each(|(_, value)| collect_atoms(value, names)),
        Term::Tuple(parts) => parts.iter().for_each(|part| collect_atoms(part, names)),
        Term::List(items) => items.iter().for_each(|item| collect_atoms(item, names)),
        _ => {}
    }
}

fn id_of(term: &Term) -> String {
    term.as_atom().map_or_else(|| term.to_string(), str::to_owned)
}

/// Collects the ids in `#{id => shop_counter, start => ...}` and in `{shop_counter, {M, F, A}, Restart,
/// Shutdown, Type, Modules}`.
fn collect_child_ids(term: &Term, children: &mut BTreeSet<String>) {
    match term {
        Term::Map(pairs) => {
            let value = |wanted: &str| pairs.iter().find(|(key, _)| key.as_atom() == Some(wanted));
            if let (Some((_, id)), Some(_)) = (value("id"), value("start")) {
                children.insert(id_of(id));
            }
            pairs.iter().for_each(|(_, value)| collect_child_ids(value, children));
        }
        Term::Tuple(parts) => {
            if let [id, start, _, _, _, _] = parts.as_slice()
                && start.as_tuple().is_some_and(|start| start.len() == 3)
            {
                children.insert(id_of(id));
            }
            parts.iter().for_each(|part| collect_child_ids(part, children));
        }
        Term::List(items) => items.iter().for_each(|item| collect_child_ids(item, children)),
        _ => {}
    }
}
