//! A strict reader for handwritten TOML that collects all errors, not just the first. The caller takes each key from
//! its section by type. Any keys left over are reported as unknown, with the closest known key as a suggestion.
//!
//! serde's `deny_unknown_fields` would stop at the first mistake, and its messages mention Rust types.

pub(crate) mod problems;
mod section;

pub use section::Section;
pub use section::nearest;

pub use problems::{Problem, Problems};
use relupd_release::saved;
use std::ops::RangeInclusive;
use std::time::Duration;
use toml::de::DeTable;

/// Parses `text` and passes its top-level section to `read`. Returns the value, or all errors sorted by line.
pub fn read<T>(text: &str, read: impl FnOnce(&mut Section<'_, '_>) -> Option<T>) -> Result<T, Vec<Problem>> {
    // Multi-line strings must not depend on the editor's line endings.
    let text = &saved::unix_lines(text.to_owned());
    let problems = Problems::new(text);
    let table = match DeTable::parse(text) {
        Ok(table) => table.into_inner(),
        Err(error) => {
            let rest =
                error.span().and_then(|span| text.get(span.start..)).and_then(|rest| rest.lines().next());
            let line = rest.and_then(|rest| rest.split('#').next()).unwrap_or_default();
            let misleads = saved::misleading(line).map(|what| format!("; {what}")).unwrap_or_default();
            problems.add(error.span(), "", format!("invalid TOML: {}{misleads}", error.message().trim()));
            return Err(problems.into_sorted());
        }
    };
    let mut root = Section::new("", None, table, &problems);
    let value = read(&mut root);
    root.finish();
    let problems = problems.into_sorted();
    match value {
        Some(value) if problems.is_empty() => Ok(value),
        Some(_) | None => {
            debug_assert!(!problems.is_empty(), "no value, but no error was reported");
            Err(problems)
        }
    }
}

/// From a millisecond to a month. Longer durations are probably typos, and could overflow.
pub const POSITIVE: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(30 * 24 * 3600);

/// Like [`POSITIVE`], but including zero.
pub const NOT_NEGATIVE: RangeInclusive<Duration> = Duration::ZERO..=*POSITIVE.end();

#[cfg(test)]
mod tests {
    use super::*;

    fn problems_of(text: &str) -> Vec<String> {
        let read = read(text, |root| {
            root.required("name", "\"x\"");
            root.integer("count", 1..=3_u32, 1);
            root.duration("every", POSITIVE, Duration::from_secs(1));
            root.choice("mode", &[("fast", 1), ("slow", 2)], 1);
            root.strings("list");
            root.string_map("map");
            let mut inner = root.section("inner");
            inner.string("word");
            inner.finish();
            for mut item in root.sections("item") {
                item.string("word");
                item.finish();
            }
            Some(())
        });
        read.err().unwrap_or_default().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn collects_every_error_in_line_order() {
        let text = "count = 9\nevery = \"soon\"\nmode = \"medium\"\nlist = [1]\nmap = { a = 1 }\nnmae = \"x\"\n\
                    [inner]\nwrod = \"x\"\n[[item]]\nword = 1\nzzz = 1\n";
        assert_eq!(
            problems_of(text),
            [
                "name: missing; add e.g. `name = \"x\"` above the first [section]",
                "line 1: count: 9 is out of range: it must be from 1 to 3",
                "line 2: every: \"soon\" is not a duration; use e.g. \"500ms\", \"30s\" or \"1m 30s\"",
                "line 3: mode: \"medium\" is not one of \"fast\", \"slow\"",
                "line 4: list: expected a list of strings, e.g. [\"a\", \"b\"], found the number 1",
                "line 5: map.a: expected a quoted string, found the number 1",
                "line 6: nmae: unknown key; did you mean `name`?",
                "line 8: inner.wrod: unknown key; did you mean `word`?",
                "line 10: item[0].word: expected a quoted string, found the number 1",
                "line 11: item[0].zzz: unknown key; expected one of: word",
            ]
        );
    }

    #[test]
    fn zero_is_not_a_positive_duration() {
        assert_eq!(
            problems_of("name = \"x\"\nevery = \"0s\""),
            ["line 2: every: \"0s\" is out of range: it must be from 1ms to 30days"]
        );
    }

    #[test]
    fn names_the_line_that_is_not_toml() {
        let problems = problems_of("name = \"x\"\ncount = = 1\n");
        assert_eq!(problems.len(), 1);
        assert!(problems[0].starts_with("line 2: invalid TOML: "), "{problems:?}");
    }
}
