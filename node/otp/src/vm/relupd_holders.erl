%% Says which candidates for a holder exist. The daemon finds the candidates in the code, and counts the servers itself.
-module(relupd_holders).
-export([find/2, frames/2, on_stack/3]).
-export_type([candidate/0, frames/0]).

-type candidate() :: {table | tables | term | dictionary | connections, atom()}
                   | {running, module(), Functions :: [atom()], Finite :: [atom()]}
                   | tracked.
-type holder() :: {holder, table | tables | term | dictionary | connections | running | tracked, atom()}.
-opaque frames() :: {Tainted :: #{{module(), atom()} => true}, Bystanders :: #{mfa() => true}}.

%% One finding for each table, term and connection. The processes in Replaced take their tables with them.
-spec find([candidate()], Replaced :: #{pid() => term()}) -> [{holders} | holder() | {waiting_at_boot, module()}].
find(All, Replaced) ->
    Candidates = lists:usort(All),
    [{holders}]
        ++ [{holder, table, Name} || {table, Name} <- Candidates, Owner <- [ets:info(Name, owner)], is_pid(Owner), not is_map_key(Owner, Replaced)]
        ++ [{holder, tables, Name} || {tables, Name} <- Candidates, Table <- ets:all(), ets:info(Table, name) =:= Name,
                                      not is_map_key(ets:info(Table, owner), Replaced)]
        ++ [{holder, term, Name} || {term, Name} <- Candidates, {Key, _} <- persistent_term:get(), has_name(Key, Name)]
        ++ [{holder, dictionary, Name} || Name <- in_dictionaries([Name || {dictionary, Name} <- Candidates], Replaced)]
        ++ [{holder, connections, Module} || Module <- connections([Module || {connections, Module} <- Candidates], Replaced)]
        ++ [{holder, tracked, all} || lists:member(tracked, Candidates), _Pid <- tracked(Replaced)]
        ++ [{waiting_at_boot, Module} || {running, Module, _, Finite} <- Candidates,
                                         lists:any(fun(Name) -> relupd_boot:was_waiting_in(Module, Name) end, Finite)].

has_name(Key, Name) ->
    Key =:= Name orelse (is_tuple(Key) andalso lists:member(Name, tuple_to_list(Key))).

%% Each name, once for each process that has it. A process at work is handling a request, or is found by its stack.
in_dictionaries([], _Replaced) ->
    [];
in_dictionaries(Names, Replaced) ->
    [Name || Pid <- erlang:processes(), not is_map_key(Pid, Replaced), not relupd_sys:is_at_work(Pid),
             {dictionary, Entries} <- [erlang:process_info(Pid, dictionary)],
             Name <- Names, lists:any(fun({Key, _Value}) -> has_name(Key, Name) end, Entries)].

%% A tracker links itself to each process that it tracks. A connection tracks itself, so it is a holder of its own if the change
%% affects its entry. The other links lead to the tracker's supervisor, and to the registry of its subscription.
tracked(Replaced) ->
    Links = [Pid || Name <- erlang:registered(), Shard <- [whereis(Name)], is_tracker(Shard),
                    {links, Pids} <- [erlang:process_info(Shard, links)],
                    Pid <- Pids, is_pid(Pid), node(Pid) =:= node()],
    [Pid || Pid <- lists:usort(Links), not is_map_key(Pid, Replaced), relupd_connections:module(Pid) =:= none,
            #{module := Module, started_in := StartedIn} <- [relupd_sys:describe(Pid, #{})],
            StartedIn =/= supervisor, Module =/= 'Elixir.Registry.Partition'].

is_tracker(Pid) ->
    is_pid(Pid) andalso proc_lib:translate_initial_call(Pid) =:= {'Elixir.Phoenix.Tracker.Shard', init, 1}.

%% One search finds them all. Only the views that matched by a component or a hook are asked which one it was.
connections([], _Replaced) ->
    [];
connections(Modules, Replaced) ->
    Found = [{Pid, relupd_connections:module(Pid)} || Pid <- using(Modules, erlang:processes() -- maps:keys(Replaced))],
    Others = [Pid || {Pid, Module} <- Found, not lists:member(Module, Modules)],
    [Module || {_Pid, Module} <- Found, lists:member(Module, Modules)] ++ [Module || Module <- Modules, _Pid <- using([Module], Others)].

using(Modules, Pids) ->
    [Pid || {Pid, _Kind} <- relupd_connections:find(Pids, #{remounts => Modules, outdated => []})].

-spec frames([candidate()], Bystanders :: [mfa()]) -> frames().
frames(Candidates, Bystanders) ->
    {maps:from_keys([{Module, Name} || {running, Module, Functions, _} <- Candidates, Name <- [unknown | Functions]], true),
     maps:from_keys(Bystanders, true)}.

%% After a tail call into a library, only a closure is left. Its function is unknown, like those of a stack that is too large.
-spec on_stack(Stack :: [mfa()], Closures :: [module()], frames()) -> [holder()].
on_stack(Stack, Closures, {Tainted, _Bystanders} = Frames) ->
    Functions = [{Module, Name} || not is_bystander(lists:reverse(Stack), Frames), {Module, Name, _} <- Stack]
        ++ [{Module, unknown} || Module <- Closures, not lists:keymember(Module, 1, Stack)],
    [{holder, running, Module} || {Module, _} = Function <- Functions, is_map_key(Function, Tainted)].

%% Whether code that cannot reach the change has called the outermost function that the change can reach.
is_bystander(OutermostFirst, {Tainted, Bystanders}) ->
    case lists:splitwith(fun({Module, Name, _}) -> not is_map_key({Module, Name}, Tainted) end, OutermostFirst) of
        {[_ | _] = Callers, [_ | _]} -> is_map_key(relupd_boot:enclosing(lists:last(Callers)), Bystanders);
        _ -> false
    end.
