//! Lists the top-level commands under headings, which clap cannot do.

use clap::Command;

pub(crate) const USAGE: &str = concat!(env!("CARGO_PKG_NAME"), " [OPTIONS] <COMMAND>");

pub(super) const EXAMPLE: &str = "\
Example: deploy the project in this directory
  relupctl init
  relupctl setup root@203.0.113.7
  relupctl deploy";

/// Every visible command is in one group. The commands that are used most come first.
pub(super) const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Everyday commands",
        &["deploy", "status", "logs", "console", "run", "secrets", "restart", "rollback", "web"],
    ),
    ("Getting started", &["init", "setup", "local"]),
    (
        "Apps and rollouts",
        &["app", "release", "plan", "rollout", "quarantine", "schedule", "domains", "events"],
    ),
    ("Hosts and access", &["context", "node", "cluster", "operator", "notify", "audit"]),
    ("Other commands", &["upgrade", "completion"]),
];

pub(crate) fn listed() -> Vec<&'static str> {
    GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect()
}

/// What `relupctl` prints without arguments, and for `-h`. It fits a terminal of 80 by 24 characters.
pub(super) fn overview(command: &Command) -> String {
    let about = |command: &Command| command.get_about().map(ToString::to_string).unwrap_or_default();
    let [(heading, everyday), ..] = GROUPS;
    let mut text = format!("{}\n\n{}\n\n{heading}:\n", about(command), EXAMPLE);
    for subcommand in everyday.iter().filter_map(|name| command.find_subcommand(name)) {
        text += &format!("  {:<8}  {}\n", subcommand.get_name(), about(subcommand));
    }
    text + "\nSee `relupctl --help` for the other commands, and for the options"
}

/// Hides the commands from clap's own list, and puts the groups in its place.
pub(crate) fn with_groups(command: Command) -> Command {
    let (header, literal) = (*command.get_styles().get_header(), *command.get_styles().get_literal());
    let width = listed().into_iter().map(str::len).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("{header}{heading}:{header:#}\n");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{name:<width$}{literal:#}  {about}\n");
        }
        template.push('\n');
    }
    template += "{all-args}{after-help}";
    command.help_template(template).override_usage(USAGE).mut_subcommands(|subcommand| subcommand.hide(true))
}
