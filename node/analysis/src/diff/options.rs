//! Names the options that differ in a configuration. Values are compared but never returned, since they may be secret.

use relupd_release::terms::Term;
use relupd_release::verdict::first_few;
use std::collections::BTreeMap;
use std::iter::once;
use std::mem::take;

type Options<V> = BTreeMap<String, Vec<V>>;

/// The keys that differ between two keyword lists, such as the options of an endpoint. Empty for other values.
pub(crate) fn in_keywords(before: &Term, after: &Term) -> Vec<String> {
    keywords(before).zip(keywords(after)).map(|(old, new)| differing(&old, &new)).unwrap_or_default()
}

/// The options whose `config` calls differ between two versions of `runtime.exs`. The script is not evaluated, so an
/// option that changes through a variable is missing.
pub(crate) fn in_script(before: &[String], after: &[String]) -> Vec<String> {
    differing(&configured(before), &configured(after))
}

/// A key that only one side has is counted but not named, because it may be a secret that was rotated.
fn differing<V: PartialEq>(before: &Options<V>, after: &Options<V>) -> Vec<String> {
    let changed = before.iter().filter(|(name, old)| after.get(*name).is_some_and(|new| new != *old));
    let names = Some(first_few(changed.map(|(name, _)| name), ", ")).filter(|names| !names.is_empty());
    let counts = [(after, before, "added"), (before, after, "removed")].map(|(side, other, verb)| {
        let number = side.keys().filter(|name| !other.contains_key(*name)).count();
        (number > 0).then(|| format!("{number} {verb}"))
    });
    once(names).chain(counts).flatten().collect()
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
    let is_name = |text: &str| text.chars().all(|c| c.is_alphanumeric() || "._?".contains(c));
    let mut options = Options::new();
    for (index, line) in lines.iter().enumerate() {
        let Some(first) = line.strip_prefix("config ").filter(|rest| rest.starts_with(':')) else { continue };
        let arguments = arguments(once(first).chain(lines.iter().skip(index + 1).map(String::as_str)));
        let names = arguments.iter().take(2).map_while(|argument| {
            let text = argument.trim();
            let name =
                text.strip_prefix(':').or_else(|| text.starts_with(char::is_uppercase).then_some(text));
            name.filter(|name| is_name(name))
        });
        let path = Vec::from_iter(names);
        for argument in arguments.iter().skip(path.len()).map(|argument| argument.trim()) {
            let key = argument.split_once(": ").map(|(key, _)| key).filter(|key| is_name(key));
            let option = Vec::from_iter(path.iter().copied().chain(key)).join(" ");
            options.entry(option).or_default().push(argument.to_owned());
        }
    }
    options
}

/// Splits the arguments of a call without parentheses, which start at the first line. Only plain strings are understood.
/// After any other kind of quoting, a comma may be part of a value, so the rest of the call stays in that argument.
fn arguments<'l>(lines: impl Iterator<Item = &'l str>) -> Vec<String> {
    let (mut all, mut current) = (Vec::new(), String::new());
    let (mut depth, mut in_string, mut is_escaped) = (0_i32, false, false);
    let mut is_opaque = false;
    for line in lines {
        for (index, c) in line.char_indices() {
            let quotes: &[&str] = if in_string { &["#{"] } else { &["'", "~", " ?", "\"\"\""] };
            is_opaque |= quotes.iter().any(|quote| line[index..].starts_with(*quote));
            match c {
                _ if is_opaque => {}
                '"' if !is_escaped => in_string = !in_string,
                _ if in_string => {}
                '#' => break,
                '(' | '[' | '{' => depth += 1,
                ')' | ']' | '}' => depth -= 1,
                ',' if depth == 0 => {
                    all.push(take(&mut current));
                    continue;
                }
                _ => {}
            }
            is_escaped = c == '\\' && !is_escaped;
            current.push(c);
        }
        let is_complete = current.trim_end().chars().last().is_some_and(|last| !",:|".contains(last));
        if is_complete && (is_opaque || (depth <= 0 && !in_string)) {
            break;
        }
        current.push(' ');
    }
    all.push(current);
    all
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
            in_keywords(&before, &term("[{secret, c}, {url, b}, {tls, d}].")),
            ["secret", "1 added", "1 removed"]
        );
        assert!(in_keywords(&before, &term(r#"[{"secret", 1}]."#)).is_empty());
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
            let changed = in_script(&lines(value), &lines(&value.replace("k3", "k4")));
            // The scan does not follow a heredoc past its first line.
            let expected: &[&str] = if value.starts_with("\"\"") { &[] } else { &["shop keys"] };
            assert_eq!(changed, expected, "{value}");
        }
        let call = |last: &str| [format!("config :shop, variable, Hunter2, {last}")];
        assert_eq!(in_script(&call("1"), &call("2")), ["shop"]);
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
        let changed = |from, to| in_script(&lines(script), &lines(&script.replace(from, to)));
        assert_eq!(changed("10", "11"), ["shop limit"]);
        assert_eq!(changed("20", "21"), ["shop size"]);
        assert_eq!(changed("443", "444"), ["shop Shop.Endpoint url"]);
        assert_eq!(changed("hidden: b", "hidden: c"), ["shop Shop.Endpoint secret"]);
        assert!(changed("one", "two").is_empty() && changed("30", "31").is_empty());
    }
}
