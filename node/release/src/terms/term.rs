//! An Erlang term, and how it is written as text.

use num_bigint::BigInt;
use std::borrow::Cow;
use std::fmt::{self, Write};

/// The length limit that Erlang has for an atom, in characters.
pub(super) const MAX_ATOM: usize = 255;

/// An Erlang term that can be written as text: no pids, ports or references.
///
/// Erlang does not distinguish `"ab"` from `[97,98]`. This type keeps what was written, except that `""` is
/// the empty list. Use [`Term::as_text`] where either form may appear.
#[derive(Clone, Debug, PartialEq)]
pub enum Term {
    /// `shop`, `'Elixir.Shop'`.
    Atom(String),
    /// `42`, `16#2A`, `$a`.
    Integer(i128),
    /// An integer of more than 128 bits. Keys and salts are written like that.
    BigInteger(BigInt),
    /// `1.5`; always finite.
    Float(f64),
    /// `"text"`; never empty.
    String(String),
    /// `<<"text">>`, in whole bytes.
    Binary(Vec<u8>),
    /// `<<5:3>>`. The last byte has `free` unused bits.
    Bits { bytes: Vec<u8>, free: u8 },
    /// `{a, b}`.
    Tuple(Vec<Term>),
    /// `[a, b]`.
    List(Vec<Term>),
    /// `[a, b | c]`, where the tail is not a list. There is at least one item.
    ImproperList(Vec<Term>, Box<Term>),
    /// `#{a => b}`, in the order written, without duplicate keys.
    Map(Vec<(Term, Term)>),
    /// `fun module:name/arity`.
    Fun { module: String, name: String, arity: u8 },
}

impl From<BigInt> for Term {
    fn from(value: BigInt) -> Self {
        i128::try_from(&value).map_or(Self::BigInteger(value), Self::Integer)
    }
}

impl Term {
    #[must_use]
    pub fn atom(name: &str) -> Self {
        Self::Atom(name.to_owned())
    }

    /// The empty string is the empty list, as in Erlang.
    #[must_use]
    pub fn string(text: &str) -> Self {
        if text.is_empty() { Self::List(Vec::new()) } else { Self::String(text.to_owned()) }
    }

    /// `[items | tail]`, which is flat if the tail is a list.
    pub(super) fn cons(mut items: Vec<Self>, tail: Self) -> Self {
        match tail {
            tail if items.is_empty() => tail,
            Self::List(rest) => {
                items.extend(rest);
                Self::List(items)
            }
            Self::String(text) => {
                items.extend(text.chars().map(|c| Self::Integer(i128::from(u32::from(c)))));
                Self::List(items)
            }
            Self::ImproperList(rest, end) => {
                items.extend(rest);
                Self::ImproperList(items, end)
            }
            other => Self::ImproperList(items, Box::new(other)),
        }
    }

    /// How many terms [`Term::cons`] creates for this tail.
    pub(super) fn characters(&self) -> usize {
        if let Self::String(text) = self { text.chars().count() } else { 0 }
    }

    #[must_use]
    pub fn as_atom(&self) -> Option<&str> {
        if let Self::Atom(name) = self { Some(name) } else { None }
    }

    /// The text of a string, in either of its forms.
    #[must_use]
    pub fn as_text(&self) -> Option<Cow<'_, str>> {
        match self {
            Self::String(text) => Some(Cow::Borrowed(text)),
            Self::List(items) => items.iter().map(Self::as_char).collect::<Option<String>>().map(Cow::Owned),
            _ => None,
        }
    }

    #[must_use]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        if let Self::Binary(bytes) = self { Some(bytes) } else { None }
    }

    /// The value of an integer that is not negative.
    #[must_use]
    pub fn as_u64(&self) -> Option<u64> {
        if let Self::Integer(value) = self { u64::try_from(*value).ok() } else { None }
    }

    #[must_use]
    pub fn as_tuple(&self) -> Option<&[Self]> {
        if let Self::Tuple(items) = self { Some(items) } else { None }
    }

    /// The elements of a proper list. A non-empty string is not treated as one, because no list in a release's files
    /// has characters as elements.
    #[must_use]
    pub fn as_list(&self) -> Option<&[Self]> {
        if let Self::List(items) = self { Some(items) } else { None }
    }

    /// The value of an atom key in a map or a property list.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Self> {
        match self {
            Self::Map(pairs) => {
                pairs.iter().find(|(name, _)| name.as_atom() == Some(key)).map(|(_, value)| value)
            }
            Self::List(items) => items.iter().find_map(|pair| match pair.as_tuple()? {
                [name, value] if name.as_atom() == Some(key) => Some(value),
                _ => None,
            }),
            _ => None,
        }
    }

    /// This term and all terms within it, except the keys of maps.
    pub fn parts(&self) -> impl Iterator<Item = &Self> {
        let mut next = vec![self];
        std::iter::from_fn(move || {
            let term = next.pop()?;
            match term {
                Self::Tuple(items) | Self::List(items) | Self::ImproperList(items, _) => next.extend(items),
                Self::Map(pairs) => next.extend(pairs.iter().map(|(_, value)| value)),
                _ => {}
            }
            Some(term)
        })
    }

    /// The values under this key in every map and every pair within the term.
    pub fn values_under<'t>(&'t self, key: &'t str) -> impl Iterator<Item = &'t Self> {
        self.parts().filter_map(move |part| match part {
            Self::Map(_) => part.get(key),
            Self::Tuple(pair) if pair.len() == 2 && pair[0].as_atom() == Some(key) => Some(&pair[1]),
            _ => None,
        })
    }

    fn as_char(&self) -> Option<char> {
        let Self::Integer(code) = self else { return None };
        u32::try_from(*code).ok().and_then(char::from_u32)
    }
}

