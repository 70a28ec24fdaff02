%% Lets a VM with TLS distribution survive init:restart/0 after a commit.
%%
%% The VM's boot script loads the modules that distribution needs. A commit points init at the script of the permanent
%% release, which does not load them.
-module(relupd_restart).
-export([boot_script/1]).

%% Returns the script that init:restart/0 should boot in place of Script. Both paths have no extension.
%%
%% A full disk must not fail a commit, so this falls back to Script. The VM then exits at a restart, and is started anew.
-spec boot_script(string()) -> string().
boot_script(Script) ->
    case relupd_cluster:boot_script() of
        none ->
            Script;
        Booted ->
            try
                copy(Script, Booted)
            catch error:Reason ->
                logger:warning("relupd cannot copy the boot script ~ts, so init:restart/0 will stop this VM: ~0tp",
                               [Script, Reason]),
                Script
            end
    end.

%% Writes a copy of Script that also loads what Booted loads. Like Booted, it is stored as releases/VERSION/NAME.
copy(Script, Booted) ->
    {script, _BootedId, Earlier} = read(Booted),
    {script, Id, Instructions} = read(Script),
    Loads = [Load || {apply, {erlang, load_module, _}} = Load <- Earlier],
    Releases = filename:dirname(filename:dirname(Booted)),
    Copy = filename:join([Releases, filename:basename(filename:dirname(Script)), filename:basename(Script)]),
    ok = filelib:ensure_dir(Copy),
    ok = file:write_file(Copy ++ ".new", term_to_binary({script, Id, Loads ++ Instructions})),
    ok = file:rename(Copy ++ ".new", Copy ++ ".boot"),
    Copy.

read(Script) ->
    {ok, Bytes} = file:read_file(Script ++ ".boot"),
    binary_to_term(Bytes).
