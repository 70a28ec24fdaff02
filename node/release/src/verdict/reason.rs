//! Why an upgrade needs a restart.

use super::holder::{Holder, held, holder_name};
use super::words::count;
use crate::function::source_name;
use serde::{Deserialize, Serialize};

/// One reason for a restart. It is stored with derived relups, the oldest of which lack `cause`, and sent between daemons.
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
            RestartCause::HostedConversion { module }
            | RestartCause::UnknownRecords { module }
            | RestartCause::CachedQueries { module }
            | RestartCause::ReliesOnUntested(Untested { module, .. }) => Some(module.clone()),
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

/// A version of OTP or of a library that relupd does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Untested {
    pub name: String,
    /// The module that stands for it in `safe_modules`.
    pub module: String,
    pub version: String,
    /// The newest version that relupd was tested with.
    pub newest: String,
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
    /// This is only a warning.
    #[error("the release has {} {}, and relupd was only tested up to {}", .0.name, .0.version, .0.newest)]
    Untested(Untested),
    #[error("a hot upgrade would rely on private details of {} {}, which relupd does not know", .0.name, .0.version)]
    ReliesOnUntested(Untested),

    // What changed modules show.
    #[error("{} changed, and it {}", source_name(.module), if *.loads_nif { "loads native code" } else { "has an on_load function" })]
    OnLoad { module: String, loads_nif: bool },
    #[error("code_change of {} changed, but it runs in another module's process", source_name(.module))]
    HostedConversion { module: String },
    #[error("{module} changed and uses records, but their field names are unknown")]
    UnknownRecords { module: String },
    #[error("cannot read the code of {}", source_name(.module))]
    Unreadable { module: String },
    #[error("{} changed, and relupd cannot compare its chunk {chunk}", source_name(.module))]
    UnknownChunk { module: String, chunk: String },
    #[error("{} now maps to the database differently, and Ecto would keep using its old SQL", source_name(.module))]
    CachedQueries { module: String },
    #[error("code_change of {} was edited, so a hot upgrade may run its earlier conversion again", source_name(.module))]
    RepeatedConversion { module: String },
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
    Stateful {
        holder: String,
        module: String,
        /// Whether the holder is a child of a supervisor.
        is_process: bool,
        /// Whether the processes are requests or jobs, which finish, and are not children of a supervisor.
        #[serde(default)]
        is_work: bool,
        path: Vec<String>,
    },
    #[error("the relup was derived under older rules, so the state that it keeps is unknown")]
    UnknownHolders,
    #[error("an earlier hot upgrade left old code of {} in the VM", source_name(.module))]
    Leftover { module: String },
    #[error("the VM was started by a relupd older than 0.6.0")]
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
}

fn held_fun(module: &str, is_purged: bool, holders: &[(Holder, u64)]) -> String {
    let outcome = if is_purged { "that would be purged" } else { "whose code changed" };
    held(holders, &format!("a fun of {} {outcome}", source_name(module))).unwrap_or_default()
}

fn not_inspected(skipped: Option<&str>, noun: &str) -> String {
    skipped.map_or_else(|| format!("the VM may hold {noun}"), |what| format!("{what} could not be inspected"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