/// Atoms that must be quoted. `maybe` and `else` have only been reserved since OTP 27.
const RESERVED: [&str; 29] = [
    "after", "and", "andalso", "band", "begin", "bnot", "bor", "bsl", "bsr", "bxor", "case", "catch", "cond",
    "div", "else", "end", "fun", "if", "let", "maybe", "not", "of", "or", "orelse", "receive", "rem", "try",
    "when", "xor",
];

/// The content of a file with these terms, one per line.
#[must_use]
pub fn to_file(terms: &[Term]) -> String {
    let mut text = String::from("%% coding: utf-8\n");
    for term in terms {
        text.push_str(&term.to_string());
        text.push_str(".\n");
    }
    text
}

/// `file:consult/1` reads the text back as the same term, in every OTP since 25.
impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Atom(name) => write_atom(f, name),
            Self::Integer(value) => write!(f, "{value}"),
            Self::BigInteger(value) => write!(f, "{value}"),
            Self::Float(value) => write_float(f, *value),
            Self::String(text) => write_string(f, text),
            Self::Binary(bytes) => write_binary(f, bytes),
            Self::Bits { bytes, free } => write_bits(f, bytes, *free),
            Self::Tuple(items) => write_items(f, "{", items, "}"),
            Self::List(items) => write_items(f, "[", items, "]"),
            Self::ImproperList(items, tail) => {
                write_items(f, "[", items, "|")?;
                write!(f, "{tail}]")
            }
            Self::Map(pairs) => {
                f.write_str("#{")?;
                for (index, (key, value)) in pairs.iter().enumerate() {
                    write!(f, "{}{key} => {value}", if index == 0 { "" } else { "," })?;
                }
                f.write_char('}')
            }
            Self::Fun { module, name, arity } => {
                f.write_str("fun ")?;
                write_atom(f, module)?;
                f.write_char(':')?;
                write_atom(f, name)?;
                write!(f, "/{arity}")
            }
        }
    }
}

fn write_items<T: fmt::Display>(
    f: &mut fmt::Formatter<'_>,
    open: &str,
    items: impl IntoIterator<Item = T>,
    close: &str,
) -> fmt::Result {
    f.write_str(open)?;
    for (index, item) in items.into_iter().enumerate() {
        write!(f, "{}{item}", if index == 0 { "" } else { "," })?;
    }
    f.write_str(close)
}

fn write_atom(f: &mut fmt::Formatter<'_>, name: &str) -> fmt::Result {
    let bare = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'@')
        && !RESERVED.contains(&name);
    if bare { f.write_str(name) } else { write_quoted(f, '\'', name) }
}

/// Erlang does not accept U+FFFE and U+FFFF in strings, escaped or not. It accepts their numbers.
fn write_string(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    if !text.is_empty() && !text.contains(['\u{fffe}', '\u{ffff}']) {
        return write_quoted(f, '"', text);
    }
    write_items(f, "[", text.chars().map(u32::from), "]")
}

fn write_quoted(f: &mut fmt::Formatter<'_>, quote: char, text: &str) -> fmt::Result {
    f.write_char(quote)?;
    for c in text.chars() {
        if c == quote || c == '\\' {
            write!(f, "\\{c}")?;
        } else if c.is_control() {
            write!(f, "\\x{{{:x}}}", u32::from(c))?;
        } else {
            f.write_char(c)?;
        }
    }
    f.write_char(quote)
}

/// Erlang requires digits on both sides of the point, and an exponent only after them.
fn write_float(f: &mut fmt::Formatter<'_>, value: f64) -> fmt::Result {
    let text = format!("{value:e}");
    match text.split_once('e') {
        Some((mantissa, exponent)) if mantissa.contains('.') => write!(f, "{mantissa}e{exponent}"),
        Some((mantissa, exponent)) => write!(f, "{mantissa}.0e{exponent}"),
        None => f.write_str(&text),
    }
}

fn write_binary(f: &mut fmt::Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    let printable = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'"' && *byte != b'\\';
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && bytes.iter().all(printable) => write!(f, "<<\"{text}\">>"),
        _ => write_items(f, "<<", bytes, ">>"),
    }
}

fn write_bits(f: &mut fmt::Formatter<'_>, bytes: &[u8], free: u8) -> fmt::Result {
    let Some((last, whole)) = bytes.split_last() else { return f.write_str("<<>>") };
    f.write_str("<<")?;
    for byte in whole {
        write!(f, "{byte},")?;
    }
    write!(f, "{}:{}>>", last >> free, 8 - free)
}
