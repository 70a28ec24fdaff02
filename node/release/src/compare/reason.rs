//! Why an upgrade needs a restart, and what would make it hot.

use super::inspection::Holder;
use crate::beam::source_name;
use serde::{Deserialize, Serialize};

/// The number of reasons, or of things that were not inspected, that fit in one line.
const MAX_LISTED: usize = 3;

/// Stored with derived relups and sent between daemons. relupd 0.3.0 knows only the first two fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    /// Listing this module in `safe_modules` overrides the reason.
    pub module: Option<String>,
    pub description: String,
    #[serde(default)]
    pub cause: RestartCause,
}

impl From<RestartCause> for Reason {
    fn from(cause: RestartCause) -> Self {
        let module = match &cause {
            RestartCause::HostedConversion { module } | RestartCause::UnknownRecords { module } => {
                Some(module.clone())
            }
            _ => None,
        };
        Self { module, description: cause.to_string(), cause }
    }
}

/// What changed for code that only runs at start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StartupSubject {
    #[default]
    Code,
    /// A file in `priv`.
    File,
    /// Code that adds or removes children.
    Children,
}

/// The facts of a reason. Modules are named as in the VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum RestartCause {
    // What the files show, apart from modules.
    #[error("ERTS changes from {from} to {to}")]
    Erts { from: String, to: String },
    #[error("ERTS {version} was rebuilt")]
    ErtsRebuilt { version: String },
    #[error("the release does not include sasl")]
    NoSasl,
    #[error("application {name} was {}", if *.is_added { "added" } else { "removed" })]
    Application { name: String, is_added: bool },
    #[error("the start type of application {name} changed")]
    StartType { name: String },
    #[error("{key} in {name}.app changed")]
    StartKey { name: String, key: String },
    #[error("{name} changes from {from} to {to}")]
    Platform { name: String, from: String, to: String },
    #[error("{library} was rebuilt with different code")]
    Rebuilt { library: String },
    #[error("native code priv/{path} of {name} changed")]
    NativeCode { name: String, path: String, has_new_version: bool },
    /// `is_reloaded` is whether switching to a relup from appups would put the change into the application environment.
    #[error("configuration {change}")]
    Configuration {
        change: String,
        #[serde(default)]
        is_reloaded: bool,
    },
    #[error("configuration {change} in {name}.app")]
    Default { name: String, change: String },
    #[error("the asset manifest changed, and it is only read at start")]
    Assets,
    #[error("the file {path} changed, and a running VM does not see the new one")]
    File { path: String },

    // What changed modules show.
    #[error("{} changed, and it {}", source_name(.module), if *.loads_nif { "loads native code" } else { "has an on_load function" })]
    OnLoad { module: String, loads_nif: bool },
    #[error("code_change of {} changed, but it runs in another module's process", source_name(.module))]
    HostedConversion { module: String },
    #[error("{module} changed and uses records, but their field names are unknown")]
    UnknownRecords { module: String },
    #[error("cannot read the code of {}", source_name(.module))]
    Unreadable { module: String },
    /// `path` leads from the function that runs at the start of `module` to the one that changed in `changed`.
    #[error("{change}")]
    Startup {
        change: String,
        module: String,
        changed: String,
        is_restartable: bool,
        path: Vec<String>,
        #[serde(default)]
        subject: StartupSubject,
    },
    #[error("code_change of {} has no clause for a downgrade", source_name(.module))]
    NoDowngrade { module: String },

    // What instructions from appups leave out.
    #[error("the relup restarts the emulator")]
    RestartsEmulator,
    #[error("the relup cannot be reversed, so a rollback would need a restart")]
    Irreversible { is_upgrade: bool },
    #[error("the relup's {} script omits {module}, leaving old code loaded", if *.is_rollback { "rollback" } else { "forward" })]
    Omitted { module: String, is_rollback: bool },
    #[error("{} changed, but the relup does not load it", source_name(.module))]
    NotLoaded { module: String },
    #[error("the relup updates {}, which has no code_change", source_name(.module))]
    NoCodeChange { module: String },
    #[error("the relup replaces {}, which loads native code", source_name(.module))]
    NativeModule { module: String },
    #[error("a relup cannot load the changed consolidated protocols: {}", .names.join(", "))]
    Protocols { names: Vec<String> },
    /// Changed code may still start the same processes, in which case the difference is not certain.
    #[error("{change}")]
    Processes { change: String, is_certain: bool },
    #[error("the relup restarts {name}, which loses process state")]
    RestartsApplication { name: String },

    // What the VM shows.
    #[error("{change}, and {}", held(.holders, .noun).unwrap_or_else(|| not_inspected(.skipped.as_deref(), .noun)))]
    Shape {
        change: String,
        /// What the holders hold, such as `one`.
        #[serde(default)]
        noun: String,
        modules: Vec<String>,
        holders: Vec<(Holder, u64)>,
        skipped: Option<String>,
    },
    #[error("code_change of {} changed, but its process is not a generic server", source_name(.module))]
    Unconvertible { module: String },
    #[error("{} in {}, which changed", count(*.processes, "process loops", "processes loop"), source_name(.module))]
    Loop { module: String, processes: u64 },
    #[error("a process still runs an earlier version of {}", source_name(.module))]
    OldCode { module: String },
    #[error("{}", held_fun(.module, *.is_purged, .holders))]
    Fun { module: String, is_purged: bool, holders: Vec<(Holder, u64)> },
    #[error("a fun of {} changed or would be purged, and {place}, which may hold it, cannot be inspected", source_name(.module))]
    HiddenFun { module: String, place: String },
    /// No conflict was found, but the spec lets no holder keep its state. `path` leads from a change to `module`.
    #[error("{holder} may keep what the old code made")]
    Stateful { holder: String, module: String, is_process: bool, path: Vec<String> },
    #[error("the relup was derived before format 14, so the state that it keeps is unknown")]
    UnknownHolders,
    #[error("an earlier hot upgrade left old code of {} in the VM", source_name(.module))]
    Leftover { module: String },
    #[error("the VM was started by an older relupd")]
    OlderVm,
    #[error("the app is not running or not responding")]
    NotRunning,
    #[error("cannot inspect the VM: {error}")]
    NotInspected { error: String },

    #[error("{error}")]
    NotCompared { error: String },
    /// The reason comes from another version of relupd, and only its description is known.
    #[default]
    #[serde(other)]
    #[error("unknown")]
    Unknown,
}

