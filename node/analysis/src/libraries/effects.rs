//! The groups of `libraries.toml`, which say what a call leaves behind in the VM.

use relupd_release::ApplicationName;
use relupd_release::function::source_name;
use rustc_hash::FxHashMap;
use serde::Deserialize;

/// The `reason` of each group in the file explains its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Effect {
    None,
    Read,
    Subscribe,
    Spawn,
    Stream,
    Table,
    Term,
    Dictionary,
    Environment,
    Send,
    Timer,
    Start,
    Broadcast,
    Track,
    File,
    Session,
    View,
    Cache,
    Unknown,
}

#[derive(Deserialize)]
struct Group {
    effect: Effect,
    #[serde(default)]
    applications: Vec<String>,
    #[serde(default)]
    calls: Vec<String>,
}

type EffectsByName = FxHashMap<String, Effect>;

#[derive(Default, Deserialize)]
#[serde(from = "Vec<Group>")]
pub(crate) struct Effects {
    applications: EffectsByName,
    modules: EffectsByName,
    functions_by_module: FxHashMap<String, EffectsByName>,
}

impl From<Vec<Group>> for Effects {
    fn from(groups: Vec<Group>) -> Self {
        let mut effects = Self::default();
        for Group { effect, applications, calls } in groups {
            for application in applications {
                effects.applications.insert(application, effect);
            }
            for call in calls {
                if let Some((module, name)) = call.split_once(':') {
                    let functions = effects.functions_by_module.entry(module.to_owned()).or_default();
                    functions.insert(name.to_owned(), effect);
                } else {
                    effects.modules.insert(call, effect);
                }
            }
        }
        effects
    }
}

impl Effects {
    /// The most specific entry for a call. `None` if the file lists neither the function, its module nor its application.
    pub(crate) fn of_call(
        &self,
        application: Option<&ApplicationName>,
        module: &str,
        name: &str,
    ) -> Option<Effect> {
        if let Some(effect) = self.of_function(module, name) {
            return Some(effect);
        }
        let of_module = self.of_module(application, module)?;
        Some(self.of_function("*", name).unwrap_or(of_module))
    }

    /// The entry for a whole module, or else for its application.
    pub(crate) fn of_module(&self, application: Option<&ApplicationName>, module: &str) -> Option<Effect> {
        if let Some(effect) = self.modules.get(source_name(module)) {
            return Some(*effect);
        }
        self.applications.get(application?.as_str()).copied()
    }

    /// The entry for exactly this function.
    pub(crate) fn of_function(&self, module: &str, name: &str) -> Option<Effect> {
        self.functions_by_module.get(source_name(module))?.get(name).copied()
    }
}
