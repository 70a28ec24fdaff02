//! Names the options that differ in a configuration. Values are compared but never returned, since they may be secret.

use relupd_release::terms::Term;
use relupd_release::verdict::first_few;
use std::collections::BTreeMap;
use std::iter::once;
use std::mem::take;

/// The values of each option. A keyword list or a script can set one several times.
type Options<V> = BTreeMap<String, Vec<V>>;

/// The keys that differ between two keyword lists, such as the options of an endpoint. Other values have none.
pub(super) fn differing_in_keywords(before: &Term, after: &Term) -> Vec<String> {
    match (keywords(before), keywords(after)) {
        (Some(old), Some(new)) => differing(&old, &new),
        _ => Vec::new(),
    }
}

/// The options whose `config` calls differ between two versions of `runtime.exs`. The script is not evaluated, so an
/// option that changes through a variable is missing.
pub(super) fn differing_in_script(before: &[String], after: &[String]) -> Vec<String> {
    differing(&configured(before), &configured(after))
}

/// A key that only one side has is counted but not named, because it may be a secret that was rotated.
fn differing<V: PartialEq>(before: &Options<V>, after: &Options<V>) -> Vec<String> {
    let mut parts = Vec::new();
    let has_other_value = |name: &&String| after.get(*name).is_some_and(|new| *new != before[*name]);
    let changed = Vec::from_iter(before.keys().filter(has_other_value));
    if !changed.is_empty() {
        parts.push(first_few(changed, ", "));
    }
    for (side, other, verb) in [(after, before, "added"), (before, after, "removed")] {
        let count = side.keys().filter(|name| !other.contains_key(*name)).count();
        if count > 0 {
            parts.push(format!("{count} {verb}"));
        }
    }
    parts
}

fn keywords(list: &Term) -> Option<Options<&Term>> {
    let mut options = Options::new();
    for pair in list.as_list()? {
        let [key, value] = pair.as_tuple()? else { return None };
        options.entry(key.as_atom()?.to_owned()).or_default().push(value);
    }
    Some(options)
}

/// The source text of each option, under a name such as `shop Shop.Repo pool_size`.
fn configured(lines: &[String]) -> Options<String> {
    let mut options = Options::new();
    for (index, line) in lines.iter().enumerate() {
        let Some(first) = line.strip_prefix("config ").filter(|rest| rest.starts_with(':')) else { continue };
        let arguments = split_arguments(once(first).chain(lines[index + 1..].iter().map(String::as_str)));
        // The application comes first, and a key or a module may follow it.
        let path =
            Vec::from_iter(arguments.iter().take(2).map_while(|argument| atom_or_module(argument.trim())));
        for argument in arguments.iter().skip(path.len()).map(|argument| argument.trim()) {
            let key = argument.split_once(": ").map(|(key, _)| key).filter(|key| is_name(key));
            let option = Vec::from_iter(path.iter().copied().chain(key)).join(" ");
            options.entry(option).or_default().push(argument.to_owned());
        }
    }
    options
}

fn atom_or_module(text: &str) -> Option<&str> {
    let name = if text.starts_with(char::is_uppercase) { text } else { text.strip_prefix(':')? };
    if is_name(name) { Some(name) } else { None }
}

fn is_name(text: &str) -> bool {
    text.chars().all(|character| character.is_alphanumeric() || "._?".contains(character))
}

/// Splits the arguments of a call without parentheses, which start at the first line.
fn split_arguments<'l>(lines: impl Iterator<Item = &'l str>) -> Vec<String> {
    let mut splitter = Splitter::default();
    for line in lines {
        splitter.read_line(line);
        if splitter.is_at_end_of_call() {
            break;
        }
        splitter.current.push(' ');
    }
    splitter.complete.push(splitter.current);
    splitter.complete
}

#[derive(Default)]
struct Splitter {
    complete: Vec<String>,
    current: String,
    open_brackets: i32,
    is_in_string: bool,
    is_escaped: bool,
    /// Only plain strings are understood. After any other kind of quoting, a comma may be part of a value, so the rest of
    /// the call stays in the current argument.
    has_unknown_quoting: bool,
}

