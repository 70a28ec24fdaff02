//! What the analysis knows about OTP, Elixir and common libraries.
//!
//! The knowledge itself is in `libraries.toml`, which also explains each field of the types below. Rules ask
//! [`LIBRARIES`] instead of naming a library, so teaching relupd about one takes no code.

mod effects;
mod patterns;

pub(crate) use effects::Effect;
pub(crate) use patterns::{CallSet, FunctionSet, ModuleSet};

use effects::Effects;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::LazyLock;

const FILE: &str = include_str!("../../libraries.toml");

pub(crate) static LIBRARIES: LazyLock<Libraries> =
    LazyLock::new(|| toml::from_str(FILE).expect("libraries.toml is compiled in, and every test parses it"));

/// The applications of OTP and Elixir. A derived upgrade never changes them.
pub fn platform_applications() -> impl Iterator<Item = &'static str> {
    LIBRARIES.platform.iter().map(String::as_str)
}

/// Whether an application is part of OTP or Elixir.
#[must_use]
pub fn is_platform(application: &str) -> bool {
    LIBRARIES.platform.contains(application)
}

/// The libraries whose jobs a hot upgrade can have retried.
#[must_use]
pub fn job_libraries() -> &'static [JobLibrary] {
    &LIBRARIES.job_libraries
}

