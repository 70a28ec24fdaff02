//! `relupd render`: writes the configuration that a release would boot with, because a hot upgrade reads only the file.
//! Runs as the app's user. The release's start script runs up to the point where it would start the VM. Elixir's
//! configuration providers (`config/runtime.exs`) run in a helper VM.

use super::arguments::{self, VmArguments, file_of};
use super::home::Home;
use super::render_line::RenderLine;
use super::script::ErlexecTask;
use crate::helper::{HelperOutput, Stderr, clean_boot, run_vm};
use crate::root::layout::Layout;
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_core::message;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_release::fit::is_configuration;
use relupd_release::info::provider_init;
use relupd_release::terms::{Term, consult_one};
use relupd_sys::durable;
use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Configuration providers may fetch secrets from other machines, and the host may be overloaded.
const PROVIDERS_TIMEOUT: Duration = Duration::from_secs(120);

/// Its arguments are the shipped configuration, the mode, and the code path.
const COMPLETE: &str = r#"
    [Config, Mode | Path] = init:get_plain_arguments(),
    ok = code:add_pathsa(Path),
    {ok, [Shipped]} = file:consult(Config),
    {elixir, Own} = lists:keyfind(elixir, 1, Shipped),
    {config_provider_init, Init} = lists:keyfind(config_provider_init, 1, Own),
    #{providers := Providers, extra_config := Extra} = Init,
    {ok, _} = application:ensure_all_started(elixir),
    Merge = fun(A, B) -> 'Elixir.Config':'__merge__'(A, B) end,
    Load = fun({Module, State}, Config0) -> Module:load(Config0, State) end,
    Where = fun(Stack) ->
        Frames = [{filename:basename(File), proplists:get_value(line, At)}
                  || {_, _, _, At} <- Stack, File <- [proplists:get_value(file, At, "")], filename:extension(File) =:= ".exs"],
        [io_lib:format(" in ~ts, line ~w", [File, Line]) || {File, Line} <- lists:sublist(Frames, 1)]
    end,
    Why = fun(#{file := File, line := Line, description := What}, _) ->
                  io_lib:format("~ts, line ~w: ~ts", [filename:basename(File), Line, hd(string:split(What, " before: "))]);
             (#{env := Name}, Stack) when is_binary(Name) -> ["the variable ", Name, " is not set", Where(Stack)];
             (#{'__struct__' := Kind}, Stack) -> [hd(lists:reverse(string:split(atom_to_list(Kind), "Elixir."))), Where(Stack)];
             (_, Stack) -> ["an error", Where(Stack)]
          end,
    Done = try lists:foldl(Load, Merge(Shipped, Extra), Providers)
           catch _:Thrown:Stack ->
               Kind = case Thrown of #{description := _} -> "cannot read"; _ -> "failed" end,
               io:format("~n~s~n~ts~n", ["relupd: providers " ++ Kind, Why(Thrown, Stack)]), halt(1)
           end,
    Odd = fun Odd(Path, {Key, Value}) when is_atom(Key) -> Odd([Key | Path], Value);
              Odd(Path, [Value | More]) -> Odd(Path, Value) ++ Odd(Path, More);
              Odd(Path, Value) when is_tuple(Value) -> Odd(Path, tuple_to_list(Value));
              Odd(Path, Value) when is_map(Value) -> Odd(Path, maps:to_list(Value));
              Odd(Path, Value) ->
                  IsFun = is_function(Value) andalso erlang:fun_info(Value, type) =/= {type, external},
                  [lists:reverse(Path) || IsFun orelse is_pid(Value) orelse is_port(Value) orelse is_reference(Value)]
          end,
    case Odd([], Done) of
        [] -> ok;
        Keys -> io:format("~n~s~n~0tp.~n", ["relupd: no file can hold", Keys]), halt(0)
    end,
    Booted = [{elixir, [{config_provider_booted, {booted, nil}}]} || Mode =:= "booted"],
    io:format("~n~s~n~w.~n", ["relupd: completed", Merge(Done, Booted)]),
    halt(0)."#;

/// Precedes the configuration that `COMPLETE` prints.
const MARK: &str = "\nrelupd: completed\n";
/// Precedes the keys whose values cannot be written to a file. The values themselves are not printed.
const NO_FILE: &str = "\nrelupd: no file can hold\n";
/// These precede a provider's failure and its location. The provider's own message is omitted, because it may contain
/// secrets. The first kind of failure does not depend on the environment.
const UNREADABLE: &str = "\nrelupd: providers cannot read\n";
const FAILED: &str = "\nrelupd: providers failed\n";

/// How `init:restart` treats a completed configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Uses it unchanged, because the VM still has the variables of the version that it started with.
    Booted,
    /// Completes it again. For format 1 releases, which boot from this same file.
    AsShipped,
}

/// Completes this version's configuration and prints its path. With `--try`, stores nothing, but starts a VM with the
/// configuration and stops it before the app starts. Errors never quote the configuration, which may contain secrets.
pub fn render(
    RenderArgs { app, root, run_directory, release: version, dry_run }: &RenderArgs,
) -> Result<(), LaunchError> {
    let (layout, dry_run) = (&Layout::new(root, run_directory, app), *dry_run);
    let tree = layout.tree(version);
    let home = Home::find(layout.root(), app)?;
    let task = match dry_run {
        true => ErlexecTask::Rehearse,
        false => {
            super::rehearsal::update_shared_files(layout, version, &home)?;
            ErlexecTask::Render { into: home.private().join(format!("{version}.config")) }
        }
    };
    super::rehearsal::run_script(layout, version, &home, task.clone())?;
    let release = tree.release(version);
    let config = &layout.shipped_config(version);
    let erts = std::fs::read_dir(tree.root()).into_iter().flatten().flatten().map(|entry| entry.path());
    let erts = erts.filter(|path| path.join("bin/erlexec").is_file());
    // Any runtime system can run a helper VM.
    let binaries = erts.max().map(|erts| erts.join("bin")).unwrap_or_default();
    let mut command = Command::new(binaries.join("erlexec"));
    command.env("ROOTDIR", tree.root()).env("BINDIR", &binaries).env("EMU", "beam").env("PROGNAME", "relupd");
    command.env("RELEASE_ROOT", tree.root()).env("RELEASE_VSN", layout.built_as(version).as_str());
    command.env("RELEASE_SYS_CONFIG", release.join("sys"));
    let mode = if tree.is_standalone(layout) { Mode::Booted } else { Mode::AsShipped };
    let completed = completed(config, tree.root(), &release, command, mode);
    home.make_private("render")?;
    match task {
        ErlexecTask::Render { into } => store(&completed?, &into),
        _ => report_only_at_boot(completed),
    }
}

/// Reports a configuration that only a boot can use, instead of failing.
fn report_only_at_boot(completed: Result<Vec<u8>, LaunchError>) -> Result<(), LaunchError> {
    match completed {
        Ok(_) => Ok(()),
        Err(LaunchError::OnlyAtBoot { reason }) => report(&RenderLine::OnlyAtBoot(reason)),
        Err(error @ LaunchError::NotStorable { .. }) => {
            report(&RenderLine::OnlyAtBoot(error.to_string()))?;
            report(&RenderLine::NotStorable)
        }
        Err(error) => Err(error),
    }
}

fn report(reported: &RenderLine) -> Result<(), LaunchError> {
    print_line(&reported.to_string())
}

/// Starts a new line first, because a script may have left its last one unfinished.
pub(super) fn print_line(line: &str) -> Result<(), LaunchError> {
    let written = writeln!(std::io::stdout(), "\n{line}");
    written.map_err(|source| io_error("write", Path::new("standard output"), source))
}

/// Completes the configuration at the end of a start script. `given` holds the script's arguments for the VM.
pub(super) fn write(given: &[OsString], command: Command, into: &Path) -> Result<(), LaunchError> {
    store(&completed_by_script(given, command)?, into)
}

/// Like [`write()`], but a dry run that stores nothing.
pub(super) fn attempt(given: &[OsString], command: Command) -> Result<(), LaunchError> {
    report_only_at_boot(completed_by_script(given, command))
}

fn completed_by_script(given: &[OsString], command: Command) -> Result<Vec<u8>, LaunchError> {
    let config = arguments::value(given, "-config").map(file_of).unwrap_or_default();
    let boot = arguments::value(given, "-boot").map(PathBuf::from).unwrap_or_default();
    let release = boot.parent().unwrap_or(Path::new("/"));
    let tree = release.ancestors().nth(2).unwrap_or(Path::new("/"));
    completed(&config, tree, release, command, Mode::Booted)
}

fn completed(
    config: &Path,
    tree: &Path,
    release: &Path,
    mut command: Command,
    mode: Mode,
) -> Result<Vec<u8>, LaunchError> {
    let shipped = std::fs::read(config).map_err(|source| io_error("read", config, source))?;
    let is_completed_at_boot = consult_one(&shipped).is_ok_and(|term| provider_init(&term).is_some());
    if !is_completed_at_boot {
        return check_readable(shipped);
    }
    for name in ["ERL_AFLAGS", "ERL_FLAGS", "ERL_ZFLAGS", "ERL_LIBS", "RELDIR"] {
        command.env_remove(name);
    }
    if let Some(boot) = clean_boot(release) {
        command.arg("-boot").arg(boot);
    }
    let libraries = tree.join("lib");
    for variable in ["ERTS_LIB_DIR", "RELEASE_LIB"] {
        command.args(["-boot_var", variable]).arg(&libraries);
    }
    let mode = if mode == Mode::Booted { "booted" } else { "as-shipped" };
    command.args(["-noshell", "-noinput", "+S", "1:1", "-eval", COMPLETE, "-extra"]).arg(config).arg(mode);
    let entries = std::fs::read_dir(&libraries).map_err(|source| io_error("read", &libraries, source))?;
    command.args(entries.flatten().map(|entry| entry.path().join("ebin")));
    let printed = printed_by(command)?;
    if let Some((_, keys)) = printed.rsplit_once(NO_FILE) {
        return Err(LaunchError::NotStorable { keys: paths(keys) });
    }
    // Providers may also print output. The configuration follows the marker.
    check_readable(printed.rsplit_once(MARK).map_or("", |(_, term)| term).as_bytes().to_vec())
}

/// Formats keys as they appear in `runtime.exs`.
fn paths(keys: &str) -> String {
    let keys = consult_one(keys.as_bytes()).ok();
    let key = |key: &Term| key.to_string().trim_matches('\'').trim_start_matches("Elixir.").to_owned();
    let path = |path: &Term| path.as_list().map(|path| path.iter().map(key).collect::<Vec<_>>().join(", "));
    let paths = keys.as_ref().and_then(Term::as_list).into_iter().flatten().filter_map(path);
    paths.collect::<Vec<_>>().join("; ")
}

/// Returns the VM's output if it exits successfully. Errors never quote the output: a provider that crashes prints its
/// arguments, including the configuration's secrets.
fn printed_by(command: Command) -> Result<String, LaunchError> {
    let HelperOutput { status, printed } = run_vm(command, Stderr::Dropped, PROVIDERS_TIMEOUT)?;
    match status {
        Some(status) if status.success() => Ok(printed),
        Some(status) => {
            let after = |mark| printed.rsplit_once(mark).map(|(_, why): (&str, &str)| why.trim().to_owned());
            if let Some(reason) = after(UNREADABLE) {
                return Err(LaunchError::Configuration { reason: reason.into() });
            }
            // A real start may have a different environment.
            let reason = after(FAILED).unwrap_or_else(|| format!("its providers failed ({status})"));
            Err(LaunchError::OnlyAtBoot { reason })
        }
        None => {
            let reason = format!("its providers timed out after {PROVIDERS_TIMEOUT:?}");
            Err(LaunchError::OnlyAtBoot { reason })
        }
    }
}

fn check_readable(configuration: Vec<u8>) -> Result<Vec<u8>, LaunchError> {
    match consult_one(&configuration) {
        Ok(term) if is_configuration(&term) => Ok(configuration),
        Ok(_) | Err(_) => {
            let reason = "cannot parse the completed configuration".to_owned();
            Err(LaunchError::OnlyAtBoot { reason })
        }
    }
}

/// The file may contain secrets, so only the app's user can read it.
fn store(configuration: &[u8], into: &Path) -> Result<(), LaunchError> {
    durable::replace(into, configuration, 0o600).map_err(|source| io_error("write", into, source))?;
    // The daemon reads this line to link the release handler's configuration to the file.
    writeln!(std::io::stdout(), "{}", into.display()).map_err(|source| io_error("print", into, source))
}

/// A test boot takes half a second on an idle host, so only a VM that hangs reaches this limit.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// Flags to drop for a dry run: the running VM uses the release's name and log, and a dry run loads no app code.
const LEFT_OUT: [&str; 5] = ["-boot", "-mode", "-name", "-sname", "-user"];
const LEFT_OUT_WITH_ALL: [&str; 5] = ["-heart", "-detached", "-s", "-run", "-eval"];
/// Harmless values for parameters that make a boot contact other nodes or write logs. The command line overrides the
/// configuration.
const PARAMETERS: [(&str, &str, &str); 5] = [
    ("-kernel", "logger", "[{handler,default,undefined}]"),
    ("-kernel", "error_logger", "silent"),
    ("-kernel", "sync_nodes_mandatory", "[]"),
    ("-kernel", "sync_nodes_optional", "[]"),
    // The providers have already run.
    ("-elixir", "config_provider_booted", "{booted,nil}"),
];

/// The flags from the script and from variables such as `ERL_FLAGS`. Removes those variables from `command`.
pub(super) fn all_arguments(given: Vec<OsString>, command: &mut Command) -> Result<VmArguments, LaunchError> {
    Ok(VmArguments {
        extra: Vec::new(),
        ..super::managed::with_variables(VmArguments { flags: given, extra: Vec::new() }, command)?
    })
}

/// Keeps only the flags for a VM that runs alongside the app without starting it.
pub(super) fn remove_app_flags(all: &mut VmArguments) {
    LEFT_OUT.into_iter().for_each(|flag| all.remove(flag));
    LEFT_OUT_WITH_ALL.into_iter().for_each(|flag| all.remove_all(flag));
}

/// Starts a VM with everything that the start script has prepared, and stops it before any application starts. A hot
/// upgrade would not detect a mistake in `vm.args`, which would only surface at the next start, when there is no
/// version left to roll back to. `given` holds the arguments for `erlexec`, which `command` starts.
pub(super) fn try_vm(given: Vec<OsString>, mut command: Command, home: &Path) -> Result<(), LaunchError> {
    let release = arguments::value(&given, "-boot").map(Path::new).and_then(Path::parent);
    let Some(boot) = release.and_then(clean_boot) else { return Ok(()) };
    let mut all = all_arguments(given, &mut command)?;
    let names = ["-name", "-sname"].into_iter().filter_map(|flag| all.value(flag));
    if let Some(name) = names.map(OsStr::to_string_lossy).find(|name| name.contains("${")) {
        let reason = message!(
            "node name {name} contains an unexpanded variable: rename vm.args to vm.args.src, or set RELX_REPLACE_OS_VARS=true for the app"
        );
        return Err(LaunchError::Configuration { reason });
    }
    remove_app_flags(&mut all);
    for (application, name, value) in PARAMETERS {
        all.remove(name);
        command.args([application, name, value]);
    }
    command.env("ERL_CRASH_DUMP_SECONDS", "0").env("PWD", home).current_dir(home);
    command.args(["-noshell", "-noinput", "-eval", "halt(0).", "-boot"]).arg(boot);
    command.args(all.into_vec());
    let HelperOutput { status, printed } = run_vm(command, Stderr::Kept, START_TIMEOUT)?;
    report(&match status {
        Some(status) if status.success() => RenderLine::Starts,
        Some(_) => RenderLine::DoesNotStart(explain_failure(&printed)),
        None => RenderLine::DoesNotStart(format!("it did not exit within {START_TIMEOUT:?}")),
    })
}

/// Explains why a VM did not start, without quoting configuration values, which may be secrets.
fn explain_failure(output: &str) -> String {
    let line = output.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let file = line.split_once("error in config file ").and_then(|(_, rest)| rest.split_once(": "));
    match file {
        Some((file, why)) if why.contains("not found") => {
            format!("its configuration refers to {file}, which does not exist")
        }
        Some((file, _)) => format!("it cannot read configuration file {file}"),
        None if line.starts_with("bad ") => format!("{line}: see its vm.args"),
        None => "it rejects its arguments or configuration (start it manually to see why)".to_owned(),
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct RenderArgs {
    pub app: AppName,
    #[arg(long, value_name = "DIR")]
    pub root: PathBuf,
    #[arg(long, value_name = "DIR")]
    pub run_directory: PathBuf,
    #[arg(long, value_name = "VERSION")]
    pub release: ReleaseVersion,
    /// Report whether the configuration can be completed, without storing it
    #[arg(long = "try")]
    pub dry_run: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_the_file_or_flag_but_no_value() {
        let kernel = "{\"could not start kernel pid\",application_controller,\"error in config file ";
        assert_eq!(explain_failure("\nbad -z option -zzz\nUsage"), "bad -z option -zzz: see its vm.args");
        let missing = format!("{kernel}\\\"./x.config\\\" (none): configuration file not found\"}}");
        assert!(explain_failure(&missing).contains("./x.config"), "{}", explain_failure(&missing));
        for secret in ["(3): syntax error before: 'secret'\"}", "invalid parameter: {pw,\"secret\"}"] {
            assert!(!explain_failure(&format!("{kernel}{secret}")).contains("secret"));
            assert!(!explain_failure(secret).contains("secret"));
        }
    }
}
