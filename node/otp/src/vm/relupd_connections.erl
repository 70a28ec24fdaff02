%% Finds and renews Phoenix's connections: LiveViews, channels, and the sockets that carry them.
-module(relupd_connections).
-export([find/1, find/2, module/1, renew/1, connecting/1, renew_when_connected/2]).
-export_type([selection/0]).

-define(PATIENCE_MS, 2000).
-define(TOTAL_MS, 10000).
%% For a socket that was connecting during the load.
-define(CONNECT_MS, 5000).
-define(POLL_MS, 10).
%% Every client mounts again, usually with queries, so connections end in up to this many batches.
-define(BATCHES, 30).
-define(BATCH_MS, 100).
-define(SMALLEST_BATCH, 25).
%% Phoenix labels its sockets since 1.8. Before that, they are among the processes of these modules.
-define(TRANSPORTS, ['Elixir.Bandit.DelegatingHandler', 'Elixir.Phoenix.Transports.LongPoll.Server', cowboy_clear, cowboy_tls]).

-type selection() :: #{remounts := [module()],
                       %% The values that no connection may keep. Without this key, only views are renewed.
                       outdated => [relupd_terms:shape()],
                       near => #{module() => [atom()]},
                       atom() => term()}.

%% The connections that are one of the modules, that use one as a component or a hook, or that hold an outdated value.
-spec find(selection()) -> [{pid(), view | channel}].
find(Selection) ->
    find(erlang:processes(), Selection).

