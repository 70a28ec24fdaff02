//! What each function of a module mentions, builds and expects.

use super::calls::reachable;
use super::code::{FunctionCode, ModuleCode, Resolved};
use super::digest::{digest, digest_of_parts};
use super::effects::{Effects, key_name};
use super::flow::{self, Place};
use super::generated;
use super::instructions::{BeamInstruction, Operand, opcode};
use super::texts::as_path;
use crate::beam::noise::Noise;
use relupd_release::function::FunctionId;
use relupd_release::ids::Digest;
use relupd_release::terms::Term;
use std::collections::{BTreeMap, BTreeSet};

/// A periodic job sets its next timer within this many nested calls.
const MAX_CALLS_TO_SEND: usize = 2;

/// Functions with these names take a module and a function, and run it once.
const STARTERS: [&str; 9] = [
    "apply",
    "async",
    "spawn",
    "spawn_link",
    "spawn_monitor",
    "spawn_opt",
    "start",
    "start_child",
    "start_link",
];

/// A function that mentions one of these may build a child spec.
const OF_CHILD_SPECS: [&str; 4] = ["start", "permanent", "transient", "temporary"];

pub(crate) type Keys = BTreeSet<String>;

/// A function, together with its funs and comprehensions.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub(crate) digest: Digest,
    /// Includes those in literals, but not the names of called functions.
    pub(crate) atoms: BTreeSet<String>,
    pub(crate) texts: BTreeSet<String>,
    /// The functions of the same module that it calls.
    pub(crate) local_calls: BTreeSet<FunctionId>,
    /// The modules and functions that it starts by name: in a child spec, or as the arguments of a call.
    pub(crate) starts: BTreeSet<(String, String)>,
    /// The atom and string keys of each plain map that it builds, and of all its map updates together.
    pub(crate) built_maps: BTreeSet<Keys>,
    /// The keys that it looks up without a default.
    pub(crate) required_keys: Keys,
    /// The same for keyword lists.
    pub(crate) required_keywords: Keys,
    /// The keys that it looks up in a keyword list, and can do without.
    pub(crate) optional_keywords: Keys,
    /// The tags and sizes of the tuples that it matches. A record is such a tuple.
    pub(crate) tagged_tuples: BTreeSet<(String, u64)>,
    /// The size of each other tuple that it matches.
    pub(crate) tuple_sizes: Vec<u64>,
    /// Whether it contains an operation that only records compile to.
    pub(crate) uses_records: bool,
    pub(crate) calls_a_fun: bool,
    /// Whether it does no more than return its arguments in one tuple.
    pub(crate) is_trivial: bool,
    pub(crate) effects: Effects,
}

/// The code in a server's callback that handles one message without sending it again. A retry ends with such code,
/// whereas a periodic job has none.
#[derive(Debug)]
pub(crate) struct Clause {
    pub(crate) digest: Digest,
    pub(crate) callees: BTreeSet<FunctionId>,
    /// Whether other code for this message does send it again.
    pub(crate) can_retry: bool,
}

/// The bodies of a module's functions.
#[derive(Debug, Default)]
pub(crate) struct Bodies {
    pub(crate) functions: BTreeMap<FunctionId, Body>,
    /// By the name that `erlang:fun_info/2` reports.
    pub(crate) funs: BTreeMap<String, Body>,
    /// The fields of the Elixir struct that the module defines.
    pub(crate) struct_fields: Option<Keys>,
    pub(crate) has_on_load: bool,
    /// The names of the funs that it creates, each with whether it may be kept after the call that it is passed to.
    pub(crate) created_funs: BTreeMap<String, bool>,
    /// By callback and tag, for the messages that the module itself sends.
    pub(crate) clauses: BTreeMap<(FunctionId, String), Clause>,
}

