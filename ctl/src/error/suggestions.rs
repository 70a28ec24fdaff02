//! Keeps the commands that relupctl suggests on the cluster and the app that the user chose. Every cluster has a rollout
//! `r1`, so a pasted command that lacked `--local` could act on production.

use std::sync::OnceLock;

const OPENING: &str = "`relupctl ";

/// These commands do not connect to a cluster, or choose it themselves.
const WITHOUT_CLUSTER: [&str; 7] =
    ["--help", "app setup", "init", "local ", "upgrade new-key", "upgrade trust", "upgrade untrust"];

/// After a command, these words say that it is for another host, where the user's options mean nothing.
const ELSEWHERE: [&str; 3] = [" on ", " there", " in that cluster"];

/// A command with one of these options already names its cluster.
const CHOICES: [&str; 7] = ["--address", "--context", "--env", "--identity", "--local", "--socket", "--ssh"];

static OPTIONS: OnceLock<Vec<String>> = OnceLock::new();
static DEPLOY_ARGUMENTS: OnceLock<Vec<String>> = OnceLock::new();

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
    with_options(&text, OPTIONS.get().map(Vec::as_slice).unwrap_or_default())
}

fn with_deploy_arguments(text: &str, arguments: &[String]) -> String {
    let command = "relupctl deploy --restart";
    let complete = arguments.iter().fold(command.to_owned(), |line, argument| line + " " + argument);
    text.replace(&format!("`{command}`"), &format!("`{complete}`"))
}

fn with_options(text: &str, options: &[String]) -> String {
    let mut parts = text.split(OPENING);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        let (command, after) = rest.split_once('`').unwrap_or((rest, ""));
        let before = result.rsplit('\n').next().unwrap_or_default();
        // The admin has an identity of their own, and the user's was just refused.
        let is_for_admin = command.starts_with("operator ") && before.contains("an admin");
        let is_complete = is_for_admin
            || WITHOUT_CLUSTER.iter().any(|start| command.starts_with(start))
            || ELSEWHERE.iter().any(|start| after.starts_with(start));
        result += OPENING;
        for option in options.iter().filter(|option| !is_complete && needs(command, option)) {
            result += option;
            result.push(' ');
        }
        result += rest;
    }
    result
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
        let once = with_options(text, &options);
        assert_eq!(with_options(&once, &options), once);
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
            "run `relupctl cluster backup FILE` on a voter, and `relupctl cluster rejoin` there",
            "ask an admin to run `relupctl operator revoke ada`",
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
}