-spec find([pid()], selection()) -> [{pid(), view | channel}].
find(Pids, #{remounts := Modules} = Selection) ->
    Outdated = maps:get(outdated, Selection, []),
    All = [{Pid, Kind, Module} || Modules ++ Outdated =/= [], Pid <- Pids, {Kind, Module} <- [kind(Pid)],
                                  Kind =:= view orelse is_map_key(outdated, Selection)],
    {Own, Others} = lists:partition(fun({_Pid, _Kind, Module}) -> lists:member(Module, Modules) end, All),
    Search = fun(Shapes) -> relupd_terms:search(Shapes, [], maps:get(near, Selection, #{})) end,
    Searches = #{view => Search(Outdated ++ [name(Module) || Module <- Modules, is_part(Module)]),
                 channel => Search(Outdated),
                 transport => Search([name(Module) || Module <- Modules, is_socket(Module)])},
    [{Pid, case Kind of view -> view; _ -> channel end} || {Pid, Kind, _Module} <- Own ++ holders(Others, Searches)].

-spec module(pid()) -> module() | none.
module(Pid) ->
    case kind(Pid) of {_Kind, Module} -> Module; _ -> none end.

is_socket(Module) ->
    erlang:function_exported(Module, '__channel__', 1).

is_part(Module) ->
    Exports = fun(Name, Arity) -> erlang:function_exported(Module, Name, Arity) end,
    Exports(on_mount, 4) orelse (Exports('__live__', 0) andalso not Exports(mount, 3)).

name(Module) ->
    #{id => 0, pattern => {atom, Module, true}, modules => [], is_local => false}.

%% A socket counts as a channel. A transport may be a socket, or an idle HTTP connection.
-spec kind(pid()) -> {view | channel | transport, module()} | busy_transport | none.
kind(Pid) ->
    case erlang:process_info(Pid, [dictionary, current_function]) of
        [{_, Dictionary}, {_, Function}] ->
            Initial = relupd_sys:initial_call(Pid, Dictionary),
            kind(lists:keyfind('$process_label', 1, Dictionary), Initial, relupd_sys:is_server(Initial), Function);
        undefined ->
            none
    end.

kind(_Label, {Module, mount, 3}, true, _Function) ->
    {view, Module};
kind(_Label, {Module, join, 3}, true, _Function) ->
    {channel, Module};
kind({_, {'Elixir.Phoenix.Socket', Handler, _Id}}, {Module, _, _}, IsServer, _Function)
  when IsServer; Module =:= cowboy_clear; Module =:= cowboy_tls ->
    {channel, Handler};
kind(_Label, {Module, _, _}, _IsServer, Function) ->
    IsIdle = relupd_sys:is_idle_in(Function) orelse lists:member(Function, [{erlang, hibernate, 3}, {cowboy_websocket, loop, 3}]),
    case lists:member(Module, ?TRANSPORTS) of
        true when IsIdle -> {transport, Module};
        true -> busy_transport;
        false -> none
    end.

%% A view or a channel that cannot be searched counts as a holder.
holders(Connections, Searches) ->
    Tag = make_ref(),
    Alike = maps:groups_from_list(fun({_Pid, Kind, Module}) -> {Kind, Module} end, Connections),
    Requests = [{Pid, Request} || {{Kind, Module}, Group} <- maps:to_list(Alike),
                                  Query <- [relupd_terms:query([Module], map_get(Kind, Searches))], Query =/= none,
                                  Request <- [search(Tag, relupd_terms:for_states(Query))], {Pid, _, _} <- Group],
    {Large, Small} = lists:partition(fun({Pid, _Request}) -> relupd_sys:is_large(Pid) end, Requests),
    {_Replies, Late} = relupd_sys:ask(Small, ?PATIENCE_MS, relupd_sys:now_ms() + ?TOTAL_MS),
    Found = maps:from_keys(relupd_sys:received(Tag), true),
    Unknown = maps:from_keys(Late ++ [Pid || {Pid, _Request} <- Large], true),
    [One || {Pid, Kind, _Module} = One <- Connections,
            is_map_key(Pid, Found) orelse (Kind =/= transport andalso is_map_key(Pid, Unknown))].

search(Tag, Query) ->
    Asker = self(),
    relupd_sys:inside(fun(State) -> [Asker ! {Tag, self()} || relupd_terms:find([State, get()], state, Query) =/= []] end).

%% The processes that may have passed the old `connect` of an affected socket, and do not show it yet.
-spec connecting(selection()) -> [pid()].
connecting(#{remounts := Modules} = Selection) ->
    [Pid || is_map_key(outdated, Selection), lists:any(fun is_socket/1, Modules), Pid <- erlang:processes(), kind(Pid) =:= busy_transport].

-spec renew_when_connected([pid()], selection()) -> ok.
renew_when_connected(Pids, Selection) ->
    renew_when_connected(Pids, Selection, relupd_sys:now_ms() + ?CONNECT_MS).

renew_when_connected(Pids, Selection, Until) ->
    {Busy, Settled} = lists:partition(fun(Pid) -> kind(Pid) =:= busy_transport end, Pids),
    close([Pid || {Pid, _Kind} <- find(Settled, Selection)]),
    case Busy =/= [] andalso relupd_sys:now_ms() < Until of
        true ->
            timer:sleep(?POLL_MS),
            renew_when_connected(Busy, Selection, Until);
        false ->
            ok
    end.

%% Until its turn, a connection stays suspended, so that it handles no event under the old rules.
-spec renew([pid()]) -> ok.
renew(Pids) ->
    Guard = relupd_pause:on_exit(fun() -> close(Pids) end),
    lists:foreach(fun(Pid) -> relupd_sys:send(Pid, suspend) end, Pids),
    in_batches(Pids, max(?SMALLEST_BATCH, ceil(length(Pids) / ?BATCHES))),
    relupd_pause:cancel(Guard).

in_batches(Pids, Size) when length(Pids) =< Size ->
    close(Pids);
in_batches(Pids, Size) ->
    {Now, Later} = lists:split(Size, Pids),
    close(Now),
    timer:sleep(?BATCH_MS),
    in_batches(Later, Size).

%% The client of a connection that exits with this reason rejoins, and nothing is logged as a crash.
close(Pids) ->
    lists:foreach(fun(Pid) -> relupd_sys:send(Pid, {terminate, {shutdown, remount}}) end, Pids).
