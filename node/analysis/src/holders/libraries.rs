//! Looks calls up in `libraries.toml`.

use crate::beam::source_name;
use relupd_release::ids::ApplicationName;
use rustc_hash::FxHashMap;
use serde::Deserialize;
use std::sync::LazyLock;

const FILE: &str = include_str!("../../libraries.toml");

/// A test checks the file. Without its entries, every call would count as a holder.
static KNOWN: LazyLock<Entries> = LazyLock::new(|| Entries::of(toml::from_str(FILE).unwrap_or_default()));

/// The file describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Effect {
    None,
    Read,
    Subscribe,
    Spawn,
    Stream,
    Table,
    Term,
    Environment,
    Send,
    Timer,
    Start,
    Broadcast,
    View,
    Cache,
    Unknown,
}

#[derive(Default, Deserialize)]
struct File {
    group: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    effect: Effect,
    #[serde(default)]
    applications: Vec<String>,
    #[serde(default)]
    calls: Vec<String>,
}

type ByName = FxHashMap<String, Effect>;

#[derive(Default)]
struct Entries {
    applications: ByName,
    modules: ByName,
    functions: FxHashMap<String, ByName>,
}

impl Entries {
    fn of(file: File) -> Self {
        let mut entries = Self::default();
        for Group { effect, applications, calls } in file.group {
            entries.applications.extend(applications.into_iter().map(|name| (name, effect)));
            for call in calls {
                match call.split_once(':') {
                    Some((module, name)) => entries
                        .functions
                        .entry(module.to_owned())
                        .or_default()
                        .insert(name.to_owned(), effect),
                    None => entries.modules.insert(call, effect),
                };
            }
        }
        entries
    }
}

/// The entry for a whole module, or for its application.
pub(super) fn of_module(application: Option<&ApplicationName>, module: &str) -> Option<Effect> {
    let of_application = || KNOWN.applications.get(application?.as_str());
    KNOWN.modules.get(source_name(module)).or_else(of_application).copied()
}

pub(super) fn of_call(application: Option<&ApplicationName>, module: &str, name: &str) -> Option<Effect> {
    let of_module = || of_module(application, module).map(|whole| of_function("*", name).unwrap_or(whole));
    of_function(module, name).or_else(of_module)
}

/// The entry for exactly this function.
pub(super) fn of_function(module: &str, name: &str) -> Option<Effect> {
    KNOWN.functions.get(source_name(module))?.get(name).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_group_has_a_reason_and_no_entry_is_listed_twice() {
        let table: toml::Table = FILE.parse().unwrap();
        for group in table["group"].as_array().unwrap() {
            assert!(group["reason"].as_str().unwrap().ends_with('.'), "{group}");
        }
        let mut seen = BTreeSet::new();
        for group in toml::from_str::<File>(FILE).unwrap().group {
            for call in group.calls {
                assert!(seen.insert(call.clone()), "{call}");
            }
        }
    }

    #[test]
    fn the_most_specific_entry_applies() {
        let ecto = "ecto".parse().ok();
        assert_eq!(of_call(None, "Elixir.System", "get_env"), Some(Effect::None));
        assert_eq!(of_call(None, "Elixir.System", "put_env"), Some(Effect::Unknown));
        assert_eq!(of_call(None, "Elixir.Logger", "configure"), None);
        assert_eq!(of_call(ecto.as_ref(), "Elixir.Ecto.Repo.Schema", "insert"), Some(Effect::None));
        assert_eq!(
            of_call(ecto.as_ref(), "Elixir.Ecto.Repo.Supervisor", "start_link"),
            Some(Effect::Unknown)
        );
        assert_eq!(of_call(None, "Elixir.Shop.Cart", "start_link"), None);
    }
}
