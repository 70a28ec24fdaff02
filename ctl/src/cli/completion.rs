//! Shell completions. clap generates those of commands and options, and the scripts ask `relupctl complete` for names.

use super::Cli;
use crate::connection::answer;
use crate::connection::contexts::Contexts;
use crate::error::exit::Exit;
use crate::output::{self, OutputFormat};
use crate::scope::Scope;
use clap::{Arg, Command, CommandFactory as _, Parser as _};
use clap_complete::Shell;
use relupd_proto::api::v1;
use std::time::Duration;

/// A shell blocks while it completes, so a cluster that is slower than this has no names.
const TIME_LIMIT: Duration = Duration::from_secs(3);

const FUNCTION_START: &str = "_relupctl() {\n";

const BASH: &str = r#"    local name
    COMPREPLY=()
    while IFS= read -r name; do
        if [[ $name == "${COMP_WORDS[COMP_CWORD]#=}"* ]]; then
            COMPREPLY+=("$name")
        fi
    done < <(relupctl complete -- "${COMP_WORDS[@]:1:COMP_CWORD-1}" 2>/dev/null)
    if [[ ${#COMPREPLY[@]} -gt 0 ]]; then
        return 0
    fi
"#;

const ZSH: &str = r#"    local -a names
    local option=${${(M)PREFIX##--*=}%=}
    names=(${(f)"$(relupctl complete -- ${(Q)words[2,CURRENT-1]} $option 2>/dev/null)"})
    if (( $#names )) && compadd -p "${option:+$option=}" -a names; then
        return 0
    fi
"#;

const FISH: &str = r"function __fish_relupctl_names
    set -l option (string match -r -- '^--[^=]+(?==)' (commandline -ct))
    set -g __fish_relupctl_found (relupctl complete -- (commandline -opc)[2..-1] $option 2>/dev/null)
    set -q __fish_relupctl_found[1]
end
complete -c relupctl -n __fish_relupctl_names -f -a '$__fish_relupctl_found'
for option in context env from app node skip-node
    complete -c relupctl -n __fish_relupctl_names -l $option -x -a '$__fish_relupctl_found'
end
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Names {
    Apps,
    Nodes,
    Environments,
    Contexts,
}

pub(super) fn script(shell: Shell) -> anyhow::Result<Exit> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "relupctl", &mut script);
    let script = String::from_utf8(script)?;
    let script = match shell {
        Shell::Bash => script.replacen(FUNCTION_START, &format!("{FUNCTION_START}{BASH}"), 1),
        Shell::Zsh => script.replacen(FUNCTION_START, &format!("{FUNCTION_START}{ZSH}"), 1),
        Shell::Fish => script + FISH,
        _ => script,
    };
    output::line(script.trim_end())?;
    Ok(Exit::Done)
}

/// Prints the names that can follow these words, one per line.
pub(super) async fn names(words: &[String]) -> anyhow::Result<Exit> {
    let (Some(kind), options) = expected(words) else { return Ok(Exit::Done) };
    let line = ["relupctl".to_owned()].into_iter().chain(options).chain(["status".to_owned()]);
    let mut global = Cli::try_parse_from(line)?.global;
    global.target = global.target.with_variables(|name| std::env::var_os(name))?;
    // This format prints no notes.
    global.output = OutputFormat::Json;
    let scope = Scope::new(global, false, None)?;
    let names = match kind {
        Names::Contexts => owned(Contexts::read()?.names()),
        Names::Environments => {
            scope.project_if_readable().map(|project| owned(project.environments())).unwrap_or_default()
        }
        Names::Apps => status(&scope).await?.apps.into_iter().map(|app| app.name).collect(),
        Names::Nodes => status(&scope)
            .await?
            .cluster
            .unwrap_or_default()
            .nodes
            .into_iter()
            .map(|node| node.name)
            .collect(),
    };
    // A shell inserts a name as it is, and a spec may come from anybody's repository.
    let is_plain = |name: &&String| name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    names.iter().filter(is_plain).try_for_each(|name| output::line(name))?;
    Ok(Exit::Done)
}

fn owned(names: Vec<&str>) -> Vec<String> {
    names.into_iter().map(str::to_owned).collect()
}

async fn status(scope: &Scope) -> anyhow::Result<v1::GetStatusResponse> {
    let read = async {
        let session = scope.connect().await?;
        Ok(answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?)
    };
    tokio::time::timeout(TIME_LIMIT, read).await?
}

/// The kind of name that the next word is, and the global options among the words, which select the cluster.
fn expected(words: &[String]) -> (Option<Names>, Vec<String>) {
    let mut root = Cli::command();
    root.build();
    let mut command = &root;
    let mut positionals = 0;
    let mut options = Vec::new();
    // bash splits `--env=staging` into three words.
    let mut words = words.iter().filter(|word| *word != "=");
    while let Some(word) = words.next() {
        if let Some(option) = option(command, word) {
            let mut typed = vec![word.clone()];
            if option.get_action().takes_values() && !word.contains('=') {
                let Some(value) = words.next() else { return (kind_of(option), options) };
                typed.push(value.clone());
            }
            if option.is_global_set() {
                options.extend(typed);
            }
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if !word.starts_with('-') {
            positionals += 1;
        }
    }
    (command.get_positionals().nth(positionals).and_then(kind_of), options)
}

fn option<'c>(command: &'c Command, word: &str) -> Option<&'c Arg> {
    let name = word.split('=').next()?;
    command.get_arguments().find(|argument| {
        argument.get_long().is_some_and(|long| name == format!("--{long}"))
            || argument.get_short().is_some_and(|short| name == format!("-{short}"))
    })
}

fn kind_of(argument: &Arg) -> Option<Names> {
    let value_name = argument.get_value_names().and_then(<[_]>::first).map(clap::builder::Str::as_str);
    match (argument.get_id().as_str(), value_name) {
        ("app" | "apps", _) => Some(Names::Apps),
        ("node" | "nodes", _) | (_, Some("NODE")) => Some(Names::Nodes),
        ("env", _) | (_, Some("ENV")) => Some(Names::Environments),
        ("context" | "default_context", _) => Some(Names::Contexts),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(line: &str) -> (Option<Names>, Vec<String>) {
        expected(&owned(line.split_whitespace().collect()))
    }

    #[test]
    fn the_next_word_is_the_name_that_its_argument_takes() {
        for (line, kind) in [
            ("logs", Some(Names::Apps)),
            ("-o json app maintenance on", Some(Names::Apps)),
            ("logs -n 5", Some(Names::Apps)),
            ("restart shop --node", Some(Names::Nodes)),
            ("deploy --skip-node", Some(Names::Nodes)),
            ("node drain", Some(Names::Nodes)),
            ("deploy --from", Some(Names::Environments)),
            ("--env =", Some(Names::Environments)),
            ("status --context", Some(Names::Contexts)),
            ("context", Some(Names::Contexts)),
            ("", None),
            ("logs shop", None),
            ("secrets import shop", None),
        ] {
            assert_eq!(after(line).0, kind, "{line}");
        }
    }

    #[test]
    fn names_come_from_the_cluster_that_the_line_selects() {
        assert_eq!(
            after("--env staging logs --follow --spec=a.toml").1,
            ["--env", "staging", "--spec=a.toml"]
        );
    }
}
