//! Follows a value through the registers of one function, as far as straight-line code shows.

use super::code::{ModuleCode, Resolved};
use super::instructions::{BeamInstruction, Operand, Register, opcode};
use super::name::source_name;
use crate::terms::Term;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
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
                    return match operand(1)? {
                        Resolved::Import(module @ "Elixir.MapSet", "new", _)
                            if register == Register::X(0) =>
                        {
                            Some(Value::Other(Kind::Struct(module.to_owned())))
                        }
                        _ => None,
                    };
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
                    return is_saved || !self.code.operand(self.function, next, 1).is_some_and(is_eager);
                }
                (opcode::LABEL | opcode::RETURN, ..) => return true,
                _ if (0..next.operands.len()).any(holds) => return true,
                _ => {}
            }
        }
        true
    }
}

fn is_eager(callee: Resolved<'_>) -> bool {
    let Resolved::Import(module, name, _) = callee else { return false };
    EAGER.iter().any(|(eager, names)| *eager == module && (names.is_empty() || names.contains(&name)))
}

/// The instructions that can run once a function has found a value to be this atom, or a tuple with this tag.
pub(super) fn clause<'c, 'b>(
    code: &'c ModuleCode<'b>,
    function: usize,
    atom: &str,
) -> Vec<&'c BeamInstruction<'b>> {
    let instructions = &code.functions[function].instructions;
    let at = |label: &Resolved<'_>| {
        let Resolved::Label(label) = label else { return None };
        let is_it =
            |one: &BeamInstruction<'_>| one.operands.first().and_then(Operand::number) == Some(*label);
        instructions.iter().position(|one| one.number == opcode::LABEL && is_it(one))
    };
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
    let mut reached = BTreeSet::new();
    while let Some(position) = next.pop() {
        if let Some(instruction) = instructions.get(position).filter(|_| reached.insert(position)) {
            next.extend((!opcode::ENDS.contains(&instruction.number)).then_some(position + 1));
            if instruction.number != opcode::LABEL {
                // The function's first label is where a call that matches no clause fails.
                let targets = code.operands(function, instruction).unwrap_or_default();
                next.extend(targets.iter().filter_map(at).filter(|target| *target > 0));
            }
        }
    }
    reached.into_iter().map(|position| &instructions[position]).collect()
}