impl RestartCause {
    /// The functions from the one that runs at start to the one that changed, or from that to a holder.
    #[must_use]
    pub fn call_path(&self) -> &[String] {
        if let Self::Startup { path, .. } | Self::Stateful { path, .. } = self { path } else { &[] }
    }

    /// Everything that holds the outdated value.
    #[must_use]
    pub fn holders(&self) -> Vec<String> {
        let (Self::Shape { holders, .. } | Self::Fun { holders, .. }) = self else { return Vec::new() };
        holders.iter().map(|(holder, number)| holder_name(holder, *number)).collect()
    }

    /// What would make the upgrade hot, if anything would.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        let from_appups =
            "raise the version and use a relup from appups, `relupctl release relup --from OLD --to NEW`";
        let condition = "if no consolidated protocol changed";
        Some(match self {
            Self::Erts { .. } | Self::ErtsRebuilt { .. } | Self::Platform { .. } | Self::Rebuilt { .. } => {
                "build both releases with the same installation of Erlang and Elixir".to_owned()
            }
            Self::NoSasl => "add sasl to the release's applications; deploys after that one can be hot".to_owned(),
            Self::HostedConversion { module } | Self::Unconvertible { module } => {
                format!("write an appup that converts the state of {}", source_name(module))
            }
            Self::UnknownRecords { .. } => "compile without no_debug_info, and push both releases from the directory where they were built".to_owned(),
            Self::Application { .. } => format!("{condition}, {from_appups}, which starts and stops applications"),
            Self::Configuration { is_reloaded: true, .. } | Self::Default { .. } => {
                format!("{condition} and the app reads the option each time it needs it, {from_appups}")
            }
            Self::OnLoad { module, loads_nif: false } => format!("write an appup that loads or deletes {}", source_name(module)),
            Self::Startup { module, changed, is_restartable, subject, .. } => {
                startup_remedy(is_restartable.then_some(module.as_str()), changed, *subject)
            }
            Self::NoDowngrade { .. } => "give code_change a clause for `{down, _}` in the newer release".to_owned(),
            Self::Irreversible { is_upgrade: true } => "add downgrade instructions to the appups and regenerate the relup, set \
                `method = \"restart\"`, or set `relup-down = \"warn\"` in [upgrade.checks]".to_owned(),
            Self::Irreversible { is_upgrade: false } => "add upgrade instructions to the appups, and regenerate the relup".to_owned(),
            Self::RestartsEmulator => "remove the restart instruction from the appup".to_owned(),
            Self::Omitted { .. } => "add the module to the appup, and regenerate the relup".to_owned(),
            Self::NotLoaded { .. } => "raise the application's version and add the module to its appup, or use a derived relup without one".to_owned(),
            Self::Protocols { .. } => "use `relupctl release relup --derive --from OLD --to NEW`".to_owned(),
            Self::NoCodeChange { .. } => "add code_change to the module, or have the appup only load it".to_owned(),
            Self::NativeModule { .. } => "leave this module unchanged and out of the appup".to_owned(),
            Self::Processes { .. } => "start and stop the processes with `apply` in the appup; if a shipped relup already does, set \
                `relup-children = \"warn\"` in [upgrade.checks]".to_owned(),
            Self::RestartsApplication { .. } => "migrate the state in the appup instead".to_owned(),
            Self::Shape { holders, skipped: None, .. } if holders.is_empty() => return None,
            Self::Shape { holders, modules, skipped, .. } => {
                let owner = |(holder, _): &'_ (Holder, u64)| match holder {
                    Holder::State(module) => Some(source_name(module).to_owned()),
                    _ => None,
                };
                // A conversion is not enough while something that was not inspected may hold one too.
                match holders.iter().map(owner).collect::<Option<Vec<_>>>().filter(|_| skipped.is_none()) {
                    Some(owners) => format!("convert the state in code_change of {}; an appup must also `update` it", owners.join(" and ")),
                    None => {
                        let names = Vec::from_iter(modules.iter().map(|module| source_name(module))).join(" and ");
                        format!("if the change is harmless there, add {names} to `safe_modules` in [upgrade]")
                    }
                }
            }
            Self::Loop { module, .. } => format!("{}, or make the loop a generic server for later deploys", restart_child(module)),
            Self::Stateful { module, is_process, .. } => stateful_remedy(module, *is_process),
            Self::UnknownHolders => "run `relupctl release relup --derive --from OLD --to NEW` again".to_owned(),
            Self::OldCode { .. } => "wait until that process exits, or stop it".to_owned(),
            Self::Fun { .. } | Self::HiddenFun { .. } => "store the fun as `fun M:F/A` or `&M.f/1`, which always calls the current code; later deploys can then be hot".to_owned(),
            Self::Leftover { .. } | Self::OlderVm => "restart the app once; deploys after that can be hot".to_owned(),
            Self::NotInspected { .. } | Self::NotCompared { .. } => "fix that, and plan again".to_owned(),
            Self::StartType { .. }
            | Self::StartKey { .. }
            | Self::NativeCode { .. }
            | Self::Configuration { .. }
            | Self::Assets
            | Self::File { .. }
            | Self::OnLoad { .. }
            | Self::Unreadable { .. }
            | Self::NotRunning
            | Self::Unknown => return None,
        })
    }
}