impl Bodies {
    pub(super) fn of(code: &ModuleCode<'_>, noise: Noise<'_>) -> Option<Self> {
        let mut bodies = Self { struct_fields: struct_fields(code), ..Self::default() };
        for (index, function) in code.functions.iter().enumerate() {
            let body = Body::of(code, &code.reached(index, |one| one.is_generated()), noise)?;
            bodies.has_on_load |= function.instructions.iter().any(|one| one.number == opcode::ON_LOAD);
            match function.is_generated() {
                true => bodies.funs.insert(function.name.to_owned(), body),
                false => bodies.functions.insert(code.id(index), body),
            };
            for (position, instruction) in function.instructions.iter().enumerate() {
                let creates =
                    opcode::FUNS.contains(&instruction.number) && !opcode::is_call(instruction.number);
                if creates && let Resolved::Function(fun) = code.operand(index, instruction, 0)? {
                    let may_be_kept = Place { code, function: index, position }.fun_may_be_kept();
                    *bodies.created_funs.entry(code.functions[fun].name.to_owned()).or_default() |=
                        may_be_kept;
                }
            }
        }
        let tags = bodies.functions.values().flat_map(|body| &body.effects.sent).map(|message| &message.tag);
        let mut clauses = BTreeMap::new();
        for tag in BTreeSet::from_iter(tags) {
            for index in ["handle_info", "handle_cast"].into_iter().filter_map(|name| code.find(name, 2)) {
                let clause = Clause::of(code, &bodies, index, tag, noise);
                clauses.extend(clause.map(|clause| ((code.id(index), tag.clone()), clause)));
            }
        }
        Some(Self { clauses, ..bodies })
    }

    /// Every atom in the module's functions.
    pub(crate) fn atoms(&self) -> BTreeSet<&String> {
        self.functions.values().flat_map(|body| &body.atoms).collect()
    }

    /// The bodies of this function, and of those that it reaches within the module.
    pub(crate) fn below<'a>(&'a self, function: &'a FunctionId) -> impl Iterator<Item = &'a Body> {
        self.reached([function]).into_iter().filter_map(|one| self.functions.get(one))
    }

    /// These functions, and those that they reach within the module.
    pub(crate) fn reached<'a>(
        &'a self,
        from: impl IntoIterator<Item = &'a FunctionId>,
    ) -> BTreeSet<&'a FunctionId> {
        reachable(from, |function| {
            self.functions.get(function).into_iter().flat_map(|body| &body.local_calls)
        })
    }
}

impl Clause {
    /// `None` if the function has no clause for this tag.
    fn of(
        code: &ModuleCode<'_>,
        bodies: &Bodies,
        function: usize,
        tag: &str,
        noise: Noise<'_>,
    ) -> Option<Self> {
        let starts = flow::clause_starts(code, function, tag);
        let all = flow::returning(code, function, starts.clone(), |_| false);
        let resends = |position| always_sends(Place { code, function, position }, tag, MAX_CALLS_TO_SEND);
        let instructions =
            Some(flow::returning(code, function, starts, resends)).filter(|found| !found.is_empty())?;
        let has_other_paths = all.len() > instructions.len();
        let part = |index: usize| match index == function {
            true => instructions.clone(),
            false => code.functions[index].instructions.iter().collect(),
        };
        let (mut parts, mut callees, mut next) = (vec![function], BTreeSet::new(), 0);
        while let Some(&index) = parts.get(next) {
            for operand in part(index).into_iter().filter_map(|one| code.operands(index, one)).flatten() {
                match operand {
                    Resolved::Import(module, name, arity) => {
                        callees.insert(FunctionId::new(module, name, arity));
                    }
                    Resolved::Function(callee) if parts.contains(&callee) => {}
                    Resolved::Function(callee) if code.functions[callee].is_generated() => parts.push(callee),
                    Resolved::Function(callee) => callees.extend([code.id(callee)]),
                    _ => {}
                }
            }
            next += 1;
        }
        let sends = |one: &FunctionId| bodies.functions.get(one).is_some_and(|body| body.effects.sends(tag));
        let can_retry = has_other_paths || bodies.reached(&callees).into_iter().any(sends);
        Some(Self { digest: digest_of_parts(code, &parts, part, noise)?, callees, can_retry })
    }
}

/// Whether the instruction sends a message with this tag, itself or on every path of at most `depth` nested calls.
fn always_sends(place: Place<'_, '_>, tag: &str, depth: usize) -> bool {
    let Place { code, function, position } = place;
    let instruction = code.functions[function].instructions.get(position);
    let Some(call) = instruction.filter(|one| opcode::is_call(one.number)) else { return false };
    let (operands, mut effects) = (code.operands(function, call).unwrap_or_default(), Effects::default());
    effects.note(place, call.number, &operands);
    match operands.get(1) {
        Some(&Resolved::Function(function)) if depth > 0 => {
            let sends = |position| always_sends(Place { code, function, position }, tag, depth - 1);
            flow::returning(code, function, vec![0], sends).is_empty()
        }
        _ => effects.sends(tag),
    }
}

