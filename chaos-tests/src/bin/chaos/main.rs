//! Runs the long suites and the benchmarks. Exits with 0 only if the run passes.

mod bench;
mod changes;
mod clusters;
mod common;
mod compare;
mod crash;
mod hosts;
mod scene;
mod zoo;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser, Subcommand};
use common::Options;
use scene::{NextScene, THEN};
use std::ffi::OsString;
use std::process::ExitCode;

#[derive(Debug, Parser)]
#[command(name = "chaos", about = "Tests and measures relupd with real daemons, releases and hosts")]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure relupd on this machine
    Bench(bench::Arguments),
    /// Deploy ordinary changes with derived relups, and compare each result with a fresh boot
    Changes(changes::Arguments),
    /// Roll out apps whose nodes depend on each other: with pg, Mnesia and Ra; needs root
    Clusters(clusters::Arguments),
    /// Measure relupd against Ansible, a script, etcd and serf; hosts need root
    Compare(compare::Arguments),
    /// Break a node at every point of an upgrade; needs programs that were built with the feature relupd/testing
    Crash(crash::Arguments),
    /// Boot real systemd hosts and play a scene on them, or several: SCENE then SCENE; needs root
    Hosts(hosts::Arguments),
    /// Roll out ordinary releases on a real systemd host; needs root
    Zoo(zoo::Arguments),
}

fn parse(words: &[OsString]) -> Result<Cli, clap::Error> {
    let mut parts = words.split(|word| word == THEN);
    let mut cli = Cli::try_parse_from(parts.next().unwrap_or_default())?;
    for part in parts {
        let Command::Hosts(arguments) = &mut cli.command else {
            return Err(Cli::command().error(ErrorKind::UnknownArgument, "only `chaos hosts` accepts `then`"));
        };
        arguments.following.push(NextScene::try_parse_from(part)?.scene);
    }
    Ok(cli)
}

fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    let Cli { command, options } = parse(&words).unwrap_or_else(|error| error.exit());
    let passed = match &command {
        Command::Bench(arguments) => bench::main(&options, arguments),
        Command::Changes(arguments) => changes::main(&options, arguments),
        Command::Clusters(arguments) => clusters::main(&options, arguments),
        Command::Compare(arguments) => compare::main(&options, arguments),
        Command::Crash(arguments) => crash::main(&options, arguments),
        Command::Hosts(arguments) => hosts::main(&options, arguments),
        Command::Zoo(arguments) => zoo::main(&options, arguments),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("chaos: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scene_of_a_run_has_its_own_options() {
        let parse = |line: &str| parse(&Vec::from_iter(line.split(' ').map(OsString::from)));
        let cli = parse("chaos hosts --hosts 3 idle then https --full then throughput").unwrap();
        let Command::Hosts(arguments) = cli.command else { panic!("{cli:?}") };
        assert_eq!(format!("{:?}", arguments.following), "[Https { full: true }, Throughput]");
        for wrong in
            ["chaos hosts idle then", "chaos hosts idle then https --hosts 3", "chaos crash then https"]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_common_options_are_accepted_before_and_after_a_subcommand() {
        for line in [
            "chaos --measure crash --cells 20",
            "chaos hosts --programs dist --measure --hosts 5 chaos --full",
            "chaos hosts walk --seed 7 --hosts 3 --measure",
            // `compare` runs itself again, with the last flag added.
            "chaos compare --measure --only hot --on-hosts hot",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).unwrap().options.measure, "{line}");
        }
    }
}
