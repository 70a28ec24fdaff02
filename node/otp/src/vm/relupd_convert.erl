%% Converts the state of generic servers with their own code_change, in a way that can be undone: each process keeps its
%% old state in its dictionary until it is resumed.
-module(relupd_convert).
-export([suspend/2, convert/2, undo/1, processes/1, resume/2]).
-export_type([suspended/0, conversion/0]).

%% A process that calls a suspended one cannot suspend, so all are resumed long before that call times out.
-define(SUSPEND_MS, 500).
-define(TRIES, 6).
-define(OTHERS_MS, 100).
%% For all processes together to answer a request that runs none of the app's code.
-define(TOTAL_MS, 60000).
-define(SAVED, '$relupd_saved_state').

-record(suspended, {servers :: [{pid(), module()}], all :: [pid()], guards :: [pid()], since :: integer()}).
-opaque suspended() :: #suspended{}.
-type conversion() :: #{%% The first argument of code_change, for each module.
                        versions := #{module() => term()},
                        is_downgrade := boolean(),
                        %% No converted state may contain one of these.
                        shapes := [relupd_terms:shape()],
                        timeout := pos_integer()}.

%% Suspends the servers of these modules, and the other processes. One of those that is busy suspends when it is done.
-spec suspend([module()], Others :: [pid()]) -> {ok, suspended()} | {busy, pid()}.
suspend(Modules, Others) ->
    suspend(Modules, Others, ?TRIES).

