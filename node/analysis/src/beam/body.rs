//! What one function mentions, builds and expects.

use super::digest::digest;
use super::effects::{Effects, remote_callee};
use super::file::code::{FunctionCode, ModuleCode, Resolved};
use super::file::instructions::Operand;
use super::file::opcode;
use super::generated;
use super::kind::key_name;
use super::noise::Noise;
use super::texts::as_path;
use super::trace::{Known, Trace};
use crate::libraries::{KeyAccess, LIBRARIES};
use relupd_release::Digest;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

/// The atom and string keys of a map, by the names that [`key_name`] gives them.
pub(crate) type Keys = BTreeSet<String>;

/// A function, together with its funs and comprehensions.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub(crate) digest: Digest,
    /// The atoms that the function uses as values, also within literals.
    pub(crate) atoms: BTreeSet<String>,
    /// The texts that could be paths.
    pub(crate) texts: BTreeSet<String>,
    /// The functions of the same module that this one calls.
    pub(crate) local_calls: BTreeSet<FunctionId>,
    /// The functions that this one starts by name: in a child spec, or as the arguments of a call.
    pub(crate) started_by_name: BTreeSet<NamedFunction>,
    /// The keys of each plain map that the function builds, and of all its map updates together.
    pub(crate) built_maps: BTreeSet<Keys>,
    /// The keys that the function looks up in a map without a default.
    pub(crate) required_keys: Keys,
    /// The keys that the function looks up in a keyword list without a default.
    pub(crate) required_keywords: Keys,
    /// The keys that the function looks up in a keyword list, and can do without.
    pub(crate) optional_keywords: Keys,
    /// The tags and sizes of the tuples that the function matches. A record is such a tuple.
    pub(crate) tagged_tuples: BTreeSet<(String, u64)>,
    /// The size of each other tuple that the function matches.
    pub(crate) tuple_sizes: Vec<u64>,
    /// Whether the function contains an operation that only records compile to.
    pub(crate) uses_records: bool,
    pub(crate) calls_a_fun: bool,
    /// Whether the function does no more than return its arguments in one tuple.
    pub(crate) only_returns_a_tuple: bool,
    pub(crate) effects: Effects,
}

/// The `M` and `F` of `{M, F, Arguments}`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamedFunction {
    pub(crate) module: String,
    pub(crate) name: String,
}

/// A module's code, with the trace of each function.
#[derive(Clone, Copy)]
pub(super) struct TracedCode<'c, 'b> {
    pub(super) code: &'c ModuleCode<'b>,
    pub(super) traces: &'c [Trace],
    pub(super) noise: Noise<'c>,
}

impl Body {
    /// The functions at these indexes, taken together. `None` if the code is corrupt.
    pub(super) fn of(module: TracedCode<'_, '_>, functions: &[usize]) -> Option<Self> {
        let code = module.code;
        let first = &code.functions[*functions.first()?];
        let body = Self {
            digest: digest(code, functions, module.noise)?,
            atoms: BTreeSet::new(),
            texts: BTreeSet::new(),
            local_calls: BTreeSet::new(),
            started_by_name: BTreeSet::new(),
            built_maps: BTreeSet::new(),
            required_keys: Keys::new(),
            required_keywords: Keys::new(),
            optional_keywords: Keys::new(),
            tagged_tuples: BTreeSet::new(),
            tuple_sizes: Vec::new(),
            uses_records: false,
            calls_a_fun: false,
            only_returns_a_tuple: only_returns_a_tuple(first),
            effects: Effects::default(),
        };
        let mut reader = BodyReader { code, body, updated_keys: Keys::new(), named_in_tuples: Vec::new() };
        for &function in functions {
            for (position, instruction) in code.functions[function].instructions.iter().enumerate() {
                let operands = code.operands(function, instruction)?;
                reader.read(instruction.opcode, &operands, module.traces[function].inputs_at(position));
            }
        }
        Some(reader.finish(first))
    }
}

