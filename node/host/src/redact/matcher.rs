//! Finds values and their substrings in every decoding of a text, and replaces them with their names.

use super::decode::{Decoded, readings};
use std::collections::{HashMap, HashSet};
use std::ops::Range;

/// Shorter values are numbers and flags. Masking them would hide nothing and garble other words.
const SHORTEST: usize = 4;

/// The minimum length at which a word in a value, such as a URL's password, is masked on its own.
const SHORTEST_WORD: usize = 6;
const WORD_SEPARATORS: &str = "\\\"',;:/@?&=";

/// What Erlang and Elixir append to a truncated string.
const ELLIPSES: [&str; 4] = ["...", "\"...", "|...", "\" <> ..."];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Secret,
    /// May be a password, but is more often a word or path that also appears in unrelated text.
    Variable,
    /// A URL with a password is masked only as a whole, because its user, host and database are ordinary words.
    Url,
}

impl Kind {
    /// Any substring of a value with this many characters is masked wherever it appears.
    const fn piece(self) -> usize {
        match self {
            Self::Secret => 8,
            Self::Variable => 12,
            Self::Url => usize::MAX,
        }
    }
}

pub(super) struct Value<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a str,
    pub(super) kind: Kind,
}

/// One form of a value, or of a part of it.
struct Pattern<'a> {
    name: &'a str,
    units: Vec<u32>,
    kind: Kind,
}

impl<'a> Pattern<'a> {
    fn all_of(Value { name, value, kind }: Value<'a>) -> Vec<Self> {
        let of = |text: &str, kind| forms(text).into_iter().map(move |units| Self { name, units, kind });
        let Some(credentials) = credentials(value) else { return of(value, kind).collect() };
        // The app may print a password after it has decoded the URL.
        let decoded = credentials
            .iter()
            .flat_map(|part| readings(part))
            .map(|reading| reading.units.into_iter().map(normal).collect());
        let decoded = decoded.map(|units| Self { name, units, kind: Kind::Secret });
        of(value, Kind::Url)
            .chain(credentials.iter().flat_map(|part| of(part, Kind::Secret)))
            .chain(decoded)
            .collect()
    }
}

/// A URL's password and any parameters that look like credentials. `None` unless this is a URL with a password.
fn credentials(value: &str) -> Option<Vec<&str>> {
    let (_, rest) = value
        .split_once("://")
        .filter(|(scheme, _)| scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c)))?;
    if rest.contains(char::is_whitespace) {
        return None;
    }
    let (user, place) = rest.rsplit_once('@')?;
    let (_, password) =
        user.split_once(':').filter(|(name, password)| !name.contains('/') && !password.is_empty())?;
    let parameters = place.split(['?', '&']).skip(1).filter_map(|parameter| parameter.split_once('='));
    let private =
        parameters.filter(|(key, value)| key.contains("pass") || value.len() >= Kind::Variable.piece());
    Some([password].into_iter().chain(private.map(|(_, value)| value)).collect())
}

/// If two values overlap, the name of the earlier one is used.
pub(super) fn mask<'a>(text: &str, values: impl Iterator<Item = Value<'a>>) -> String {
    let patterns: Vec<Pattern<'a>> = values.flat_map(Pattern::all_of).collect();
    if patterns.is_empty() {
        return text.to_owned();
    }
    let keys: HashSet<&[u32]> = patterns.iter().flat_map(|it| it.units.windows(SHORTEST)).collect();
    let readings: Vec<Reading> = readings(text).into_iter().map(|text| Reading::new(text, &keys)).collect();
    let mut names: Vec<Option<&str>> = vec![None; text.len()];
    for it in &patterns {
        for bytes in readings.iter().flat_map(|reading| reading.find(&it.units, it.kind)) {
            names[bytes].iter_mut().for_each(|name| *name = name.or(Some(it.name)));
        }
    }
    let (mut masked, mut before) = (String::with_capacity(text.len()), None);
    for (at, c) in text.char_indices() {
        match names[at] {
            None => masked.push(c),
            Some(name) if before != Some(name) => masked.extend(["$", name]),
            Some(_) => {}
        }
        before = names[at];
    }
    masked
}