/// How a VM finds and pauses the queues of one library. `libraries.toml` describes the funs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobLibrary {
    pub application: String,
    pub queues: String,
    pub describe: String,
    pub pause: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Libraries {
    platform: BTreeSet<String>,
    pub(crate) tested: Tested,
    pub(crate) roles: RoleExports,
    pub(crate) behaviours: Behaviours,
    pub(crate) callbacks: Callbacks,
    pub(crate) phoenix: Phoenix,
    pub(crate) sessions: Sessions,
    pub(crate) ecto: Ecto,
    pub(crate) generated: Generated,
    pub(crate) functions: Functions,
    pub(crate) values: Values,
    pub(crate) processes: Processes,
    pub(crate) applications: Applications,
    pub(crate) files: Files,
    pub(crate) storage: Storage,
    #[serde(rename = "job_library")]
    job_libraries: Vec<JobLibrary>,
    #[serde(rename = "group")]
    pub(crate) effects: Effects,
    #[serde(rename = "write")]
    pub(crate) writes: Vec<ReviewedWrite>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tested {
    pub(crate) otp: u32,
    pub(crate) libraries: Vec<TestedLibrary>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TestedLibrary {
    pub(crate) application: String,
    pub(crate) oldest: [u32; 3],
    pub(crate) newest: String,
    pub(crate) module: String,
    pub(crate) connections: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReviewedWrite {
    pub(crate) functions: CallSet,
    pub(crate) reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RoleExports {
    pub(crate) live: FunctionSet,
    pub(crate) hook: FunctionSet,
    pub(crate) channel: FunctionSet,
    pub(crate) socket: FunctionSet,
    pub(crate) router: FunctionSet,
    pub(crate) plug: FunctionSet,
    pub(crate) controller: FunctionSet,
    pub(crate) components: FunctionSet,
    pub(crate) templates: FunctionSet,
    pub(crate) struct_definition: FunctionSet,
    pub(crate) protocol: FunctionSet,
    pub(crate) implementation: FunctionSet,
    pub(crate) schema: FunctionSet,
    pub(crate) field_type: FunctionSet,
    pub(crate) session_store: FunctionSet,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Behaviours {
    pub(crate) servers: ModuleSet,
    pub(crate) plain_servers: ModuleSet,
    pub(crate) supervisors: ModuleSet,
    pub(crate) attributed: ModuleSet,
    pub(crate) event_handlers: ModuleSet,
    pub(crate) applications: ModuleSet,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Callbacks {
    pub(crate) of_children: FunctionSet,
    pub(crate) starting: FunctionSet,
    pub(crate) child_specs: FunctionSet,
    pub(crate) of_processes: FunctionSet,
    pub(crate) of_stateful_modules: FunctionSet,
    pub(crate) in_servers: FunctionSet,
    pub(crate) optional: FunctionSet,
    pub(crate) for_clients: FunctionSet,
    pub(crate) for_calls: FunctionSet,
    pub(crate) for_casts: FunctionSet,
    pub(crate) for_messages: FunctionSet,
    pub(crate) with_clauses: FunctionSet,
    pub(crate) of_hosted_modules: FunctionSet,
    pub(crate) repeated: FunctionSet,
    pub(crate) handlers: FunctionSet,
    pub(crate) not_handlers: FunctionSet,
    pub(crate) converting: FunctionSet,
    pub(crate) of_structs: FunctionSet,
    pub(crate) callers_through_structs: ModuleSet,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Phoenix {
    pub(crate) opens_view: FunctionSet,
    pub(crate) opens_channel: FunctionSet,
    pub(crate) opens_socket: FunctionSet,
    pub(crate) mounts: FunctionSet,
    pub(crate) lists_hooks: FunctionSet,
    pub(crate) names_views: FunctionSet,
    pub(crate) nests_view: CallSet,
    pub(crate) selects_templates: CallSet,
    pub(crate) matches_routes: FunctionSet,
    pub(crate) route_keys: RouteKeys,
    pub(crate) route_options: BTreeSet<String>,
    pub(crate) live_route_key: String,
    pub(crate) dispatches: FunctionSet,
    pub(crate) not_pipelines: FunctionSet,
    pub(crate) of_subscribed_channels: FunctionSet,
    pub(crate) of_trackers: FunctionSet,
    pub(crate) subscribes: CallSet,
    pub(crate) attaches_hooks: CallSet,
    pub(crate) broadcasts_last_argument: CallSet,
    pub(crate) observes_responses: CallSet,
    pub(crate) asset_manifest: String,
    pub(crate) asks_about_assets: CallSet,
    pub(crate) renders_view: FunctionSet,
    pub(crate) layout_option: String,
    pub(crate) streams: CallSet,
    pub(crate) temporary_assigns_option: String,
    pub(crate) error_pages_option: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RouteKeys {
    pub(crate) path: String,
    pub(crate) plug: String,
    pub(crate) action: String,
    pub(crate) pipelines: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Sessions {
    pub(crate) store_option: String,
    pub(crate) table_stores: BTreeSet<String>,
    pub(crate) table_store_in_script: String,
    pub(crate) table_options: Vec<String>,
    pub(crate) store_callbacks: FunctionSet,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ecto {
    pub(crate) column_tag: String,
    pub(crate) compiled_into_sql: FunctionSet,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Generated {
    pub(crate) for_the_compiler: FunctionSet,
    pub(crate) of_schemas: FunctionSet,
    pub(crate) describing: FunctionSet,
    pub(crate) only_raising: FunctionSet,
    pub(crate) mix_tasks: String,
    pub(crate) unwritten: FunctionSet,
    pub(crate) defaults: FunctionSet,
    pub(crate) route_helpers: String,
    pub(crate) hidden: FunctionSet,
    pub(crate) templates: ModuleSet,
    pub(crate) queries: ModuleSet,
    pub(crate) query_fields: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Functions {
    pub(crate) pure: CallSet,
    pub(crate) impure: CallSet,
    pub(crate) raising: CallSet,
    pub(crate) writing_logs: CallSet,
    pub(crate) probing: CallSet,
    pub(crate) finding_modules: CallSet,
    pub(crate) resetting_coverage: CallSet,
    pub(crate) logging: CallSet,
    pub(crate) reading_settings: CallSet,
    pub(crate) reading_configuration: CallSet,
    pub(crate) picking: CallSet,
    pub(crate) log_location_key: String,
    pub(crate) eager: CallSet,
    pub(crate) without_funs: CallSet,
    pub(crate) traversal_words: Vec<String>,
    pub(crate) running_by_name: CallSet,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Values {
    pub(crate) returning_maps: CallSet,
    pub(crate) returning_pairs: CallSet,
    pub(crate) returning_structs: CallSet,
    pub(crate) keys: Vec<KeyUse>,
    pub(crate) common_atoms: BTreeSet<String>,
    pub(crate) common_tags: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyUse {
    pub(crate) calls: CallSet,
    pub(crate) key: usize,
    pub(crate) access: Option<KeyAccess>,
    pub(crate) value: Option<usize>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum KeyAccess {
    /// The call fails if a map lacks the key.
    Requires,
    /// The call adds the key to a map.
    Adds,
    /// The call fails if a keyword list lacks the key.
    RequiresKeyword,
    /// The call looks the key up in a keyword list, and can do without it.
    ReadsKeyword,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Processes {
    pub(crate) waiting: CallSet,
    pub(crate) spawning: CallSet,
    pub(crate) addressing: CallSet,
    pub(crate) signalling: CallSet,
    pub(crate) handling_system_messages: CallSet,
    pub(crate) registering: CallSet,
    pub(crate) name_options: BTreeSet<String>,
    pub(crate) child_spec_atoms: BTreeSet<String>,
    pub(crate) registries: Vec<Registry>,
    pub(crate) messages: Vec<Sending>,
    pub(crate) tags_of_otp: BTreeSet<String>,
    pub(crate) refusals: BTreeSet<String>,
    pub(crate) plain_sends: CallSet,
    pub(crate) setting_timers: CallSet,
    pub(crate) scheduling_calls: CallSet,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Registry {
    pub(crate) api: CallSet,
    pub(crate) server: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Sending {
    pub(crate) calls: CallSet,
    pub(crate) message: usize,
    pub(crate) when: Timing,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Timing {
    Now,
    Later,
    Repeatedly,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Applications {
    pub(crate) starting: CallSet,
    pub(crate) stopping: CallSet,
    pub(crate) without_children: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Files {
    pub(crate) finding_priv: CallSet,
    pub(crate) returning_priv: CallSet,
    pub(crate) finding_a_path: CallSet,
    pub(crate) joining_paths: CallSet,
    pub(crate) reading_one_file: CallSet,
    pub(crate) finding_the_root: CallSet,
    pub(crate) not_read_at_start: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Storage {
    pub(crate) by_name: CallSet,
    pub(crate) tables: CallSet,
    pub(crate) in_memory: CallSet,
    pub(crate) creating_tables: CallSet,
    pub(crate) stores: Vec<StoreApi>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoreApi {
    pub(crate) store: Store,
    pub(crate) reads: CallSet,
    pub(crate) writes: CallSet,
}

/// A place in the VM where an app can keep a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Store {
    PersistentTerm,
    Environment,
    Table,
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::function::FunctionId;

    #[test]
    fn every_group_has_a_reason_and_no_call_is_in_two_groups() {
        let table: toml::Table = FILE.parse().unwrap();
        let mut seen = BTreeSet::new();
        for group in table["group"].as_array().unwrap() {
            assert!(group["reason"].as_str().unwrap().ends_with('.'), "{group}");
            for call in group.get("calls").into_iter().flat_map(|calls| calls.as_array().unwrap()) {
                assert!(seen.insert(call.as_str().unwrap()), "{call}");
            }
        }
    }

    #[test]
    fn the_most_specific_group_applies() {
        let effect = |application: &str, module, name| {
            LIBRARIES.effects.of_call(application.parse().ok().as_ref(), module, name)
        };
        assert_eq!(effect("", "Elixir.System", "get_env"), Some(Effect::None));
        assert_eq!(effect("", "Elixir.System", "put_env"), Some(Effect::Unknown));
        assert_eq!(effect("", "Elixir.Logger", "configure"), None);
        assert_eq!(effect("ecto", "Elixir.Ecto.Repo.Schema", "insert"), Some(Effect::None));
        assert_eq!(effect("ecto", "Elixir.Ecto.Repo.Supervisor", "start_link"), Some(Effect::Unknown));
        assert_eq!(effect("", "Elixir.Shop.Cart", "start_link"), None);
    }

    #[test]
    fn an_elixir_module_is_written_without_its_prefix() {
        let eager = &LIBRARIES.functions.eager;
        assert!(eager.contains(&FunctionId::new("Elixir.Enum", "map", 2)));
        assert!(!eager.contains(&FunctionId::new("Elixir.Stream", "map", 2)));
    }
}
