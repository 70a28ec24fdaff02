//! What a function leaves behind: the values that it stores, the messages that it sends, and its other side effects.

use super::code::Resolved;
use super::flow::{Kind, Place, Value, kind_of};
use super::instructions::opcode;
use relupd_release::terms::Term;
use std::collections::BTreeSet;
use std::fmt;

/// Modules whose functions only compute a value, or log.
const PURE: [&str; 30] = [
    "Elixir.Access",
    "Elixir.DateTime",
    "Elixir.Enum",
    "Elixir.Integer",
    "Elixir.Kernel",
    "Elixir.Keyword",
    "Elixir.List",
    "Elixir.Logger",
    "Elixir.Map",
    "Elixir.MapSet",
    "Elixir.String",
    "Elixir.String.Chars",
    "Elixir.System",
    "array",
    "binary",
    "dict",
    "elixir_erl_pass",
    "gb_sets",
    "gb_trees",
    "io_lib",
    "lists",
    "logger",
    "maps",
    "orddict",
    "ordsets",
    "proplists",
    "queue",
    "sets",
    "string",
    "unicode",
];

/// The functions of `erlang` that have a side effect begin with one of these.
const IMPURE_BIFS: [&str; 9] =
    ["send", "spawn", "start_timer", "link", "monitor", "register", "process_flag", "put", "open_port"];

/// An atom, or a tuple with a tag.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Message {
    pub(crate) tag: String,
    /// 0 for an atom.
    pub(crate) size: u64,
}

impl Message {
    fn of(value: &Value) -> Option<Self> {
        let (tag, size) = match value {
            Value::Constant(Term::Tuple(parts)) => (parts.first()?.as_atom()?, parts.len() as u64),
            Value::Constant(term) => (term.as_atom()?, 0),
            Value::Tuple(tag, size) => (tag.as_deref()?, *size),
            Value::Other(_) => return None,
        };
        Some(Self { tag: tag.to_owned(), size })
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.size {
            0 => f.write_str(&self.tag),
            // A damaged file can claim any size.
            256.. => write!(f, "{{{}, ...}}", self.tag),
            size => write!(f, "{{{}{}}}", self.tag, (1..size).map(|_| ", _").collect::<String>()),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Effects {
    /// The types of the values that it puts into maps, by key. `None` is a computed key.
    pub(crate) stored: BTreeSet<(Option<String>, Kind)>,
    /// The messages that it sends once, now or after a delay.
    pub(crate) sent: BTreeSet<Message>,
    /// The messages that it sets a timer for. `None` is a computed one.
    pub(crate) timers: BTreeSet<Option<Message>>,
    /// The calls that may have a side effect: module, function, and the arguments that are constant.
    pub(crate) calls: BTreeSet<(String, String, String)>,
}

impl Effects {
    pub(super) fn note(&mut self, place: Place<'_, '_>, number: u8, operands: &[Resolved<'_>]) {
        match (number, operands) {
            (opcode::PUT_MAP_ASSOC | opcode::PUT_MAP_EXACT, [_, _, _, _, _, pairs @ ..]) => {
                for pair in pairs.chunks_exact(2) {
                    self.store(place.value(&pair[0]), place.value(&pair[1]));
                }
            }
            (opcode::SEND, _) => self.call(place, "erlang", "send", 2),
            (_, [_, Resolved::Import(module, name, arity), ..]) if opcode::is_call(number) => {
                self.call(place, module, name, *arity);
            }
            _ => {}
        }
    }

    pub(super) fn sends(&self, tag: &str) -> bool {
        self.sent.iter().any(|message| message.tag == tag)
    }

    pub(super) fn note_map(&mut self, pairs: &[(Term, Term)]) {
        let stored = pairs.iter().filter_map(|(key, value)| Some((Some(key_name(key)?), kind_of(value)?)));
        self.stored.extend(stored);
    }

    fn store(&mut self, key: Option<Value>, value: Option<Value>) {
        let key = match &key {
            // A fixed position, as in the map of an Ecto query's bindings, says nothing about maps with computed keys.
            Some(Value::Constant(Term::Integer(_))) => return,
            Some(Value::Constant(term)) => key_name(term),
            _ => None,
        };
        self.stored.extend(value.and_then(|value| value.kind()).map(|kind| (key, kind)));
    }

    fn call(&mut self, place: Place<'_, '_>, module: &str, name: &str, arity: u64) {
        let message = |number| place.argument(number).as_ref().and_then(Message::of);
        let last = arity.saturating_sub(1);
        match (module, name) {
            ("maps", "put" | "update") => self.store(place.argument(0), place.argument(1)),
            ("maps", "update_with") if arity == 4 => self.store(place.argument(0), place.argument(2)),
            ("Elixir.Map", "put" | "put_new" | "update") => self.store(place.argument(1), place.argument(2)),
            ("erlang", "send") | ("gen_server" | "Elixir.GenServer", "cast") => self.sent.extend(message(1)),
            ("timer", "send_interval") => self.timers.extend([message(last)]),
            ("erlang", "send_after" | "start_timer") | ("Elixir.Process" | "timer", "send_after") => {
                let message = message(match module {
                    "erlang" => 2,
                    "timer" => last,
                    _ => 1,
                });
                self.sent.extend(message.clone());
                self.timers.insert(message);
            }
            _ => {}
        }
        let is_pure = PURE.contains(&module)
            || (module == "erlang" && !IMPURE_BIFS.iter().any(|start| name.starts_with(start)));
        if !is_pure {
            let constant = |number| match place.argument(number) {
                Some(Value::Constant(term)) => term.to_string(),
                _ => "_".to_owned(),
            };
            let arguments = Vec::from_iter((0..arity).map(constant)).join(", ");
            self.calls.insert((module.to_owned(), name.to_owned(), arguments));
        }
    }
}

/// An atom as it is, and a string in double quotes.
pub(super) fn key_name(key: &Term) -> Option<String> {
    match key {
        Term::Atom(name) => Some(name.clone()),
        Term::Binary(text) => Some(format!("\"{}\"", str::from_utf8(text).ok()?)),
        _ => None,
    }
}

/// The key that has this name.
#[must_use]
pub fn key_term(name: &str) -> Term {
    let text = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    text.map_or_else(|| Term::atom(name), |text| Term::Binary(text.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_of_any_size_is_printed_briefly() {
        let printed = |size| Message { tag: "tick".to_owned(), size }.to_string();
        assert_eq!(printed(3), "{tick, _, _}");
        assert_eq!(printed(u64::MAX), "{tick, ...}");
    }
}