/// A value as characters, as UTF-8 bytes, and as it appears when printed in Latin-1.
fn forms(value: &str) -> Vec<Vec<u32>> {
    let mut forms = vec![value.chars().map(u32::from).map(normal).collect()];
    if !value.is_ascii() {
        forms.push(value.bytes().map(u32::from).map(normal).collect());
        if 2 * value.chars().filter(char::is_ascii).count() >= value.chars().count() {
            let lossy = value.chars().map(|c| if c.is_ascii() { c } else { char::REPLACEMENT_CHARACTER });
            forms.push(lossy.map(u32::from).map(normal).collect());
        }
    }
    forms
}

/// Query strings encode a space as `+`.
fn normal(unit: u32) -> u32 {
    if unit == u32::from(' ') { u32::from('+') } else { unit }
}

struct Reading {
    text: Decoded,
    /// The positions of each sequence of units, for finding where a substring starts.
    index: HashMap<[u32; SHORTEST], Vec<usize>>,
}

impl Reading {
    /// Indexes only the `keys`, which keeps long logs fast.
    fn new(mut text: Decoded, keys: &HashSet<&[u32]>) -> Self {
        text.units.iter_mut().for_each(|unit| *unit = normal(*unit));
        let mut index: HashMap<_, Vec<usize>> = HashMap::new();
        for at in 0..text.units.len() {
            if let Some(key) = text.units[at..].first_chunk().filter(|key| keys.contains(key.as_slice())) {
                index.entry(*key).or_default().push(at);
            }
        }
        Self { text, index }
    }

    /// The byte ranges of the text that reveal part of this value.
    fn find(&self, value: &[u32], kind: Kind) -> Vec<Range<usize>> {
        if kind == Kind::Url {
            return self.all(value).map(|units| self.text.source(units)).collect();
        }
        let pieces: HashSet<&[u32]> = value.windows(kind.piece().min(value.len()).max(SHORTEST)).collect();
        let is_anywhere = kind == Kind::Secret || value.len() >= Kind::Secret.piece();
        let pieces =
            pieces.into_iter().flat_map(|piece| self.all(piece)).filter(|at| is_anywhere || self.is_word(at));
        let words = value.split(|unit| is_separator(*unit)).filter(|word| word.len() >= SHORTEST_WORD);
        let words = words.flat_map(|word| self.all(word)).filter(|at| self.is_word(at));
        let beginnings =
            (SHORTEST..kind.piece().min(value.len())).flat_map(|length| self.all(&value[..length]));
        let cut_off = beginnings.filter(|at| self.is_cut_off(at.end));
        pieces.chain(words).chain(cut_off).map(|units| self.text.source(units)).collect()
    }

    fn all(&self, piece: &[u32]) -> impl Iterator<Item = Range<usize>> {
        let candidates = piece.first_chunk().and_then(|key| self.index.get(key)).into_iter().flatten();
        candidates
            .filter(move |at| self.text.units[**at..].starts_with(piece))
            .map(|at| *at..at + piece.len())
    }

    fn is_word(&self, at: &Range<usize>) -> bool {
        let neighbours = at.start.checked_sub(1).into_iter().chain([at.end]);
        !neighbours.filter_map(|at| char::from_u32(*self.text.units.get(at)?)).any(char::is_alphanumeric)
    }

    fn is_cut_off(&self, at: usize) -> bool {
        ELLIPSES.iter().any(|dots| self.text.units[at..].starts_with(&forms(dots)[0]))
    }
}

fn is_separator(unit: u32) -> bool {
    char::from_u32(unit).is_some_and(|c| c == '+' || c.is_ascii_control() || WORD_SEPARATORS.contains(c))
}
