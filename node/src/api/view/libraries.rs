//! The instances that still use libraries that an update of their host has replaced.

use super::{Observed, node_name};
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::{Message, message};
use relupd_net::membership::Libraries;
use relupd_proto::api::v1;
use std::collections::BTreeSet;

/// The maximum number of libraries named in a note.
const MAX_NAMED: usize = 3;

/// The node's report on the app's libraries. `None` if it is unreachable, does not run the app, or has an older daemon.
fn reported<'a>(observed: &'a Observed, node: NodeId, app: &AppName) -> Option<&'a Libraries> {
    observed.app(node, app)?.libraries.as_ref()
}

/// Returns the replaced libraries that an instance still uses, or `None` if that is unknown.
pub(super) fn replaced(observed: &Observed, node: NodeId, app: &AppName) -> Option<v1::ReplacedLibraries> {
    match reported(observed, node, app)? {
        Libraries::Replaced(paths) => Some(v1::ReplacedLibraries { paths: paths.clone() }),
        Libraries::Unreadable(_) => None,
    }
}

pub(super) fn notes(state: &ClusterState, observed: &Observed) -> Vec<Message> {
    let of_app = |app: &App| {
        let nodes =
            app.instances.keys().filter_map(|node| Some((*node, reported(observed, *node, app.name())?)));
        notes_of(state, app, nodes)
    };
    state.apps.values().filter(|app| app.removal.is_none()).flat_map(of_app).collect()
}

fn notes_of<'a>(
    state: &ClusterState,
    app: &App,
    reports: impl Iterator<Item = (NodeId, &'a Libraries)>,
) -> Vec<Message> {
    let name = app.name();
    let (mut notes, mut nodes, mut files) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (node, libraries) in reports {
        let node = node_name(state, node);
        match libraries {
            Libraries::Replaced(paths) if paths.is_empty() => {}
            Libraries::Replaced(paths) => {
                nodes.push(node);
                files.extend(paths.iter().filter_map(|path| path.rsplit('/').next()));
            }
            Libraries::Unreadable(reason) => {
                notes.push(
                    Message::from_line(reason).context(format!(
                        "cannot check whether app {name} uses replaced libraries on {node}"
                    )),
                );
            }
        }
    }
    if nodes.is_empty() {
        return notes;
    }
    nodes.sort();
    let more = if files.len() > MAX_NAMED { " and more" } else { "" };
    let (nodes, files) = (nodes.join(", "), Vec::from_iter(files.into_iter().take(MAX_NAMED)).join(", "));
    // The cluster would refuse the restart otherwise.
    let can_restart = app.running && app.current.is_some() && app.rollout.is_none();
    let hint = can_restart.then(|| format!("to load the new ones, run `relupctl app restart {name}`"));
    let note = message!("app {name} runs on {nodes} with libraries that have been replaced: {files}{more}");
    notes.push(note.with_hint(hint.unwrap_or_default()));
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;
    use relupd_core::state::rollout::{Phase, Step};

    fn notes_for(phase: Phase, libraries: &Libraries) -> Vec<String> {
        let state = samples::cluster_with(samples::rollout(phase, [Step::Committed]));
        notes_of(&state, &state.apps[&samples::app()], [(samples::node(1), libraries)].into_iter())
            .iter()
            .map(Message::line)
            .collect()
    }

    #[test]
    fn replaced_libraries_are_named_with_a_restart_if_one_is_possible() {
        let libraries =
            Libraries::Replaced(vec!["/usr/lib/libssl.so.3".to_owned(), "/lib/libc.so.6".to_owned()]);
        let note = "app shop runs on n1 with libraries that have been replaced: libc.so.6, libssl.so.3";
        assert_eq!(
            notes_for(Phase::Completed, &libraries),
            [format!("{note}; hint: to load the new ones, run `relupctl app restart shop`")]
        );
        assert_eq!(notes_for(Phase::Rolling, &libraries), [note]);
    }

    #[test]
    fn a_failed_check_is_not_mistaken_for_current_libraries() {
        assert_eq!(notes_for(Phase::Completed, &Libraries::Replaced(Vec::new())), Vec::<String>::new());
        assert_eq!(
            notes_for(Phase::Completed, &Libraries::Unreadable("permission denied".to_owned())),
            ["cannot check whether app shop uses replaced libraries on n1: permission denied"]
        );
    }
}