fn restart_child(module: &str) -> String {
    format!("add the child that runs {} to `restart_children` in [upgrade]", source_name(module))
}

fn stateful_remedy(module: &str, is_process: bool) -> String {
    let name = source_name(module);
    let renew = if is_process {
        restart_child(module)
    } else {
        format!("if the app can refill it, cover {name} with `after_load` in [upgrade]")
    };
    format!(
        "deploy with --hot; or, {renew}; or, if old state is harmless there, add {name} to `safe_modules` in [upgrade]"
    )
}

/// `safe_modules` only suppresses the reason, so a new child would never start. A changed file counts with any appup.
fn startup_remedy(restartable: Option<&str>, changed: &str, subject: StartupSubject) -> String {
    let restart = restartable
        .map(|module| format!("{}, unless it is temporary or the top supervisor", restart_child(module)));
    let appup = match subject {
        StartupSubject::Children => Some("start and stop the children with `apply` in an appup"),
        StartupSubject::Code if restart.is_none() => Some("make the change with `apply` in an appup"),
        StartupSubject::Code | StartupSubject::File => None,
    };
    let ignore = (subject != StartupSubject::Children).then(|| {
        let name = source_name(changed);
        format!("if the change can wait until the next restart, add {name} to `safe_modules` in [upgrade]")
    });
    let reload = (subject != StartupSubject::Children).then(|| {
        format!("if the app can reload it, cover {} with `after_load` in [upgrade]", source_name(changed))
    });
    Vec::from_iter([restart, appup.map(str::to_owned), reload, ignore].into_iter().flatten()).join("; or, ")
}

