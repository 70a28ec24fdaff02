//! Follows a value through the registers of one function, as far as straight-line code shows.

use super::calls::reachable;
use super::code::{ModuleCode, Resolved};
use super::instructions::{BeamInstruction, Operand, Register, opcode};
use relupd_release::function::source_name;
use relupd_release::terms::Term;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// How many instructions before its use a value may be built.
const HORIZON: usize = 16;

/// Functions that are done with a fun when they return: any of the first two modules, and those listed for the others.
const EAGER: [(&str, &[&str]); 6] = [
    ("Elixir.Enum", &[]),
    ("lists", &[]),
    ("maps", &["filter", "filtermap", "fold", "foreach", "map", "merge_with", "update_with"]),
    ("Elixir.Map", &["filter", "get_lazy", "merge", "new", "put_new_lazy", "reject", "update", "update!"]),
    (
        "Elixir.Keyword",
        &["filter", "get_lazy", "merge", "new", "put_new_lazy", "reject", "update", "update!"],
    ),
    ("Elixir.Kernel", &["get_and_update_in", "update_in"]),
];

/// The type of a value, as far as code can tell it from another by a pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Number,
    Binary,
    List,
    Tuple(u64),
    Map,
    Struct(String),
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number => f.write_str("a number"),
            Self::Binary => f.write_str("a binary"),
            Self::List => f.write_str("a list"),
            Self::Tuple(size) => write!(f, "a tuple of {size} elements"),
            Self::Map => f.write_str("a map"),
            Self::Struct(module) => write!(f, "a {}", source_name(module)),
        }
    }
}

/// What is known about a value.
#[derive(Clone, Debug)]
pub(super) enum Value {
    Constant(Term),
    /// With its first element, if that is an atom.
    Tuple(Option<String>, u64),
    Other(Kind),
}

impl Value {
    /// `None` for an atom, because `nil` or `undefined` can replace a value of any type.
    pub(super) fn kind(&self) -> Option<Kind> {
        match self {
            Self::Constant(term) => kind_of(term),
            Self::Tuple(_, size) => Some(Kind::Tuple(*size)),
            Self::Other(kind) => Some(kind.clone()),
        }
    }
}

pub(super) fn kind_of(term: &Term) -> Option<Kind> {
    Some(match term {
        Term::Integer(_) | Term::BigInteger(_) | Term::Float(_) => Kind::Number,
        Term::Binary(_) | Term::Bits { .. } => Kind::Binary,
        Term::String(_) | Term::List(_) | Term::ImproperList(..) => Kind::List,
        Term::Tuple(parts) => Kind::Tuple(parts.len() as u64),
        Term::Map(_) => match term.get("__struct__").and_then(Term::as_atom) {
            Some(module) => Kind::Struct(module.to_owned()),
            None => Kind::Map,
        },
        Term::Atom(_) | Term::Fun { .. } => return None,
    })
}

/// One instruction of a function.
#[derive(Clone, Copy)]
pub(super) struct Place<'c, 'b> {
    pub(super) code: &'c ModuleCode<'b>,
    pub(super) function: usize,
    pub(super) position: usize,
}

impl<'c, 'b> Place<'c, 'b> {
    fn instruction(self) -> Option<&'c BeamInstruction<'b>> {
        self.code.functions[self.function].instructions.get(self.position)
    }

    /// An argument of the call at this place, counted from 0.
    pub(super) fn argument(self, number: u64) -> Option<Value> {
        self.origin(Register::X(number))
    }

    pub(super) fn value(self, operand: &Resolved<'_>) -> Option<Value> {
        Some(Value::Constant(match operand {
            Resolved::Atom(name) => Term::atom(name),
            Resolved::Literal(literal) => literal.term()?.clone(),
            Resolved::Other(Operand::Atom(0)) => Term::List(Vec::new()),
            Resolved::Other(other) => match other.register() {
                Some(register) => return self.origin(register),
                None => Term::Integer(other.integer()?.into()),
            },
            Resolved::Text(_) | Resolved::Import(..) | Resolved::Function(_) | Resolved::Label(_) => {
                return None;
            }
        }))
    }

    /// What the instructions before this place have put into a register.
    fn origin(self, register: Register) -> Option<Value> {
        for position in (self.position.saturating_sub(HORIZON)..self.position).rev() {
            let earlier = Self { position, ..self };
            let instruction = earlier.instruction()?;
            let is_target = |place: usize| instruction.register(place) == Some(register);
            let operand = |place| self.code.operand(self.function, instruction, place);
            let mentions = (0..instruction.operands.len()).any(is_target);
            match instruction.number {
                opcode::MOVE if is_target(1) => return earlier.value(&operand(0)?),
                opcode::SWAP if mentions => return earlier.value(&operand(usize::from(is_target(0)))?),
                opcode::PUT_TUPLE2 if is_target(0) => {
                    let tag =
                        if let Some(Resolved::Atom(tag)) = operand(2) { Some(tag.to_owned()) } else { None };
                    return Some(Value::Tuple(tag, instruction.operands.get(1)?.number()?));
                }
                opcode::PUT_LIST if is_target(2) => return Some(Value::Other(Kind::List)),
                opcode::PUT_MAP_ASSOC if is_target(2) => {
                    return earlier.value(&operand(1)?)?.kind().map(Value::Other);
                }
                opcode::MOVE | opcode::PUT_TUPLE2 | opcode::PUT_LIST | opcode::PUT_MAP_ASSOC => {}
                opcode::LABEL | opcode::TRIM => return None,
                number if opcode::is_call(number) && matches!(register, Register::X(_)) => {
                    let Resolved::Import(module, name, _) = operand(1)? else { return None };
                    return constructed_by(module, name)
                        .filter(|_| register == Register::X(0))
                        .map(Value::Other);
                }
                _ if mentions => return None,
                _ => {}
            }
        }
        None
    }