impl Splitter {
    fn read_line(&mut self, line: &str) {
        for (offset, character) in line.char_indices() {
            let quotes: &[&str] = if self.is_in_string { &["#{"] } else { &["'", "~", " ?", "\"\"\""] };
            self.has_unknown_quoting |= quotes.iter().any(|quote| line[offset..].starts_with(*quote));
            match character {
                _ if self.has_unknown_quoting => {}
                '"' if !self.is_escaped => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                '#' => return,
                '(' | '[' | '{' => self.open_brackets += 1,
                ')' | ']' | '}' => self.open_brackets -= 1,
                ',' if self.open_brackets == 0 => {
                    self.complete.push(take(&mut self.current));
                    continue;
                }
                _ => {}
            }
            self.is_escaped = character == '\\' && !self.is_escaped;
            self.current.push(character);
        }
    }

    fn is_at_end_of_call(&self) -> bool {
        let ends_a_value = self.current.trim_end().ends_with(|last| !",:|".contains(last));
        ends_a_value && (self.has_unknown_quoting || (self.open_brackets <= 0 && !self.is_in_string))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::terms::consult_one;

    #[test]
    fn only_keyword_lists_have_options() {
        let term = |text: &str| consult_one(text.as_bytes()).unwrap();
        let before = term("[{port, 1}, {secret, a}, {url, b}].");
        assert_eq!(
            differing_in_keywords(&before, &term("[{secret, c}, {url, b}, {tls, d}].")),
            ["secret", "1 added", "1 removed"]
        );
        assert!(differing_in_keywords(&before, &term(r#"[{"secret", 1}]."#)).is_empty());
    }

    #[test]
    fn only_the_first_few_options_are_named() {
        let options = |value: u8| {
            Options::from_iter(["a", "b", "c", "d", "e"].map(|key| (key.to_owned(), vec![value])))
        };
        assert_eq!(differing(&options(1), &options(2)), ["a, b, c, and 2 more"]);
    }

    #[test]
    fn a_comma_in_a_value_starts_no_option() {
        for value in [
            r##""#{System.get_env("KEYS", "k1,k2,k3")}""##,
            "~s/k1,k2,k3/",
            "'a, hunter2: k3'",
            "~s/k1,\nhunter2: k3/",
            "\"\"\"\n\"a, hunter2: k3\"\n\"\"\"",
        ] {
            let lines = |value: &str| {
                Vec::from_iter(format!("config :shop, keys: {value}").lines().map(str::to_owned))
            };
            let changed = differing_in_script(&lines(value), &lines(&value.replace("k3", "k4")));
            // The scan does not follow a heredoc past its first line.
            let expected: &[&str] = if value.starts_with("\"\"") { &[] } else { &["shop keys"] };
            assert_eq!(changed, expected, "{value}");
        }
        let call = |last: &str| [format!("config :shop, variable, Hunter2, {last}")];
        assert_eq!(differing_in_script(&call("1"), &call("2")), ["shop"]);
    }

    #[test]
    fn a_script_shows_its_changed_options_but_no_part_of_a_value() {
        let script = r#"host = "one"
            config :shop, :limit, 10
            config :shop, mode: :fast, size: 20
            config :shop, Shop.Endpoint, # the public one
            url: [host: host, port: 443],
            secret:
            "a\", hidden: b"
            other = 30"#;
        let lines = |text: &str| Vec::from_iter(text.lines().map(|line| line.trim().to_owned()));
        let changed = |from, to| differing_in_script(&lines(script), &lines(&script.replace(from, to)));
        assert_eq!(changed("10", "11"), ["shop limit"]);
        assert_eq!(changed("20", "21"), ["shop size"]);
        assert_eq!(changed("443", "444"), ["shop Shop.Endpoint url"]);
        assert_eq!(changed("hidden: b", "hidden: c"), ["shop Shop.Endpoint secret"]);
        assert!(changed("one", "two").is_empty() && changed("30", "31").is_empty());
    }
}