impl Body {
    /// The functions at these indexes, taken together.
    pub(super) fn of(code: &ModuleCode<'_>, functions: &[usize], noise: Noise<'_>) -> Option<Self> {
        let mut body = Self {
            digest: digest(code, functions, noise)?,
            atoms: BTreeSet::new(),
            texts: BTreeSet::new(),
            local_calls: BTreeSet::new(),
            starts: BTreeSet::new(),
            tuple_sizes: Vec::new(),
            built_maps: BTreeSet::new(),
            required_keys: Keys::new(),
            tagged_tuples: BTreeSet::new(),
            uses_records: false,
            calls_a_fun: false,
            required_keywords: Keys::new(),
            optional_keywords: Keys::new(),
            is_trivial: is_trivial(&code.functions[*functions.first()?]),
            effects: Effects::default(),
        };
        let (mut updated, mut triples) = (Keys::new(), Vec::new());
        for &index in functions {
            let instructions = &code.functions[index].instructions;
            for (position, instruction) in instructions.iter().enumerate() {
                let operands = code.operands(index, instruction)?;
                let place = Place { code, function: index, position };
                let argument = |number| match place.argument(number)? {
                    flow::Value::Constant(term) => key_name(&term),
                    flow::Value::Tuple(..) | flow::Value::Other(_) => None,
                };
                body.effects.note(place, instruction.number, &operands);
                operands.iter().for_each(|operand| body.mention(code, operand));
                body.inspect(instruction.number, &operands, argument, &mut updated);
                triples.extend(named_functions(instruction.number, &operands));
            }
        }
        if OF_CHILD_SPECS.iter().any(|atom| body.atoms.contains(*atom)) {
            body.starts.extend(triples);
        }
        body.built_maps.insert(updated);
        body.built_maps.retain(|keys| !keys.is_empty() && !keys.contains("__struct__"));
        body.forget_generated_maps(code.functions[*functions.first()?].name);
        Some(body)
    }

    fn forget_generated_maps(&mut self, function: &str) {
        if generated::builds_no_state(function, &self.atoms) {
            self.built_maps.clear();
            self.effects.stored.clear();
        }
        let is_generated = |key: &String| generated::is_part_of_a_query(key, &self.atoms);
        self.effects.stored.retain(|(key, _)| !key.as_ref().is_some_and(is_generated));
    }

    fn mention(&mut self, code: &ModuleCode<'_>, operand: &Resolved<'_>) {
        match operand {
            Resolved::Atom(name) => {
                self.atoms.insert((*name).to_owned());
            }
            Resolved::Text(text) => self.add_text(text),
            Resolved::Function(callee) if !code.functions[*callee].is_generated() => {
                self.local_calls.insert(code.id(*callee));
            }
            Resolved::Literal(literal) => {
                for part in literal.term().into_iter().flat_map(Term::parts) {
                    match part {
                        Term::Atom(name) => {
                            self.atoms.insert(name.clone());
                        }
                        Term::String(text) => self.add_text(text.as_bytes()),
                        Term::Binary(text) => self.add_text(text),
                        Term::Map(pairs) => {
                            self.built_maps.insert(keys_of(part));
                            self.effects.note_map(pairs);
                        }
                        _ => {}
                    }
                }
            }
            Resolved::Function(_) | Resolved::Import(..) | Resolved::Label(_) | Resolved::Other(_) => {}
        }
    }

    fn add_text(&mut self, text: &[u8]) {
        self.texts.extend(as_path(text).map(str::to_owned));
    }