suspend(Modules, Others, Tries) ->
    Since = erlang:monotonic_time(microsecond),
    %% Supervisors come first, so that none starts a server that would miss the conversion.
    Supervisors = lists:usort([Parent || {_Pid, _Module, Parent} <- servers(Modules), is_pid(Parent)]),
    SupervisorsGuard = guard(Supervisors),
    {_, BusySupervisors} = tell(Supervisors, suspend, ?SUSPEND_MS),
    Servers = [{Pid, Module} || BusySupervisors =:= [], {Pid, Module, _Parent} <- servers(Modules)],
    Workers = [Pid || {Pid, _} <- Servers] ++ Others,
    Guards = [SupervisorsGuard, guard(Workers)],
    _ = tell(Others, suspend, ?OTHERS_MS),
    {_, Busy} = tell([Pid || {Pid, _} <- Servers], suspend, ?SUSPEND_MS),
    Suspended = #suspended{servers = Servers, all = Workers ++ Supervisors, guards = Guards, since = Since},
    %% A server that something else has started meanwhile would miss it too.
    Known = maps:from_list(Servers),
    Missed = [Pid || {Pid, _Module, _Parent} <- servers(Modules), not is_map_key(Pid, Known)],
    case BusySupervisors ++ Busy ++ Missed of
        [] ->
            {ok, Suspended};
        [Pid | _] ->
            _ = tell(Suspended#suspended.all, resume, ?SUSPEND_MS),
            lists:foreach(fun relupd_pause:cancel/1, Guards),
            case Tries of 1 -> {busy, Pid}; _ -> suspend(Modules, Others, Tries - 1) end
    end.

guard(Pids) ->
    relupd_pause:on_exit(fun() -> [relupd_sys:send(Pid, resume) || Pid <- Pids] end).

-spec processes(suspended()) -> [pid()].
processes(#suspended{all = All}) ->
    All.

servers([]) ->
    [];
servers(Modules) ->
    [{Pid, Module, supervisor(Dictionary)}
     || Pid <- erlang:processes(),
        #{kind := Kind, module := Module, started_in := init, dictionary := Dictionary} <- [relupd_sys:describe(Pid, #{})],
        lists:member(Module, Modules), Kind =:= server orelse Kind =:= busy orelse is_deep_in_server(Pid)].

%% Its stack shows no generic server, but may be too deep for that, or the server may still be in init/1.
is_deep_in_server(Pid) ->
    case erlang:process_info(Pid, initial_call) of
        {_, {proc_lib, init_p, 5}} -> relupd_sys:is_server(proc_lib:translate_initial_call(Pid));
        _ -> false
    end.

supervisor(Dictionary) ->
    Parent = case lists:keyfind('$ancestors', 1, Dictionary) of
        {_, [Name | _]} when is_atom(Name) -> whereis(Name);
        {_, [Pid | _]} when node(Pid) =:= node() -> Pid;
        _ -> undefined
    end,
    case is_pid(Parent) andalso proc_lib:translate_initial_call(Parent) of {supervisor, _, 1} -> Parent; _ -> undefined end.

%% Returns the time that it took, in microseconds. After `stuck`, the processes can neither go on nor back.
-spec convert(suspended(), conversion()) ->
          {ok, non_neg_integer()} | {failed, module(), term()} | {unconverted, module()} | {stuck, module()}.
convert(#suspended{servers = Servers}, #{versions := Versions, timeout := Timeout} = Conversion) ->
    _ = tell([Pid || {Pid, _} <- Servers], relupd_sys:inside(fun(State) -> put(?SAVED, State) end), ?TOTAL_MS),
    Requests = [{Pid, {change_code, Module, map_get(Module, Versions), []}} || {Pid, Module} <- Servers],
    {Took, {Replies, Late}} = timer:tc(fun() -> relupd_sys:ask(Requests, Timeout, relupd_sys:now_ms() + Timeout) end),
    ModuleOf = fun(Pid) -> element(2, lists:keyfind(Pid, 1, Servers)) end,
    case {Late, [{Pid, Reason} || {Pid, {error, Reason}} <- Replies]} of
        {[Pid | _], _} -> {stuck, ModuleOf(Pid)};
        {[], [{Pid, Reason} | _]} -> {failed, ModuleOf(Pid), Reason};
        {[], []} ->
            case unconverted(Servers, Conversion) of [] -> {ok, Took}; [Module | _] -> {unconverted, Module} end
    end.

%% On the way down, a state that is exactly as before still has the new shape, even if no check can see that.
unconverted(Servers, #{shapes := Shapes, is_downgrade := IsDowngrade}) ->
    {Asker, Tag, Search} = {self(), make_ref(), relupd_terms:search(Shapes, [], #{})},
    Check = fun(Module) ->
        Query = relupd_terms:query([Module], Search),
        fun(State) ->
            IsOutdated = Query =/= none andalso lists:keymember(shape, 1, relupd_terms:find_in_state(State, [Module], Query)),
            [Asker ! {Tag, Module} || IsOutdated orelse (IsDowngrade andalso State =:= get(?SAVED))]
        end
    end,
    Requests = [{Pid, relupd_sys:inside(Check(Module))} || {Pid, Module} <- Servers],
    _ = relupd_sys:ask(Requests, ?TOTAL_MS, relupd_sys:now_ms() + ?TOTAL_MS),
    relupd_sys:received(Tag).

%% Gives each server the state that it had before the conversion.
-spec undo(suspended()) -> ok.
undo(#suspended{servers = Servers}) ->
    _ = tell([Pid || {Pid, _} <- Servers], {replace_state, fun(_Converted) -> get(?SAVED) end}, ?TOTAL_MS),
    ok.

%% Returns the measurements, in the form of relupd_meter.
-spec resume(suspended(), Except :: [pid()]) -> #{atom() => non_neg_integer()}.
resume(#suspended{servers = Servers, all = All, guards = Guards, since = Since}, Except) ->
    Queues = [Length || Pid <- All, {_, Length} <- [erlang:process_info(Pid, message_queue_len)]],
    _ = tell([Pid || {Pid, _} <- Servers], relupd_sys:inside(fun(_State) -> erase(?SAVED) end), ?TOTAL_MS),
    _ = tell(All -- Except, resume, ?SUSPEND_MS),
    lists:foreach(fun relupd_pause:cancel/1, Guards),
    #{processes => length(All),
      code_changes => length(Servers),
      longest_queue => lists:max([0 | Queues]),
      longest_suspend => case All of [] -> 0; _ -> erlang:monotonic_time(microsecond) - Since end}.

tell(Pids, Request, Patience) ->
    relupd_sys:ask([{Pid, Request} || Pid <- lists:uniq(Pids)], Patience, relupd_sys:now_ms() + ?TOTAL_MS).
