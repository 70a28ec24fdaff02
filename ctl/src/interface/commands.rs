//! A program's commands and arguments, including hidden ones. An alias counts as a name, and a global flag as a flag of
//! every command, so a rename with an alias passes, and so does making a flag global.

use clap::{Arg, Command};

pub(super) fn items(mut program: Command) -> Vec<String> {
    program.build();
    below(&format!("command {}", program.get_name()), &program)
}

fn below(path: &str, command: &Command) -> Vec<String> {
    let mut items = vec![path.to_owned()];
    items.extend(command.get_arguments().flat_map(uses).map(|usage| format!("{path} {usage}")));
    // clap repeats the whole tree below `help`.
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help") {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            items.extend(below(&format!("{path} {name}"), subcommand));
        }
    }
    items
}

/// The ways to pass an argument.
fn uses(argument: &Arg) -> Vec<String> {
    let long = argument.get_all_aliases().into_iter().flatten().chain(argument.get_long());
    let short = argument.get_all_short_aliases().into_iter().flatten().chain(argument.get_short());
    let mut names: Vec<String> = long.map(|name| format!("--{name}")).collect();
    names.extend(argument.get_index().map(|index| format!("ARGUMENT{index}")));
    let mut uses = Vec::new();
    for value in argument.get_possible_values() {
        for word in value.get_name_and_aliases() {
            uses.extend(names.iter().map(|name| format!("{name}={word}")));
        }
    }
    names.extend(short.map(|letter| format!("-{letter}")));
    let takes_value = argument.get_action().takes_values() && !argument.is_positional();
    uses.extend(names.into_iter().map(|name| if takes_value { name + " VALUE" } else { name }));
    uses.extend(argument.get_env().map(|variable| format!("${}", variable.display())));
    uses
}