    /// Notes what an instruction does with maps and tuples. `argument` returns the atom or string in an X register.
    fn inspect(
        &mut self,
        number: u8,
        operands: &[Resolved<'_>],
        argument: impl Fn(u64) -> Option<String>,
        updated: &mut Keys,
    ) {
        match (number, operands) {
            (opcode::PUT_MAP_ASSOC, [_, source, _, _, _, pairs @ ..]) => {
                let mut keys = keys_in(pairs);
                if let Resolved::Literal(literal) = source {
                    keys.extend(literal.term().into_iter().flat_map(keys_of));
                    self.built_maps.insert(keys);
                } else {
                    updated.extend(keys);
                }
            }
            (opcode::PUT_MAP_EXACT, [_, _, _, _, _, pairs @ ..]) => {
                updated.extend(keys_in(pairs));
                self.required_keys.extend(keys_in(pairs));
            }
            (opcode::GET_MAP_ELEMENTS, [_, _, _, pairs @ ..]) => self.required_keys.extend(keys_in(pairs)),
            (opcode::HAS_MAP_FIELDS, [_, _, _, keys @ ..]) => {
                self.required_keys.extend(keys.iter().filter_map(key_in))
            }
            (opcode::IS_TAGGED_TUPLE, [_, _, Resolved::Other(size), Resolved::Atom(tag)]) => {
                self.tagged_tuples.extend(size.number().map(|size| ((*tag).to_owned(), size)));
            }
            (opcode::TEST_ARITY, [_, _, Resolved::Other(size)]) => self.tuple_sizes.extend(size.number()),
            (opcode::SELECT_TUPLE_ARITY, [_, _, _, pairs @ ..]) => {
                self.tuple_sizes.extend(
                    pairs
                        .iter()
                        .filter_map(|one| if let Resolved::Other(size) = one { size.number() } else { None }),
                );
            }
            _ if opcode::FUN_CALLS.contains(&number) => self.calls_a_fun = true,
            (opcode::BADRECORD, _) => self.uses_records = true,
            (_, [_, Resolved::Import(module, name, arity), rest @ ..]) => match (*module, *name, arity, rest)
            {
                ("erlang", "map_get", 2, [key, ..]) => self.required_keys.extend(key_in(key)),
                ("maps", "get", 2, _) | ("maps", "update", 3, _) => self.required_keys.extend(argument(0)),
                ("Elixir.Map", "fetch!" | "update!", _, _) => self.required_keys.extend(argument(1)),
                ("Elixir.Keyword", "fetch!" | "update!", _, _) => self.required_keywords.extend(argument(1)),
                ("Elixir.Keyword" | "Elixir.Access", "get" | "fetch", _, _) => {
                    self.optional_keywords.extend(argument(1))
                }
                ("maps", "put", 3, _) => updated.extend(argument(0)),
                (_, name, 3.., _) if STARTERS.contains(&name) => {
                    self.starts.extend((0..2).filter_map(|first| argument(first).zip(argument(first + 1))));
                }
                _ => {}
            },
            _ => {}
        }
    }
}

/// The first two elements of each tuple `{Module, Function, Arguments}` that an instruction builds or holds.
fn named_functions(number: u8, operands: &[Resolved<'_>]) -> Vec<(String, String)> {
    if let (opcode::PUT_TUPLE2, [.., Resolved::Atom(module), Resolved::Atom(name), _]) = (number, operands) {
        return vec![((*module).to_owned(), (*name).to_owned())];
    }
    let literals = operands
        .iter()
        .filter_map(|one| if let Resolved::Literal(literal) = one { literal.term() } else { None });
    let named = |part: &Term| match part.as_tuple()? {
        [Term::Atom(module), Term::Atom(name), _] => Some((module.clone(), name.clone())),
        _ => None,
    };
    literals.flat_map(Term::parts).filter_map(named).collect()
}

fn is_trivial(function: &FunctionCode<'_>) -> bool {
    let is_work = |one: &&BeamInstruction<'_>| !opcode::BOOKKEEPING.contains(&one.number);
    let has_literal =
        |one: &BeamInstruction<'_>| one.operands.iter().any(|one| matches!(one, Operand::Literal(_)));
    let work: Vec<_> = function.instructions.iter().filter(is_work).collect();
    matches!(work.as_slice(), [only] if only.number == opcode::PUT_TUPLE2 && !has_literal(only))
}

fn key_in(operand: &Resolved<'_>) -> Option<String> {
    match operand {
        Resolved::Atom(name) => Some((*name).to_owned()),
        Resolved::Literal(literal) => key_name(literal.term()?),
        _ => None,
    }
}

fn keys_in(pairs: &[Resolved<'_>]) -> Keys {
    pairs.iter().step_by(2).filter_map(key_in).collect()
}

fn keys_of(term: &Term) -> Keys {
    let Term::Map(pairs) = term else { return Keys::new() };
    pairs.iter().filter_map(|(key, _)| key_name(key)).collect()
}

/// `__struct__/0` returns the struct with its defaults, as a literal.
fn struct_fields(code: &ModuleCode<'_>) -> Option<Keys> {
    let index = code.find("__struct__", 0)?;
    let FunctionCode { instructions, .. } = &code.functions[index];
    let mut operands = instructions.iter().filter_map(|one| code.operands(index, one)).flatten();
    operands.find_map(|operand| match operand {
        Resolved::Literal(literal) => Some(keys_of(literal.term()?)),
        _ => None,
    })
}