struct BodyReader<'c, 'b> {
    code: &'c ModuleCode<'b>,
    body: Body,
    /// The keys that the function sets in maps that it has not built itself.
    updated_keys: Keys,
    /// The functions named in `{M, F, A}` tuples. They count as started only if this one turns out to build a child spec.
    named_in_tuples: Vec<NamedFunction>,
}

impl BodyReader<'_, '_> {
    fn read(&mut self, opcode: u8, operands: &[Resolved<'_>], inputs: &[Known]) {
        self.body.effects.add_instruction(opcode, operands, inputs);
        for operand in operands {
            self.read_operand(operand);
        }
        match remote_callee(opcode, operands) {
            Some(callee) => self.read_call(&callee, inputs),
            None => self.read_operation(opcode, operands),
        }
    }

    fn read_operand(&mut self, operand: &Resolved<'_>) {
        match operand {
            Resolved::Atom(name) => {
                self.body.atoms.insert((*name).to_owned());
            }
            Resolved::Text(text) => self.add_text(text),
            Resolved::Function(callee) if !self.code.functions[*callee].is_generated() => {
                self.body.local_calls.insert(self.code.id(*callee));
            }
            Resolved::Literal(literal) => {
                for part in literal.term().into_iter().flat_map(Term::parts) {
                    self.read_part_of_literal(part);
                }
            }
            Resolved::Function(_) | Resolved::Import(..) | Resolved::Label(_) | Resolved::Other(_) => {}
        }
    }

    fn read_part_of_literal(&mut self, part: &Term) {
        match part {
            Term::Atom(name) => {
                self.body.atoms.insert(name.clone());
            }
            Term::String(text) => self.add_text(text.as_bytes()),
            Term::Binary(text) => self.add_text(text),
            Term::Map(pairs) => {
                self.body.built_maps.insert(keys_of_literal(part));
                self.body.effects.add_literal_map(pairs);
            }
            Term::Tuple(elements) => {
                if let [Term::Atom(module), Term::Atom(name), _] = elements.as_slice() {
                    self.named_in_tuples.push(NamedFunction { module: module.clone(), name: name.clone() });
                }
            }
            _ => {}
        }
    }

    fn add_text(&mut self, text: &[u8]) {
        self.body.texts.extend(as_path(text).map(str::to_owned));
    }

    fn read_call(&mut self, callee: &FunctionId, arguments: &[Known]) {
        let name_in = |index: usize| key_name(arguments.get(index)?.term()?);
        if let Some(key_use) = LIBRARIES.values.keys.iter().find(|one| one.calls.contains(callee)) {
            let keys = match key_use.access {
                Some(KeyAccess::Requires) => &mut self.body.required_keys,
                Some(KeyAccess::Adds) => &mut self.updated_keys,
                Some(KeyAccess::RequiresKeyword) => &mut self.body.required_keywords,
                Some(KeyAccess::ReadsKeyword) => &mut self.body.optional_keywords,
                None => return,
            };
            keys.extend(name_in(key_use.key));
        } else if callee.arity >= 3 && LIBRARIES.functions.running_by_name.contains(callee) {
            // The module comes second if the call also takes a node or a supervisor.
            for first in [0, 1] {
                if let Some((module, name)) = name_in(first).zip(name_in(first + 1)) {
                    self.body.started_by_name.insert(NamedFunction { module, name });
                }
            }
        }
    }

    /// Notes what an instruction does with maps, tuples and funs.
    fn read_operation(&mut self, opcode: u8, operands: &[Resolved<'_>]) {
        let body = &mut self.body;
        match (opcode, operands) {
            (opcode::PUT_MAP_ASSOC, [_, Resolved::Literal(literal), _, _, _, pairs @ ..]) => {
                let mut keys = keys_of_pairs(pairs);
                keys.extend(literal.term().into_iter().flat_map(keys_of_literal));
                body.built_maps.insert(keys);
            }
            (opcode::PUT_MAP_ASSOC, [_, _, _, _, _, pairs @ ..]) => {
                self.updated_keys.extend(keys_of_pairs(pairs))
            }
            (opcode::PUT_MAP_EXACT, [_, _, _, _, _, pairs @ ..]) => {
                self.updated_keys.extend(keys_of_pairs(pairs));
                body.required_keys.extend(keys_of_pairs(pairs));
            }
            (opcode::GET_MAP_ELEMENTS, [_, _, _, pairs @ ..]) => {
                body.required_keys.extend(keys_of_pairs(pairs))
            }
            (opcode::HAS_MAP_FIELDS, [_, _, _, keys @ ..]) => {
                body.required_keys.extend(keys.iter().filter_map(key_of_operand));
            }
            (_, [_, Resolved::Import("erlang", "map_get", 2), key, ..]) => {
                body.required_keys.extend(key_of_operand(key));
            }
            (opcode::IS_TAGGED_TUPLE, [_, _, size, Resolved::Atom(tag)]) => {
                body.tagged_tuples.extend(size.number().map(|size| ((*tag).to_owned(), size)));
            }
            (opcode::TEST_ARITY, [_, _, size]) => body.tuple_sizes.extend(size.number()),
            (opcode::SELECT_TUPLE_ARITY, [_, _, _, cases @ ..]) => {
                body.tuple_sizes.extend(cases.iter().filter_map(Resolved::number));
            }
            (opcode::PUT_TUPLE2, [.., Resolved::Atom(module), Resolved::Atom(name), _]) => {
                self.named_in_tuples
                    .push(NamedFunction { module: (*module).to_owned(), name: (*name).to_owned() });
            }
            (opcode::BADRECORD, _) => body.uses_records = true,
            _ if opcode::is_fun_call(opcode) => body.calls_a_fun = true,
            _ => {}
        }
    }

    fn finish(self, function: &FunctionCode<'_>) -> Body {
        let mut body = self.body;
        if !body.atoms.is_disjoint(&LIBRARIES.processes.child_spec_atoms) {
            body.started_by_name.extend(self.named_in_tuples);
        }
        body.built_maps.insert(self.updated_keys);
        body.built_maps.retain(|keys| !keys.is_empty() && !keys.contains("__struct__"));
        if generated::builds_no_state(function.name, function.arity, &body.atoms) {
            body.built_maps.clear();
            body.effects.stored.clear();
        }
        if generated::builds_a_query(&body.atoms) {
            let is_of_the_query = |key: &String| LIBRARIES.generated.query_fields.contains(key);
            body.effects.stored.retain(|stored| !stored.key.as_ref().is_some_and(is_of_the_query));
        }
        body
    }
}

fn only_returns_a_tuple(function: &FunctionCode<'_>) -> bool {
    let work = Vec::from_iter(function.instructions.iter().filter(|one| !opcode::is_bookkeeping(one.opcode)));
    let [only] = work.as_slice() else { return false };
    let has_literal = only.operands.iter().any(|operand| matches!(operand, Operand::Literal(_)));
    only.opcode == opcode::PUT_TUPLE2 && !has_literal
}

fn key_of_operand(operand: &Resolved<'_>) -> Option<String> {
    match operand {
        Resolved::Atom(name) => Some((*name).to_owned()),
        other => key_name(other.literal_term()?),
    }
}

/// The keys in a list of operands in which keys and values alternate.
fn keys_of_pairs(pairs: &[Resolved<'_>]) -> Keys {
    pairs.iter().step_by(2).filter_map(key_of_operand).collect()
}

pub(super) fn keys_of_literal(term: &Term) -> Keys {
    let Term::Map(pairs) = term else { return Keys::new() };
    pairs.iter().filter_map(|(key, _)| key_name(key)).collect()
}
