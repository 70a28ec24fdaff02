%% Says which candidates for a holder exist. The daemon finds the candidates in the code, and counts the servers itself.
-module(relupd_holders).
-export([find/2, frames/1, on_stack/3]).
-export_type([candidate/0, frames/0]).

-type candidate() :: {table | term | connections, atom()}
                   | {running, module(), Functions :: [atom()], Finite :: [atom()]}.
-type holder() :: {holder, table | term | connections | running, atom()}.
-opaque frames() :: #{{module(), atom()} => true}.

%% One finding for each table, term and connection. The processes in Replaced take their tables with them.
-spec find([candidate()], Replaced :: #{pid() => term()}) -> [{holders} | holder() | {waiting_at_boot, module()}].
find(All, Replaced) ->
    Candidates = lists:usort(All),
    [{holders}]
        ++ [{holder, table, Name} || {table, Name} <- Candidates, Owner <- [ets:info(Name, owner)], is_pid(Owner), not is_map_key(Owner, Replaced)]
        ++ [{holder, term, Name} || {term, Name} <- Candidates, {Key, _} <- persistent_term:get(), has_name(Key, Name)]
        ++ [{holder, connections, Module} || Module <- connections([Module || {connections, Module} <- Candidates], Replaced)]
        ++ [{waiting_at_boot, Module} || {running, Module, _, Finite} <- Candidates,
                                         lists:any(fun(Name) -> relupd_boot:was_waiting_in(Module, Name) end, Finite)].

has_name(Key, Name) ->
    Key =:= Name orelse (is_tuple(Key) andalso lists:member(Name, tuple_to_list(Key))).

%% One search finds them all. Only the views that matched by a component or a hook are asked which one it was.
connections([], _Replaced) ->
    [];
connections(Modules, Replaced) ->
    Found = [{Pid, relupd_connections:module(Pid)} || Pid <- using(Modules, erlang:processes() -- maps:keys(Replaced))],
    Others = [Pid || {Pid, Module} <- Found, not lists:member(Module, Modules)],
    [Module || {_Pid, Module} <- Found, lists:member(Module, Modules)] ++ [Module || Module <- Modules, _Pid <- using([Module], Others)].

using(Modules, Pids) ->
    [Pid || {Pid, _Kind} <- relupd_connections:find(Pids, #{remounts => Modules, outdated => []})].

-spec frames([candidate()]) -> frames().
frames(Candidates) ->
    maps:from_keys([{Module, Name} || {running, Module, Functions, _} <- Candidates, Name <- [unknown | Functions]], true).

%% After a tail call into a library, only a closure is left. Its function is unknown, like those of a stack that is too large.
-spec on_stack(Stack :: [mfa()], Closures :: [module()], frames()) -> [holder()].
on_stack(Stack, Closures, Frames) ->
    Functions = [{Module, Name} || {Module, Name, _} <- Stack] ++ [{Module, unknown} || Module <- Closures, not lists:keymember(Module, 1, Stack)],
    [{holder, running, Module} || {Module, _} = Function <- Functions, is_map_key(Function, Frames)].
