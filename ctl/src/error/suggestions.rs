//! Keeps the commands that relupctl suggests on the cluster and the app that the user chose. Every cluster has a rollout
//! `r1`, so a pasted command that lacked `--local` could act on production.
//!
//! The command decides which options it gets, unless the code that wrote or received the hint has marked it. The words
//! around a command never do.

use relupd_core::Message;
use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};
use tokio::sync::watch;

const OPENING: &str = "`relupctl ";

/// These commands do not connect to a cluster, or choose it themselves.
const WITHOUT_CLUSTER: [&str; 8] = [
    "--help",
    "app setup",
    "context",
    "init",
    "local ",
    "upgrade new-key",
    "upgrade trust",
    "upgrade untrust",
];

/// The daemon suggests these for another host than its own, where the user's options mean nothing.
const ON_ANOTHER_HOST: [&str; 3] = ["cluster recover --lost", "cluster rejoin --ca", "cluster token"];

/// These act on the host whose socket they use, so the options for a remote connection do not apply.
const ON_OWN_SOCKET: [&str; 4] = ["cluster join", "cluster recover", "cluster rejoin", "cluster restore"];

/// A command with one of these options already names its cluster.
const CHOICES: [&str; 7] = ["--address", "--context", "--env", "--identity", "--local", "--socket", "--ssh"];

static OPTIONS: OnceLock<Vec<String>> = OnceLock::new();
static DEPLOY_ARGUMENTS: OnceLock<Vec<String>> = OnceLock::new();

/// Hints are plain text by the time they are printed, so their marks are kept here, by that text.
static MARKS: LazyLock<watch::Sender<Marks>> = LazyLock::new(watch::Sender::default);

type Marks = BTreeMap<String, Place>;

/// Where the commands of a hint are run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Here,
    Elsewhere,
}

/// Marks a hint whose commands are for another host or another person, so that they get no options.
pub(crate) fn elsewhere(hint: &str) -> &str {
    mark(hint, Place::Elsewhere)
}

/// Marks a hint whose commands get the user's options, even those that are usually for another host.
pub(crate) fn here(hint: &str) -> &str {
    mark(hint, Place::Here)
}

fn mark(hint: &str, place: Place) -> &str {
    MARKS.send_modify(|marks| {
        marks.insert(hint.to_owned(), place);
    });
    hint
}

/// Marks the hints of a daemon that has refused the caller. Only an admin, with an identity of their own, can then
/// manage operators, while `cluster rejoin` repairs the caller's identity.
pub(super) fn mark_refusal(refusal: &Message) {
    for hint in refusal.hints() {
        mark(hint, if suggests(hint, "operator ") { Place::Elsewhere } else { Place::Here });
    }
}

/// Marks the hints of a daemon that could not join or create a cluster. A node is removed in the other cluster.
pub(crate) fn mark_failure_to_join(failure: &Message) {
    for hint in failure.hints().filter(|hint| suggests(hint, "node remove")) {
        elsewhere(hint);
    }
}

/// Whether the hint has a command that starts with these words.
fn suggests(hint: &str, command: &str) -> bool {
    hint.contains(&format!("{OPENING}{command}"))
}

/// `options` chose the cluster and the app of this process. Each includes its value, as in `--env staging`.
pub(crate) fn stay_on(options: Vec<String>) {
    OPTIONS.get_or_init(|| options);
}

/// `arguments` are those of this deploy that another one has to repeat. The cluster, which suggests it, does not know them.
pub(crate) fn deploy_with(arguments: Vec<String>) {
    DEPLOY_ARGUMENTS.get_or_init(|| arguments);
}

/// Adds the user's options to each quoted command. Doing so twice changes nothing more.
pub(crate) fn on_this_cluster(text: &str) -> String {
    let text = with_deploy_arguments(text, DEPLOY_ARGUMENTS.get().map(Vec::as_slice).unwrap_or_default());
    let marks = MARKS.borrow();
    with_options(&text, OPTIONS.get().map(Vec::as_slice).unwrap_or_default(), &marks)
}

fn with_deploy_arguments(text: &str, arguments: &[String]) -> String {
    let command = "relupctl deploy --restart";
    let complete = arguments.iter().fold(command.to_owned(), |line, argument| line + " " + argument);
    text.replace(&format!("`{command}`"), &format!("`{complete}`"))
}

fn with_options(text: &str, options: &[String], marks: &Marks) -> String {
    let mut result = String::new();
    let mut copied = 0;
    for (at, _) in text.match_indices(OPENING) {
        let start = at + OPENING.len();
        result += &text[copied..start];
        copied = start;
        let command = text[start..].split('`').next().unwrap_or_default();
        let place = marked_place(text, at, marks);
        for option in
            options.iter().filter(|option| applies(command, place, option) && needs(command, option))
        {
            result += option;
            result.push(' ');
        }
    }
    result + &text[copied..]
}

/// The mark of the hint that includes this position of the text.
fn marked_place(text: &str, at: usize, marks: &Marks) -> Option<Place> {
    let includes =
        |hint: &str| text.match_indices(hint).any(|(start, _)| (start..start + hint.len()).contains(&at));
    marks.iter().find(|(hint, _)| includes(hint)).map(|(_, place)| *place)
}

