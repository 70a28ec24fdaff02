//! The file names that a module may contain. Finding them decodes no instructions, so it is much cheaper than its bodies.

use super::file::chunks::{Chunks, literal_table};
use super::file::code::literals;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

/// Longer texts are not file names.
const MAX_TEXT: usize = 256;

pub(crate) struct Texts {
    /// The last component of each text in the literals.
    in_literals: BTreeSet<String>,
    /// The whole string table, because only the instructions show where one text ends and the next begins.
    string_table: String,
}

impl Texts {
    pub(super) fn of(chunks: &Chunks<'_>) -> Option<Self> {
        let literals = literals(&literal_table(chunks)?)?;
        let parts = literals.iter().filter_map(|literal| literal.term()).flat_map(Term::parts);
        let texts = parts.filter_map(|part| match part {
            Term::String(text) => as_path(text.as_bytes()),
            Term::Binary(text) => as_path(text),
            _ => None,
        });
        let in_literals = texts.map(|text| file_name(text).to_owned()).collect();
        let strings = chunks.get(b"StrT").copied().unwrap_or_default();
        Some(Self { in_literals, string_table: String::from_utf8_lossy(strings).into_owned() })
    }

    /// Whether a text in the module's code may have this file name. If not, none has.
    pub(crate) fn may_name(&self, name: &str) -> bool {
        self.in_literals.contains(name) || self.string_table.contains(name)
    }
}

/// The text, if it could be a path.
pub(super) fn as_path(text: &[u8]) -> Option<&str> {
    str::from_utf8(text).ok().filter(|text| text.len() <= MAX_TEXT)
}

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::beam::Noise;
    use crate::beam::{bodies, texts};
    use std::process::Command;

    #[test]
    fn every_text_of_a_body_is_found_without_its_instructions() {
        let find = "for module <- [URI, Path, :filename, :erl_tar], do: IO.puts(:code.which(module))";
        let found = Command::new("elixir").args(["-e", find]).output().unwrap().stdout;
        let mut compared = 0;
        for path in String::from_utf8(found).unwrap().lines() {
            let content = std::fs::read(path).unwrap();
            let cheap = texts(&content).unwrap();
            let decoded = bodies(&content, Noise::default()).unwrap();
            for text in decoded.functions.values().flat_map(|body| &body.texts) {
                assert!(cheap.may_name(file_name(text)), "{path}: {text}");
                compared += 1;
            }
            assert!(!cheap.may_name("rates.csv"), "{path}");
        }
        assert!(compared > 50);
    }
}
