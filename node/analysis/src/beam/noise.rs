//! Removes what differs between two builds of the same source: source positions, and the build directory.

use relupd_release::terms::Term;

const SOURCE_EXTENSIONS: [&str; 9] = ["erl", "hrl", "yrl", "xrl", "ex", "exs", "eex", "heex", "po"];

/// What is known about where a release was built.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Noise<'d> {
    pub(crate) build_directory: Option<&'d str>,
    /// Compare every absolute path by its last component only.
    pub(crate) ignores_directories: bool,
    /// Compare lists of atoms as sets. A macro that calls `Map.keys/1` gets another order in each compiler run.
    pub(crate) ignores_order: bool,
}

impl Noise<'_> {
    /// The term without its noise. The result is only good for comparing it with another.
    pub(crate) fn removed(self, term: &Term) -> Term {
        let all = |terms: &[Term]| terms.iter().map(|term| self.removed(term)).collect();
        match term {
            Term::Map(pairs) => {
                let keys: Vec<_> = pairs.iter().map(|(key, _)| key.as_atom()).collect();
                let kept = pairs.iter().filter(|(key, _)| !is_position(key.as_atom(), &keys));
                let mut kept: Vec<_> = kept.map(|(key, value)| (key.clone(), self.removed(value))).collect();
                // Since OTP 26, the order of atom keys depends on the VM that wrote the map.
                kept.sort_by_cached_key(|(key, _)| key.to_string());
                Term::Map(kept)
            }
            Term::List(items) => {
                let keys: Vec<_> = items.iter().map(keyword).collect();
                let kept = items.iter().filter(|item| !is_position(keyword(item), &keys));
                let mut kept = Vec::from_iter(kept.map(|item| self.removed(item)));
                if self.ignores_order && kept.iter().all(|item| item.as_atom().is_some()) {
                    kept.sort_by(|one, other| one.as_atom().cmp(&other.as_atom()));
                }
                Term::List(kept)
            }
            Term::Tuple(parts) => Term::Tuple(all(parts)),
            Term::String(text) => Term::String(self.without_build_path(text).to_owned()),
            Term::Binary(bytes) => Term::Binary(
                str::from_utf8(bytes)
                    .map_or(bytes.as_slice(), |text| self.without_build_path(text).as_bytes())
                    .into(),
            ),
            other => other.clone(),
        }
    }

    /// A text without the part that depends on the build machine, if it is an absolute path.
    fn without_build_path(self, text: &str) -> &str {
        if !text.starts_with('/') {
            return text;
        }
        let name = text.rsplit('/').next().unwrap_or(text);
        let is_source = name.rsplit_once('.').is_some_and(|(_, end)| SOURCE_EXTENSIONS.contains(&end));
        if is_source || self.ignores_directories {
            return name;
        }
        if let Some(below) = self.build_directory.and_then(|directory| text.strip_prefix(directory))
            && (below.is_empty() || below.starts_with('/'))
        {
            return below;
        }
        text.find("/_build/").map_or(text, |offset| &text[offset..])
    }
}

/// Logging macros insert `#{line => 12, file => "src/shop.erl"}`, and assertions `[{module, shop}, {line, 12}]`.
fn is_position(key: Option<&str>, keys: &[Option<&str>]) -> bool {
    let has = |name| keys.contains(&Some(name));
    key == Some("line") && (has("file") || has("module"))
}

fn keyword(item: &Term) -> Option<&str> {
    match item.as_tuple()? {
        [key, _] => key.as_atom(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::terms::consult_one;

    fn same(one: &str, other: &str) -> bool {
        let read = |text: &str, directory| {
            let noise = Noise { build_directory: Some(directory), ..Noise::default() };
            noise.removed(&consult_one(format!("{text}.").as_bytes()).unwrap())
        };
        read(one, "/home/a") == read(other, "/ci/7")
    }

    #[test]
    fn positions_and_build_directories_are_noise() {
        assert!(same(r#"#{line => 1, file => "/x/src/a.erl"}"#, r#"#{file => "/y/src/a.erl", line => 9}"#));
        assert!(same("[{module, a}, {line, 1}]", "[{module, a}, {line, 2}]"));
        assert!(same(r#"<<"/home/a/assets">>"#, r#"<<"/ci/7/assets">>"#));
    }

    #[test]
    fn other_paths_and_lines_are_not() {
        assert!(!same(r#""/var/uploads""#, r#""/srv/uploads""#));
        assert!(!same(r#""/home/ab""#, r#""/ci/7b""#));
        assert!(!same("#{line => 1, station => a}", "#{line => 2, station => a}"));
    }
}
