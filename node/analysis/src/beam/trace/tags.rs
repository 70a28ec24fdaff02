//! Tells the clauses of a function apart by the tag of its first argument, which is the message in a server's callback.
//!
//! The tag of a message is the atom that it is, or the atom that is the first element of its tuple.

use super::value::{Known, Value};
use crate::beam::file::opcode;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The tags with which an instruction can be reached. By default, that is any tag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tags(Option<Rc<BTreeSet<String>>>);

impl Tags {
    /// The tag of a message that has none, such as a map or the reply of a task.
    pub(crate) const NONE: &str = "";

    fn only(tag: &str) -> Self {
        Self(Some(Rc::new([tag.to_owned()].into())))
    }

    pub(crate) fn allow(&self, tag: &str) -> bool {
        self.0.as_ref().is_none_or(|tags| tags.contains(tag))
    }

    /// `None` for any tag.
    pub(crate) fn listed(&self) -> Option<&BTreeSet<String>> {
        self.0.as_deref()
    }

    pub(super) fn or(self, other: &Self) -> Self {
        match (&self.0, &other.0) {
            _ if self == *other => self,
            (Some(one), Some(other)) => Self(Some(Rc::new(&**one | &**other))),
            (None, _) | (_, None) => Self(None),
        }
    }

    /// What an instruction has found out about the tag if it continues with the outcome of this number.
    pub(super) fn after_test(opcode: u8, operands: &[Value], outcome: usize) -> Option<Self> {
        let is_message = |value: &Value| matches!(value.known, Known::Parameter(0));
        let is_first_element = |value: &Value| matches!(value.known, Known::FirstElementOf(0));
        let may_be_tag = |value: &Value| is_message(value) || is_first_element(value);
        let tag = match (opcode, operands, outcome) {
            (opcode::IS_TAGGED_TUPLE, [_, value, _, tag], 0) if is_message(value) => tag.atom()?,
            (opcode::IS_EQ_EXACT, [_, value, tag], 0) if may_be_tag(value) => tag.atom()?,
            (opcode::SELECT_VAL, [value, ..], 1..) if may_be_tag(value) => {
                operands.get(1 + 2 * outcome)?.atom()?
            }
            (opcode::IS_MAP | opcode::IS_REFERENCE, [_, value], 0) if may_be_tag(value) => Self::NONE,
            _ => return None,
        };
        Some(Self::only(tag))
    }
}
