//! Drafts `[distribution]` for an app that needs its own. The daemon chooses the mode of any other.

use super::draft::Draft;
use super::storage::Storage;
use crate::project::inspect::facts::{Facts, Place};

/// These depend on ssl, so the release has it.
const WITH_SSL: [&str; 13] = [
    "bandit",
    "cowboy",
    "epgsql",
    "finch",
    "gun",
    "hackney",
    "mint",
    "myxql",
    "plug_cowboy",
    "postgrex",
    "ranch",
    "req",
    "ssl",
];

/// These work across the VMs of a cluster.
const CLUSTERED: [&str; 6] = ["dns_cluster", "horde", "libcluster", "phoenix", "phoenix_pubsub", "syn"];

const CODE: [&str; 3] = [".ex", ".erl", ".gleam"];

/// Where the app starts distribution itself, which it cannot do if relupd manages it.
pub(super) fn started_by_app(facts: &Facts) -> Option<Place<'_>> {
    facts.locate(&CODE, r"\b(?:Node\.start|net_kernel[:.]start)\(")
}

pub(super) fn add(draft: &mut Draft, facts: &Facts) {
    let own = "mode = \"release\"";
    if let Some(place) = started_by_app(facts) {
        let line = draft
            .guess(own, &format!("{place} starts distribution, so relupd cannot use TLS or turn it off"));
        draft.section("[distribution]", &[line]);
        return draft.section("[env.local.distribution]", &[format!("{own} # --local would turn it off")]);
    }
    let commands = r"\bwait_for_(?:vm_start|process)\b|\bextended_start_script_extensions\b";
    if let Some(place) = facts.locate(&["rebar.config", "relx.config"], commands) {
        let line = draft
            .guess(own, &format!("the start script's commands in {place} connect to the VM with its cookie"));
        return draft.section("[distribution]", &[line]);
    }
    let calls = r"\b(?:(?:e?rpc|global|pg|net_adm)[:.]\w+|Node\.(?:list|connect)|nodes)\(";
    let is_clustered = facts.uses_any(&CLUSTERED)
        || Storage::of(facts).is_some_and(Storage::is_replicated)
        || facts.locate(&CODE, calls).is_some();
    if is_clustered && !facts.uses_any(&WITH_SSL) {
        draft.lacks.push(
            "ssl, without which relupd does not connect the app's VMs, unless a dependency has it; add it to the \
             applications that the project depends on"
                .to_owned(),
        );
    }
    if facts.uses.contains("libcluster") {
        draft.note("relupd connects the app's VMs itself and runs no epmd, so libcluster needs no topology in production");
    }
}
