//! Drafts `[distribution]`.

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
    let has_ssl = facts.uses_any(&WITH_SSL);
    let is_clustered = facts.uses_any(&CLUSTERED) || Storage::of(facts).is_some_and(Storage::is_replicated);
    let calls = r"\b(?:(?:e?rpc|global|pg|net_adm)[:.]\w+|Node\.(?:list|connect)|nodes)\(";
    let line = if let Some(place) = facts.locate(&["rebar.config", "relx.config"], commands) {
        draft.guess(own, &format!("the start script's commands in {place} connect to the VM with its cookie"))
    } else if has_ssl || is_clustered || facts.locate(&CODE, calls).is_some() {
        if !has_ssl {
            draft.lacks.push(
                "ssl, which distribution over TLS needs, unless a dependency has it; add it to the applications that \
                 the project depends on"
                    .to_owned(),
            );
        }
        if facts.uses.contains("libcluster") {
            draft.note("relupd connects the app's VMs itself and runs no epmd, so libcluster needs no topology in production");
        }
        "mode = \"tls\" # relupd connects the app's VMs on all hosts, and nothing else can join them"
            .to_owned()
    } else {
        draft.guess(
            "mode = \"off\"",
            "no code uses other nodes. For a cluster, add ssl to the release and use \"tls\"",
        )
    };
    draft.section("[distribution]", &[line]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::inspect::facts::tests::facts;
    use crate::project::tests::project;
    use crate::project::tool::Tool;
    use relupd_core::spec::DistributionMode::{Off, Release, Tls};

    #[test]
    fn tls_is_chosen_unless_the_app_would_not_boot_with_it() {
        for (uses, file, mode, lacks_ssl) in [
            ("phoenix bandit", ("", ""), Tls, false),
            ("", ("src/a.erl", "pg:join(a, self())"), Tls, true),
            ("", ("src/a.erl", "all_nodes(Tree)"), Off, false),
            ("ssl", ("lib/a.ex", "Node.start(name, :longnames)"), Release, false),
            ("ssl", ("rebar.config", "{post_start, [{wait_for_process, a}]}"), Release, false),
        ] {
            let mut draft = Draft::default();
            add(&mut draft, &facts(Tool::Mix, uses, &[file]));
            let spec = project(&draft.spec).select(None).unwrap().spec;
            assert_eq!((spec.distribution.mode, !draft.lacks.is_empty()), (mode, lacks_ssl), "{file:?}");
            assert_eq!(draft.spec.contains("[env.local"), file.1.contains("Node.start"));
        }
    }
}
