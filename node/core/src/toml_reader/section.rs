//! Reads one TOML table. An invalid value is reported and replaced with its default, so that parsing continues and
//! finds the remaining errors.

use super::problems::Problems;
use crate::duration;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::{Range, RangeInclusive};
use std::str::FromStr;
use std::time::Duration;
use toml::de::{DeArray, DeTable, DeValue};

/// A table whose keys are consumed one at a time.
#[derive(Debug)]
pub struct Section<'t, 'p> {
    path: String,
    span: Option<Range<usize>>,
    rest: BTreeMap<String, Entry<'t>>,
    spans: BTreeMap<String, Range<usize>>,
    known_keys: Vec<&'static str>,
    problems: &'p Problems<'t>,
}

#[derive(Debug)]
struct Entry<'t> {
    key: Range<usize>,
    value: DeValue<'t>,
}

impl<'t, 'p> Section<'t, 'p> {
    pub(super) fn new(
        path: &str,
        span: Option<Range<usize>>,
        table: DeTable<'t>,
        problems: &'p Problems<'t>,
    ) -> Self {
        let rest: BTreeMap<_, _> = table
            .into_iter()
            .map(|(key, value)| {
                (key.get_ref().to_string(), Entry { key: key.span(), value: value.into_inner() })
            })
            .collect();
        let spans = rest.iter().map(|(name, entry)| (name.clone(), entry.key.clone())).collect();
        Self { path: path.to_owned(), span, rest, spans, known_keys: Vec::new(), problems }
    }

    /// Reports an error for this key.
    pub fn reject(&self, key: &str, message: impl Display) {
        let span = self.spans.get(key).cloned().or_else(|| self.span.clone());
        self.problems.add(span, &self.path_of(key), message.to_string());
    }

