//! Splits a spec into the entries that different people may have added: its keys, and the items of its lists.

use super::app::AppSpec;
use super::keys::KEYS;
use super::parse::parse;
use std::collections::BTreeMap;
use toml::Value;

/// Lists whose items mean nothing alone.
const SEQUENCES: [&str; 5] =
    ["hooks.after_start", "hooks.before_stop", "listen.ports", "proxy.ports", "restart.arguments"];

impl AppSpec {
    /// The values that differ from their defaults, by names such as `upgrade.bake`, `environment.PORT`, `task migrate`
    /// and `proxy.domains shop.example.com`.
    #[must_use]
    pub fn entries(&self) -> BTreeMap<String, String> {
        let defaults = parse(&format!("name = '{}'", self.name)).map(with_defaults).unwrap_or_default();
        let mut entries = with_defaults(self.as_written().as_explicit());
        entries.retain(|name, value| defaults.get(name) != Some(value));
        entries
    }
}

fn with_defaults(mut spec: AppSpec) -> BTreeMap<String, String> {
    // A missing section means its defaults.
    spec.upgrade.gates.get_or_insert_default();
    let mut entries = BTreeMap::new();
    for key in KEYS {
        match (key.value)(&spec) {
            Some(Value::Table(table)) => {
                entries.extend(
                    table.iter().map(|(name, value)| (format!("{}.{name}", key.name), value.to_string())),
                );
            }
            Some(Value::Array(items)) if !SEQUENCES.contains(&key.name) => {
                for item in &items {
                    let name = item.get("name").unwrap_or(item);
                    let name = name.as_str().map_or_else(|| name.to_string(), str::to_owned);
                    entries.insert(format!("{} {name}", key.name), item.to_string());
                }
            }
            Some(value) => entries.extend([(key.name.to_owned(), value.to_string())]),
            None => {}
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_split_and_defaults_are_left_out() {
        let text = "name = 'shop'\nenvironment.A = '1'\nupgrade = { bake = '1s', canary = 1 }\n\
                    task = [{ name = 'migrate', run = ['bin/shop'] }]\nproxy = { ports = [4000], domains = ['a.org', 'b.org'] }";
        assert_eq!(
            Vec::from_iter(parse(text).unwrap().entries().into_keys()),
            [
                "environment.A",
                "proxy.domains a.org",
                "proxy.domains b.org",
                "proxy.ports",
                "task migrate",
                "upgrade.bake"
            ]
        );
    }
}