fn holder_name(holder: &Holder, number: u64) -> String {
    let processes = count(number, "process", "processes");
    match holder {
        Holder::State(module) => format!("the state of {processes} of {}", source_name(module)),
        Holder::Process => format!("the state or dictionary of {processes}"),
        Holder::ProcessOf(module) => {
            format!("the state or dictionary of {processes} of {}", source_name(module))
        }
        Holder::Table(name) => format!("ETS table {}", source_name(name)),
        Holder::Dets(name) => format!("DETS table {}", source_name(name)),
        Holder::Environment => "the application environment".to_owned(),
        Holder::Timer => "a job of the timer server".to_owned(),
        Holder::PersistentTerm => "a persistent term".to_owned(),
        Holder::PersistentKey(key) => format!("persistent term {key}"),
    }
}

/// `212 processes hold WHAT`, or else the first other holder. `None` if there is no holder.
fn held(holders: &[(Holder, u64)], what: &str) -> Option<String> {
    let in_processes = holders
        .iter()
        .filter(|(holder, _)| matches!(holder, Holder::State(_) | Holder::Process | Holder::ProcessOf(_)));
    match in_processes.map(|(_, number)| number).sum::<u64>() {
        0 => holders.first().map(|(holder, number)| format!("{} holds {what}", holder_name(holder, *number))),
        some => Some(format!("{} {what}", count(some, "process holds", "processes hold"))),
    }
}

fn held_fun(module: &str, is_purged: bool, holders: &[(Holder, u64)]) -> String {
    let outcome = if is_purged { "that would be purged" } else { "whose code changed" };
    held(holders, &format!("a fun of {} {outcome}", source_name(module))).unwrap_or_default()
}

fn not_inspected(skipped: Option<&str>, noun: &str) -> String {
    skipped.map_or_else(|| format!("the VM may hold {noun}"), |what| format!("{what} could not be inspected"))
}

pub(super) fn count(number: u64, one: &str, several: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { several })
}

/// Joins the first few of these, and counts the others.
pub fn first_few<'t>(all: impl IntoIterator<Item = &'t String>, separator: &str) -> String {
    let all = Vec::from_iter(all.into_iter().cloned());
    let (first, rest) = all.split_at(all.len().min(MAX_LISTED));
    let more = (!rest.is_empty()).then(|| format!("and {} more", rest.len()));
    first.iter().cloned().chain(more).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_has_a_remedy_only_if_a_relup_can_reload_it() {
        let remedy =
            |is_reloaded| RestartCause::Configuration { change: String::new(), is_reloaded }.remedy();
        assert!(remedy(true).unwrap().contains("a relup from appups"));
        assert_eq!(remedy(false), None);
    }

    #[test]
    fn a_relup_from_appups_is_no_remedy_if_a_protocol_changed() {
        for cause in [
            RestartCause::Application { name: String::new(), is_added: true },
            RestartCause::Configuration { change: String::new(), is_reloaded: true },
        ] {
            assert!(cause.remedy().unwrap().starts_with("if no consolidated protocol changed"), "{cause:?}");
        }
    }

    #[test]
    fn the_remedy_for_on_load_also_fits_a_removed_module() {
        let cause = RestartCause::OnLoad { module: "shop_tax".to_owned(), loads_nif: false };
        assert_eq!(cause.remedy().unwrap(), "write an appup that loads or deletes shop_tax");
    }

    #[test]
    fn a_reason_from_another_version_keeps_its_description() {
        for cause in ["", r#", "cause": {"kind": "from-a-later-version", "facts": [1]}"#] {
            let stored = format!(r#"{{"module": null, "description": "ERTS 13 was rebuilt"{cause}}}"#);
            let reason: Reason = serde_json::from_str(&stored).unwrap();
            assert_eq!(
                (reason.description.as_str(), reason.cause),
                ("ERTS 13 was rebuilt", RestartCause::Unknown)
            );
        }
    }
}