    /// Whether the key is present and not yet consumed.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.rest.contains_key(key)
    }

    #[must_use]
    pub fn has_integer(&self, key: &str) -> bool {
        self.rest.get(key).is_some_and(|entry| matches!(entry.value, DeValue::Integer(_)))
    }

    #[must_use]
    pub fn has_string(&self, key: &str) -> bool {
        self.rest.get(key).is_some_and(|entry| matches!(entry.value, DeValue::String(_)))
    }

    /// Whether the key is set to text that starts like a duration.
    pub fn has_duration(&self, key: &str) -> bool {
        let is_numeric = |text: &str| text.trim_start().starts_with(|c: char| c.is_ascii_digit());
        self.rest
            .get(key)
            .is_some_and(|entry| matches!(&entry.value, DeValue::String(text) if is_numeric(text)))
    }

    /// Whether the key is set to this word instead of a value of its usual type. If so, it counts as read.
    pub fn is_word(&mut self, key: &'static str, word: &str) -> bool {
        let is_it = self
            .rest
            .get(key)
            .is_some_and(|entry| matches!(&entry.value, DeValue::String(text) if text == word));
        is_it && self.string(key).is_some()
    }

    pub fn string(&mut self, key: &'static str) -> Option<String> {
        match self.take(key)? {
            DeValue::String(text) => Some(text.into_owned()),
            other => self.wrong_type(key, "a quoted string", &other),
        }
    }

    /// A required string.
    pub fn required(&mut self, key: &'static str, example: &str) -> Option<String> {
        if !self.has(key) {
            let place = if self.path.is_empty() { " above the first [section]" } else { "" };
            self.reject(key, format_args!("missing; add e.g. `{key} = {example}`{place}"));
        }
        self.string(key)
    }

    /// A string parsed as `T`, whose error must describe the expected format.
    pub fn parsed<T>(&mut self, key: &'static str) -> Option<T>
    where
        T: FromStr<Err: Display>,
    {
        let text = self.string(key)?;
        text.parse().map_err(|error| self.reject(key, error)).ok()
    }

    /// One of a fixed set of strings.
    pub fn choice<T: Copy>(&mut self, key: &'static str, words: &[(&'static str, T)], default: T) -> T {
        let Some(text) = self.string(key) else { return default };
        match words.iter().find(|(word, _)| *word == text) {
            Some((_, value)) => *value,
            None => {
                let allowed: Vec<_> = words.iter().map(|(word, _)| format!("{word:?}")).collect();
                self.reject(key, format_args!("{text:?} is not one of {}", allowed.join(", ")));
                default
            }
        }
    }

    /// A duration such as "1m 30s".
    pub fn duration(
        &mut self,
        key: &'static str,
        allowed: RangeInclusive<Duration>,
        default: Duration,
    ) -> Duration {
        let text = match self.take(key) {
            None => return default,
            Some(DeValue::String(text)) => text,
            Some(other) => {
                let expected = "a quoted duration, e.g. \"500ms\", \"30s\" or \"1m 30s\"";
                return self.wrong_type(key, expected, &other).unwrap_or(default);
            }
        };
        match duration::parse(&text) {
            Ok(duration) if allowed.contains(&duration) => return duration,
            Ok(_) => self.reject(
                key,
                format_args!(
                    "{text:?} is out of range: it must be from {} to {}",
                    duration::format(*allowed.start()),
                    duration::format(*allowed.end())
                ),
            ),
            Err(_) => self.reject(
                key,
                format_args!("{text:?} is not a duration; use e.g. \"500ms\", \"30s\" or \"1m 30s\""),
            ),
        }
        default
    }

    pub fn integer<T>(&mut self, key: &'static str, allowed: RangeInclusive<T>, default: T) -> T
    where
        T: TryFrom<i64> + PartialOrd + Display,
    {
        let number = match self.take(key) {
            None => return default,
            Some(DeValue::Integer(number)) => number,
            Some(other) => return self.wrong_type(key, "an integer", &other).unwrap_or(default),
        };
        i64::from_str_radix(number.as_str(), number.radix())
            .ok()
            .and_then(|number| T::try_from(number).ok())
            .filter(|number| allowed.contains(number))
            .unwrap_or_else(|| {
                let (low, high) = (allowed.start(), allowed.end());
                self.reject(key, format_args!("{number} is out of range: it must be from {low} to {high}"));
                default
            })
    }

    /// A finite number, with or without a fraction.
    pub fn number(&mut self, key: &'static str) -> Option<f64> {
        let number = match self.take(key)? {
            DeValue::Integer(number) => {
                i64::from_str_radix(number.as_str(), number.radix()).ok().map(|n| n as f64)
            }
            DeValue::Float(number) => number.as_str().parse().ok(),
            other => return self.wrong_type(key, "a number", &other),
        };
        let finite = number.filter(|number| number.is_finite());
        if finite.is_none() {
            self.reject(key, "not a finite number");
        }
        finite
    }

    /// Reads a list of integers. `None` if the key is missing or is not such a list in range. The caller reports the error.
    pub fn integers(&mut self, key: &'static str, allowed: RangeInclusive<u16>) -> Option<Vec<u16>> {
        let DeValue::Array(array) = self.take(key)? else { return None };
        let number = |item: &DeValue<'_>| {
            let number = item.as_integer()?;
            u16::from_str_radix(number.as_str(), number.radix())
                .ok()
                .filter(|number| allowed.contains(number))
        };
        array.iter().map(|item| number(item.get_ref())).collect()
    }

    /// Reads a list of strings. `None` if the key is missing.
    pub fn strings(&mut self, key: &'static str) -> Option<Vec<String>> {
        let expected = "a list of strings, e.g. [\"a\", \"b\"]";
        let array = match self.take(key)? {
            DeValue::Array(array) => array,
            other => return self.wrong_type(key, expected, &other),
        };
        let mut texts = Vec::with_capacity(array.len());
        for item in array {
            match item.into_inner() {
                DeValue::String(text) => texts.push(text.into_owned()),
                other => return self.wrong_type(key, expected, &other),
            }
        }
        Some(texts)
    }

    /// A table of strings with arbitrary keys; empty if it is missing.
    pub fn string_map(&mut self, key: &'static str) -> BTreeMap<String, String> {
        let table = match self.take(key) {
            None => return BTreeMap::new(),
            Some(DeValue::Table(table)) => table,
            Some(other) => {
                return self.wrong_type(key, "a table of strings", &other).unwrap_or_default();
            }
        };
        let mut texts = BTreeMap::new();
        for (name, value) in table {
            let (name, span) = (name.get_ref().to_string(), name.span());
            match value.into_inner() {
                DeValue::String(text) => {
                    texts.insert(name, text.into_owned());
                }
                DeValue::Table(_) => self.problems.add(
                    Some(span),
                    &format!("{}.{name}", self.path_of(key)),
                    "expected a quoted string, found a table; a key that contains dots needs quotes too"
                        .to_owned(),
                ),
                other => self.problems.add(
                    Some(span),
                    &format!("{}.{name}", self.path_of(key)),
                    format!("expected a quoted string, found {}", describe(&other)),
                ),
            }
        }
        texts
    }

    pub fn boolean(&mut self, key: &'static str) -> Option<bool> {
        match self.take(key)? {
            DeValue::Boolean(value) => Some(value),
            other => self.wrong_type(key, "true or false", &other),
        }
    }

    #[must_use]
    pub fn has_table(&self, key: &str) -> bool {
        self.rest.get(key).is_some_and(|entry| matches!(entry.value, DeValue::Table(_)))
    }

    /// Reports an error for a key that is not read otherwise.
    pub fn refuse(&mut self, key: &'static str, message: impl Display) {
        self.take(key);
        self.reject(key, message);
    }

    /// A table; empty if it is missing.
    pub fn section(&mut self, key: &'static str) -> Section<'t, 'p> {
        let table = match self.take(key) {
            None => DeTable::new(),
            Some(DeValue::Table(table)) => table,
            Some(other) => self.wrong_type(key, "a table", &other).unwrap_or_default(),
        };
        Section::new(&self.path_of(key), self.spans.get(key).cloned(), table, self.problems)
    }

    /// An array of tables, `[[key]]`; empty if it is missing.
    pub fn sections(&mut self, key: &'static str) -> Vec<Section<'t, 'p>> {
        let array = match self.take(key) {
            None => DeArray::new(),
            Some(DeValue::Array(array)) => array,
            Some(other) => {
                return self.wrong_type(key, "an array of tables", &other).unwrap_or_default();
            }
        };
        let mut sections = Vec::with_capacity(array.len());
        for (index, item) in array.into_iter().enumerate() {
            let path = format!("{}[{index}]", self.path_of(key));
            let span = item.span();
            match item.into_inner() {
                DeValue::Table(table) => {
                    sections.push(Section::new(&path, Some(span), table, self.problems));
                }
                other => self.problems.add(
                    Some(span),
                    &path,
                    format!("expected a table, found {}", describe(&other)),
                ),
            }
        }
        sections
    }

    /// Reports all remaining keys as unknown. Call it for every section.
    pub fn finish(self) {
        for (key, entry) in &self.rest {
            let message = match nearest(key, &self.known_keys) {
                Some(known) => format!("unknown key; did you mean `{known}`?"),
                None => format!("unknown key; expected one of: {}", self.known_keys.join(", ")),
            };
            self.problems.push(Some(entry.key.clone()), &self.path_of(key), message, true);
        }
    }

    fn take(&mut self, key: &'static str) -> Option<DeValue<'t>> {
        self.known_keys.push(key);
        self.rest.remove(key).map(|entry| entry.value)
    }

    fn path_of(&self, key: &str) -> String {
        match (self.path.is_empty(), key.is_empty()) {
            (true, _) => key.to_owned(),
            (false, true) => self.path.clone(),
            (false, false) => format!("{}.{key}", self.path),
        }
    }

    fn wrong_type<T>(&self, key: &str, expected: &str, found: &DeValue<'_>) -> Option<T> {
        self.reject(key, format_args!("expected {expected}, found {}", describe(found)));
        None
    }
}

