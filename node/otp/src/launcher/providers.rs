//! Completes a release's configuration. Elixir's configuration providers (`config/runtime.exs`) run in a helper VM.
//! Errors never quote the configuration, which may contain secrets.

use super::arguments::{self, file_of};
use crate::helper::{HelperOutput, clean_boot, run_vm};
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_release::fit::is_configuration;
use relupd_release::info::provider_init;
use relupd_release::terms::{Term, consult_one};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Configuration providers may fetch secrets from other machines, and the host may be overloaded.
pub(super) const PROVIDERS_TIMEOUT: Duration = Duration::from_secs(120);

/// Its arguments follow the word `complete`: the shipped configuration, the mode, and the code path.
const COMPLETE: &str = r#"
    [_, Config, Mode | Path] = lists:dropwhile(fun(Word) -> Word =/= "complete" end, init:get_plain_arguments()),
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
    Keys = Odd([], Done),
    [io:format("~n~s~n~0tp.~n", ["relupd: no file can hold", Keys]) || Keys =/= []],
    Storable = [{App, [One || One <- All, Odd([], One) =:= []]} || {App, All} <- Done],
    Booted = [{elixir, [{config_provider_booted, {booted, nil}}]} || Mode =:= "booted", Keys =:= []],
    io:format("~n~s~n~w.~n", ["relupd: completed", Merge(case Keys of [] -> Done; _ -> Merge(Shipped, Storable) end, Booted)]),
    halt(0)."#;

/// Precedes the configuration that `COMPLETE` prints.
const MARK: &str = "\nrelupd: completed\n";
/// Precedes the keys whose values cannot be written to a file. The values themselves are not printed.
const NO_FILE: &str = "\nrelupd: no file can hold\n";
/// Begins a configuration without those keys. It is not marked as completed, so `init:restart` runs the providers again.
const LEFT_OUT: &str = "%% Left out: ";

/// These precede a provider's failure and its location. The provider's own message is omitted, because it may contain
/// secrets. The first kind of failure does not depend on the environment.
const UNREADABLE: &str = "\nrelupd: providers cannot read\n";
const FAILED: &str = "\nrelupd: providers failed\n";

/// How `init:restart` treats a completed configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Uses it unchanged, because the VM still has the variables of the version that it started with.
    Booted,
    /// Completes it again. For releases that share the root, which boot from this same file.
    AsShipped,
}

/// A configuration that a VM would be started with.
pub(super) struct Shipped {
    path: PathBuf,
    content: Vec<u8>,
    tree: PathBuf,
    release: PathBuf,
    mode: Mode,
}

impl Shipped {
    pub(super) fn read(path: &Path, tree: &Path, release: &Path, mode: Mode) -> Result<Self, LaunchError> {
        let content = std::fs::read(path).map_err(|source| io_error("read", path, source))?;
        Ok(Self { path: path.to_owned(), content, tree: tree.to_owned(), release: release.to_owned(), mode })
    }

    /// `given` holds a start script's arguments for the VM.
    pub(super) fn of_script(given: &[OsString]) -> Result<Self, LaunchError> {
        let config = arguments::value(given, "-config").map(file_of).unwrap_or_default();
        let boot = arguments::value(given, "-boot").map(PathBuf::from).unwrap_or_default();
        let release = boot.parent().unwrap_or(Path::new("/"));
        let tree = release.ancestors().nth(2).unwrap_or(Path::new("/"));
        Self::read(&config, tree, release, Mode::Booted)
    }

    /// The last arguments of a VM that runs the providers, prints the result for [`completed`] and halts. `None` if
    /// there are no providers.
    pub(super) fn evaluation(&self) -> Result<Option<Vec<OsString>>, LaunchError> {
        if !consult_one(&self.content).is_ok_and(|term| provider_init(&term).is_some()) {
            return Ok(None);
        }
        let (mode, libraries) =
            (if self.mode == Mode::Booted { "booted" } else { "as-shipped" }, self.tree.join("lib"));
        let mut arguments = Vec::from(["-eval", COMPLETE, "-extra", "complete"].map(OsString::from));
        arguments.extend([self.path.clone().into(), mode.into()]);
        let entries =
            std::fs::read_dir(&libraries).and_then(|entries| entries.collect::<std::io::Result<Vec<_>>>());
        let mut entries = entries.map_err(|source| io_error("read", &libraries, source))?;
        // The VM searches the last directory first, and loads nearly all modules from these.
        entries.sort_by_cached_key(|entry| {
            let name = entry.file_name();
            ["compiler-", "stdlib-", "elixir-"].iter().position(|app| name.to_string_lossy().starts_with(app))
        });
        arguments.extend(entries.iter().map(|entry| entry.path().join("ebin").into()));
        Ok(Some(arguments))
    }

