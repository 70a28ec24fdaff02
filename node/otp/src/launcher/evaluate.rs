//! `relupd evaluate`: gives tasks of relx releases the `bin/NAME eval` that Mix releases have. A new, unnamed VM loads
//! the release's applications and their configuration without starting them, and evaluates the expressions.

use super::arguments;
use super::arguments::of_variable;
use super::rehearsal::ScriptArgs;
use super::script::{ErlexecTask, Handover};
use super::test_boot::{all_arguments, remove_app_flags};
use crate::helper::clean_boot;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::execute;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

/// Holds the flags that give the VM the app's node name. The script's helper VMs must not get them.
pub(crate) const NAME_FLAGS: &str = "RELUPD_NAME_FLAGS";

/// Its arguments follow the start script's: the word `evaluate`, the expressions and the code path.
const EVALUATE: &str = r#"
[_, Text | Path] = lists:dropwhile(fun(Word) -> Word =/= "evaluate" end, init:get_plain_arguments()),
ok = io:setopts([{encoding, unicode}]),
ok = code:add_pathsa(Path),
[application:load(list_to_atom(filename:basename(File, ".app"))) || Ebin <- Path, File <- filelib:wildcard("*.app", Ebin)],
Parsed = fun({error, {_, Module, Why}}) -> io:format("~ts~n", [Module:format_error(Why)]), halt(1);
            ({ok, Result}) -> Result
         end,
Tokens = case erl_scan:string(Text) of {ok, Scanned, _} -> Scanned; {error, Error, _} -> Parsed({error, Error}) end,
Expressions = Parsed(erl_parse:parse_exprs([Token || Token <- Tokens, element(1, Token) =/= dot] ++ [{dot, 1}])),
Status = try erl_eval:exprs(Expressions, []) of {value, Value, _} -> io:format("~tp~n", [Value]), 0
         catch Class:Reason:Stack -> io:format("~ts~n", [erl_error:format_exception(Class, Reason, Stack)]), 1
         end,
init:stop(Status)."#;

/// Execs the VM. Returns only on failure.
pub fn evaluate(EvaluateArgs { script, expressions }: &EvaluateArgs) -> Result<(), LaunchError> {
    script.run(ErlexecTask::Evaluate { expressions: expressions.to_owned() })?;
    Err(LaunchError::Task { reason: format!("release {} has no supported start script", script.release) })
}

/// Runs at the end of the start script. `given` holds the arguments for `erlexec`, which `command` starts.
pub(super) fn exec_vm(
    given: Vec<OsString>,
    mut command: Command,
    handover: &Handover,
    expressions: &str,
) -> Result<(), LaunchError> {
    let release = arguments::value(&given, "-boot").map(Path::new).and_then(Path::parent);
    let boot = release.and_then(clean_boot).ok_or_else(|| LaunchError::Task {
        reason: format!("release {} has no start_clean.boot", handover.release),
    })?;
    let mut all = all_arguments(given, &mut command)?;
    remove_app_flags(&mut all);
    // The kernel application would wait for other nodes, which an unnamed VM cannot reach.
    for parameter in ["sync_nodes_mandatory", "sync_nodes_optional"] {
        command.args(["-kernel", parameter, "[]"]);
    }
    command.args(of_variable(std::env::var_os(NAME_FLAGS)));
    let libraries = handover.tree.join("lib");
    let entries =
        std::fs::read_dir(&libraries).and_then(|entries| entries.collect::<std::io::Result<Vec<_>>>());
    let entries = entries.map_err(|source| io_error("read", &libraries, source))?;
    let path = entries.iter().map(|entry| entry.path().join("ebin")).filter(|ebin| ebin.is_dir());
    command.env("PWD", &handover.home).env("ERL_CRASH_DUMP_SECONDS", "0").current_dir(&handover.home);
    command.args(["-noshell", "-eval", EVALUATE, "-boot"]).arg(boot).args(all.into_vec());
    Err(execute(command.args(["-extra", "evaluate", expressions]).args(path)))
}

#[derive(Clone, Debug, clap::Args)]
pub struct EvaluateArgs {
    #[command(flatten)]
    pub script: ScriptArgs,
    /// Erlang expressions
    #[arg(last = true)]
    pub expressions: String,
}