fn describe(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => format!("the string {text:?}"),
        DeValue::Integer(number) => format!("the number {number}"),
        DeValue::Float(number) => format!("the number {number}"),
        DeValue::Boolean(truth) => format!("{truth}"),
        DeValue::Datetime(time) => format!("the time {time}"),
        DeValue::Array(_) => "a list".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    }
}

/// The known key that was probably meant: at most three edits away, and at most half its length. A swap of adjacent
/// letters is one edit.
#[must_use]
pub fn nearest<'k>(key: &str, known: &[&'k str]) -> Option<&'k str> {
    let key = key.replace('-', "_");
    known
        .iter()
        .map(|known| (strsim::osa_distance(&key, known), *known))
        .filter(|(distance, known)| *distance <= known.len().div_ceil(2).min(3))
        .min()
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_suggested_within_three_edits_and_half_its_length() {
        let known = ["bake", "canary", "max_in_flight"];
        let rows = [
            ("bale", Some("bake")),
            ("bikr", Some("bake")),
            ("abek", Some("bake")),
            ("bird", None),
            ("max-in-flight", Some("max_in_flight")),
            ("max_in_fli", Some("max_in_flight")),
            ("max_in_fl", None),
            ("zebra", None),
        ];
        for (key, meant) in rows {
            assert_eq!(nearest(key, &known), meant, "{key:?}");
        }
        assert_eq!(nearest("checks", &["check", "chicken"]), Some("check"), "the nearest one");
        assert_eq!(nearest("a", &[]), None);
    }
}