    /// Runs any providers in a VM without the release's flags. `command` starts `erlexec`.
    pub(super) fn complete(self, mut command: Command) -> Result<Vec<u8>, LaunchError> {
        let Some(evaluation) = self.evaluation()? else { return check_readable(self.content) };
        for name in ["ERL_AFLAGS", "ERL_FLAGS", "ERL_ZFLAGS", "ERL_LIBS", "RELDIR"] {
            command.env_remove(name);
        }
        if let Some(boot) = clean_boot(&self.release) {
            command.arg("-boot").arg(boot);
        }
        for variable in ["ERTS_LIB_DIR", "RELEASE_LIB"] {
            command.args(["-boot_var", variable]).arg(self.tree.join("lib"));
        }
        command.args(["-noshell", "-noinput", "+S", "1:1"]).args(evaluation);
        completed(&run_vm(command, PROVIDERS_TIMEOUT)?)
    }
}

/// Reads the output of a VM that has run the providers. Errors never quote the output: a provider that crashes prints
/// its arguments, including the configuration's secrets.
pub(super) fn completed(HelperOutput { status, printed, .. }: &HelperOutput) -> Result<Vec<u8>, LaunchError> {
    // Providers may also print output, and their log may come last. The result is the line after a marker.
    let after = |mark| printed.rsplit_once(mark).map(|(_, rest): (&str, &str)| rest.trim_start());
    let Some(status) = status else {
        let reason = format!("its providers timed out after {PROVIDERS_TIMEOUT:?}");
        return Err(LaunchError::OnlyAtBoot { reason });
    };
    if status.success() {
        // The providers have succeeded, so a result that relupd cannot parse says nothing about a boot.
        let result = after(MARK).and_then(|rest| rest.split_inclusive('\n').next());
        let configuration = check_readable(result.unwrap_or_default().into())
            .map_err(|_| LaunchError::NotStorable { keys: "an unknown key".to_owned() })?;
        let keys = after(NO_FILE).and_then(|rest| rest.lines().next());
        let comment = keys.map(|keys| format!("{LEFT_OUT}{}\n", paths(keys))).unwrap_or_default();
        return Ok([comment.into_bytes(), configuration].concat());
    }
    if let Some(reason) = after(UNREADABLE) {
        return Err(LaunchError::Configuration { reason: reason.trim_end().to_owned().into() });
    }
    // A real start may have a different environment.
    let reason = after(FAILED)
        .map_or_else(|| format!("its providers failed ({status})"), |why| why.trim_end().to_owned());
    Err(LaunchError::OnlyAtBoot { reason })
}

/// Why a completed configuration lacks some keys, if it does.
pub(super) fn left_out(configuration: &[u8]) -> Option<LaunchError> {
    let keys = configuration.strip_prefix(LEFT_OUT.as_bytes())?.split(|byte| *byte == b'\n').next()?;
    Some(LaunchError::NotStorable { keys: String::from_utf8_lossy(keys).into_owned() })
}

/// Formats keys as they appear in `runtime.exs`.
fn paths(keys: &str) -> String {
    let keys = consult_one(keys.as_bytes()).ok();
    let key = |key: &Term| key.to_string().trim_matches('\'').trim_start_matches("Elixir.").to_owned();
    let path = |path: &Term| path.as_list().map(|path| path.iter().map(key).collect::<Vec<_>>().join(", "));
    let paths = keys.as_ref().and_then(Term::as_list).into_iter().flatten().filter_map(path);
    paths.collect::<Vec<_>>().join("; ")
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::ExitStatus;

    #[test]
    fn a_log_entry_may_follow_the_result() {
        let printed =
            format!("before{MARK}[{{shop,[]}}].\n\n12:00:00.000 [warning] No captcha is configured.\n");
        let output = HelperOutput { status: Some(ExitStatus::default()), printed, errors: String::new() };
        assert_eq!(completed(&output).unwrap(), b"[{shop,[]}].\n");
    }
}