/// Whether the option means anything where the command is run.
fn applies(command: &str, place: Option<Place>, option: &str) -> bool {
    let is_one_of = |commands: &[&str]| commands.iter().any(|start| command.starts_with(start));
    match place {
        _ if is_one_of(&WITHOUT_CLUSTER) => false,
        Some(Place::Here) => true,
        Some(Place::Elsewhere) => false,
        None if is_one_of(&ON_ANOTHER_HOST) => false,
        None if is_one_of(&ON_OWN_SOCKET) => option == "--local" || option.starts_with("--socket "),
        None => true,
    }
}

fn needs(command: &str, option: &str) -> bool {
    let mut words = command.split(' ');
    if option.starts_with("--spec ") {
        // `app apply` takes its spec as an argument.
        return !command.contains("app apply ") && words.all(|word| word != "--spec");
    }
    let has_options = command.starts_with("--spec ");
    if has_options || words.any(|word| CHOICES.contains(&word)) {
        return false;
    }
    // `setup` reaches its hosts over ssh, and only takes the name of the cluster.
    !command.starts_with("setup") || option.starts_with("--context ") || option.starts_with("--env ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(options: &[&str], text: &str) -> String {
        let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
        let marks = MARKS.borrow().clone();
        let once = with_options(text, &options, &marks);
        assert_eq!(with_options(&once, &options, &marks), once);
        once
    }

    #[test]
    fn commands_for_the_cluster_gain_every_option() {
        assert_eq!(
            with(&["--local"], "run `relupctl rollout abort r1` or `relupctl plan shop` once"),
            "run `relupctl --local rollout abort r1` or `relupctl --local plan shop` once"
        );
        assert_eq!(
            with(&["--identity ada", "--ssh web-1"], "run `relupctl operator revoke bob` first"),
            "run `relupctl --identity ada --ssh web-1 operator revoke bob` first"
        );
    }

    #[test]
    fn a_suggested_restart_deploys_the_same_release_to_the_same_cluster() {
        let arguments = ["shop.tar.gz".to_owned(), "--yes".to_owned()];
        let once = with_deploy_arguments("run `relupctl deploy --restart`", &arguments);
        assert_eq!(with_deploy_arguments(&once, &arguments), once);
        assert_eq!(
            with(&["--env staging"], &once),
            "run `relupctl --env staging deploy --restart shop.tar.gz --yes`"
        );
    }

    #[test]
    fn a_suggested_command_keeps_the_spec_unless_it_names_one() {
        for (suggested, expected) in [
            ("`relupctl status`", "`relupctl --local --spec a.toml status`"),
            ("`relupctl setup HOST`", "`relupctl --spec a.toml setup HOST`"),
            ("`relupctl deploy --local`", "`relupctl --spec a.toml deploy --local`"),
            ("`relupctl app apply FILE`", "`relupctl --local app apply FILE`"),
        ] {
            assert_eq!(with(&["--local", "--spec a.toml"], suggested), expected);
        }
    }

    #[test]
    fn other_commands_stay_as_they_are() {
        for text in [
            "`relupctl app setup shop`, `relupctl local stop` or `relupctl --help`",
            "`relupctl deploy --local` or `relupctl --identity bob status`",
            "`relupctl cluster token`, `relupctl cluster join TOKEN` or `relupctl cluster rejoin`",
        ] {
            assert_eq!(with(&["--context staging"], text), text);
        }
    }

    #[test]
    fn setup_gains_only_the_name_of_a_cluster() {
        let text = "run `relupctl setup HOST`";
        assert_eq!(with(&["--local"], text), text);
        assert_eq!(
            with(&["--context live", "--ssh web-1"], text),
            "run `relupctl --context live setup HOST`"
        );
    }

    #[test]
    fn the_words_around_a_command_decide_nothing() {
        for (before, after) in [("", ""), ("", " on Monday"), ("", " there"), ("as an admin, run ", "")] {
            let shown = |command| with(&["--socket s"], &format!("{before}`relupctl {command}`{after}"));
            assert!(shown("operator list").contains("--socket s"));
            assert!(shown("cluster recover").contains("--socket s"));
            assert!(!shown("cluster recover --lost web-2").contains("--socket s"));
        }
    }

    #[test]
    fn a_mark_applies_only_to_its_own_hint() {
        let text = format!(
            "{}; {}; see `relupctl status`",
            elsewhere("log in for `relupctl status`"),
            here("get a `relupctl cluster token`")
        );
        assert_eq!(
            with(&["--local"], &text),
            "log in for `relupctl status`; get a `relupctl --local cluster token`; see `relupctl --local status`"
        );
    }

    #[test]
    fn after_a_refusal_only_an_admin_manages_operators() {
        let hints = "no; hint: have `relupctl operator allow eve console` run; hint: try `relupctl cluster rejoin --ca X`";
        assert_eq!(with(&["--identity eve"], hints).matches("--identity eve operator").count(), 1);
        mark_refusal(&Message::from_line(hints));
        assert_eq!(with(&["--identity eve"], hints), hints.replace("cluster", "--identity eve cluster"));
    }

    #[test]
    fn after_a_failed_join_a_node_is_removed_in_the_other_cluster() {
        let hints = "taken; hint: free it with `relupctl node remove web-9`; hint: read `relupctl status`";
        mark_failure_to_join(&Message::from_line(hints));
        assert_eq!(with(&["--socket s"], hints), hints.replace("status", "--socket s status"));
    }
}