    /// Whether the fun that is created here may outlive the call that it is passed to.
    pub(super) fn fun_may_be_kept(self) -> bool {
        let Some(created) = self.instruction() else { return true };
        let mut holders = BTreeSet::from([created.register(1).unwrap_or(Register::X(0))]);
        for next in &self.code.functions[self.function].instructions[self.position + 1..] {
            let holds = |place| next.register(place).is_some_and(|register| holders.contains(&register));
            match (next.number, next.register(0), next.register(1)) {
                (opcode::MOVE, _, Some(target)) if holds(0) => holders.extend([target]),
                (opcode::MOVE, _, Some(target)) => holders.retain(|holder| *holder != target),
                (opcode::SWAP, Some(one), Some(other)) if holds(0) != holds(1) => {
                    holders = &holders ^ &BTreeSet::from([one, other]);
                }
                (number, ..) if opcode::is_call(number) => {
                    let is_saved = holders.iter().any(|register| matches!(register, Register::Y(_)));
                    let callee = self.code.operand(self.function, next, 1);
                    return is_saved
                        || !matches!(callee, Some(Resolved::Import(module, name, _)) if is_eager(module, name));
                }
                (opcode::LABEL | opcode::RETURN, ..) => return true,
                _ if (0..next.operands.len()).any(holds) => return true,
                _ => {}
            }
        }
        true
    }
}

/// The type of what a constructor of the standard libraries returns.
fn constructed_by(module: &str, name: &str) -> Option<Kind> {
    Some(match (module, name) {
        ("Elixir.MapSet", "new") => Kind::Struct(module.to_owned()),
        ("Elixir.Map", "new") | ("maps", "from_list") => Kind::Map,
        ("queue" | "gb_sets", "new" | "from_list") | ("gb_trees", "empty" | "from_orddict") => Kind::Tuple(2),
        _ => return None,
    })
}

/// Whether this function is done with a fun when it returns.
pub(crate) fn is_eager(module: &str, name: &str) -> bool {
    EAGER.iter().any(|(eager, names)| *eager == module && (names.is_empty() || names.contains(&name)))
}

/// The position of the label that an operand names.
fn label_position(instructions: &[BeamInstruction<'_>], operand: &Resolved<'_>) -> Option<usize> {
    let Resolved::Label(label) = operand else { return None };
    let is_it = |one: &BeamInstruction<'_>| one.operands.first().and_then(Operand::number) == Some(*label);
    instructions.iter().position(|one| one.number == opcode::LABEL && is_it(one))
}

/// Where a function continues once it has found a value to be this atom, or a tuple with this tag.
pub(super) fn clause_starts(code: &ModuleCode<'_>, function: usize, atom: &str) -> Vec<usize> {
    let instructions = &code.functions[function].instructions;
    let at = |label: &Resolved<'_>| label_position(instructions, label);
    let is_atom = |operand: &Resolved<'_>| matches!(operand, Resolved::Atom(name) if *name == atom);
    let mut next = Vec::new();
    for (position, instruction) in instructions.iter().enumerate() {
        match (instruction.number, code.operands(function, instruction).unwrap_or_default().as_slice()) {
            (opcode::SELECT_VAL, [_, _, _, pairs @ ..]) => {
                next.extend(
                    pairs.chunks_exact(2).filter(|pair| is_atom(&pair[0])).filter_map(|pair| at(&pair[1])),
                );
            }
            (opcode::IS_EQ_EXACT | opcode::IS_TAGGED_TUPLE, [.., last]) if is_atom(last) => {
                next.push(position + 1)
            }
            _ => {}
        }
    }
    next
}

/// The instructions on the paths that lead from `starts` to a return, and pass no position that `is_avoided`.
pub(super) fn returning<'c, 'b>(
    code: &'c ModuleCode<'b>,
    function: usize,
    starts: Vec<usize>,
    is_avoided: impl Fn(usize) -> bool,
) -> Vec<&'c BeamInstruction<'b>> {
    let instructions = &code.functions[function].instructions;
    let at = |label: &Resolved<'_>| label_position(instructions, label);
    let successors = |position: usize| {
        let Some(instruction) = instructions.get(position).filter(|_| !is_avoided(position)) else {
            return Vec::new();
        };
        let targets = code.operands(function, instruction).filter(|_| instruction.number != opcode::LABEL);
        // The function's first label is where a call that matches no clause fails.
        let jumps = targets.iter().flatten().filter_map(at).filter(|target| *target > 0);
        jumps.chain((!opcode::ENDS.contains(&instruction.number)).then_some(position + 1)).collect()
    };
    let (mut predecessors, mut exits) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for position in reachable(starts, successors).into_iter().filter(|position| !is_avoided(*position)) {
        successors(position).into_iter().for_each(|one| predecessors.entry(one).or_default().push(position));
        exits.extend(instructions.get(position).filter(|one| returns(code, function, one)).map(|_| position));
    }
    let returning = reachable(exits, |position| predecessors.get(&position).into_iter().flatten().copied());
    returning.into_iter().map(|position| &instructions[position]).collect()
}

/// Whether the function ends here without an exception.
fn returns<'b>(code: &ModuleCode<'b>, function: usize, instruction: &BeamInstruction<'b>) -> bool {
    let callee = code.operand(function, instruction, 1);
    let raises = matches!(callee, Some(Resolved::Import("erlang", "error" | "exit" | "throw", _)));
    let is_tail_call = opcode::is_call(instruction.number) && opcode::ENDS.contains(&instruction.number);
    instruction.number == opcode::RETURN || (is_tail_call && !raises)
}
