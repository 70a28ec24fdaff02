//! Checks commands and options against the definitions of the two command lines.

use super::messages::check_all;
use crate::cli::Cli;
use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _};
use regex::Regex;
use std::collections::BTreeSet;

/// A placeholder stands for whichever of these its argument accepts. The first is a name, a role and a command.
const SAMPLES: [&str; 6] = [
    "operator",
    "10s",
    "127.0.0.1:80",
    "4001,4002",
    "role=web",
    "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
];

/// Both programs, as the subcommands of one.
fn programs() -> Command {
    Command::new("shell").subcommand(Cli::command()).subcommand(relupd::cli::Arguments::command())
}

/// `{app}` is filled in by the program, and `APP` by the user.
fn is_placeholder(word: &str) -> bool {
    word.contains('{') || word.starts_with(|c: char| c.is_ascii_uppercase())
}

fn parse(programs: &mut Command, words: &[&str]) -> Result<(), String> {
    let Some(at) = words.iter().position(|word| is_placeholder(word)) else {
        return match programs.try_get_matches_from_mut(["shell"].iter().chain(words)) {
            Err(error) if error.kind() != ErrorKind::DisplayHelp => {
                Err(error.to_string().split("\n\n").next().unwrap_or_default().replace('\n', ""))
            }
            Ok(_) | Err(_) => Ok(()),
        };
    };
    let mut words = words.to_vec();
    let mut problems = Vec::new();
    for sample in SAMPLES {
        words[at] = sample;
        match parse(programs, &words) {
            Ok(()) => return Ok(()),
            Err(problem) => problems.push(problem),
        }
    }
    Err(problems.swap_remove(0))
}

fn check_command(programs: &mut Command, line: &str) -> Result<(), String> {
    parse(programs, &Vec::from_iter(line.split_whitespace()))
}

fn long_options(command: &Command) -> BTreeSet<String> {
    let own = command.get_arguments().filter_map(clap::Arg::get_long).map(|name| format!("--{name}"));
    own.chain(command.get_subcommands().flat_map(long_options)).collect()
}

#[test]
fn every_command_in_a_message_parses() {
    // A literal that is only a command becomes part of a message later.
    let command = Regex::new(r"`(relup(?:ctl|d) [^`]+)`|^(relupctl [^`\n]+)$").unwrap();
    let find = |message: &str| -> Vec<String> {
        command.captures_iter(message).map(|groups| groups.extract::<1>().1[0].to_owned()).collect()
    };
    let mut programs = programs();
    check_all(200, find, |line| check_command(&mut programs, line));
}

#[test]
fn every_option_in_a_message_exists() {
    let option = Regex::new(r"(?:^|[ (`])(--[a-z][a-z-]*)").unwrap();
    let foreign = Regex::new(
        r"\b(?:bun|cmd|dpkg|git|journalctl|mix|nft|pnpm|rebar3|systemctl|systemd-run|yarn) [^`\n]*",
    )
    .unwrap();
    let find = |message: &str| -> Vec<String> {
        option.captures_iter(&foreign.replace_all(message, "")).map(|groups| groups[1].to_owned()).collect()
    };
    let known = long_options(&programs());
    check_all(80, find, |name| match name == "--help" || known.contains(name) {
        true => Ok(()),
        false => Err("no command has this option".to_owned()),
    });
}

#[test]
fn a_command_that_would_not_run_is_found() {
    let mut programs = programs();
    for line in ["relupctl cluster rejoin --ca FINGERPRINT", "relupd launch {app}", "relupctl plan --help"] {
        assert_eq!(check_command(&mut programs, line), Ok(()), "{line}");
    }
    for line in [
        "relupctl node repair",
        "relupctl node mend NODE",
        "relupctl status --app {app}",
        "relupctl app stop {app} {version}",
        "relupd start APP",
    ] {
        assert!(check_command(&mut programs, line).is_err(), "{line}");
    }
}
