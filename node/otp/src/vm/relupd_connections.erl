%% Finds Phoenix's connections: LiveViews, channels, and the sockets that carry them.
-module(relupd_connections).
-export([find/1, find/2, module/1, is_view/1, is_websocket/1, is_connecting/1, connecting/1]).
-export_type([selection/0]).

-define(PATIENCE_MS, 2000).
-define(TOTAL_MS, 10000).
%% Phoenix labels its sockets since 1.8. Before that, they are among the processes of these modules.
-define(TRANSPORTS, ['Elixir.Phoenix.Transports.LongPoll.Server' | ?WEB_SERVERS]).
-define(WEB_SERVERS, ['Elixir.Bandit.DelegatingHandler', cowboy_clear, cowboy_tls]).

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

-spec is_view(pid()) -> boolean().
is_view(Pid) ->
    case kind(Pid) of {view, _Module} -> true; _ -> false end.

%% This only tells a websocket from other processes that carry connections, and not from an HTTP connection.
-spec is_websocket(pid()) -> boolean().
is_websocket(Pid) ->
    lists:member(element(1, proc_lib:translate_initial_call(Pid)), ?WEB_SERVERS).

-spec is_connecting(pid()) -> boolean().
is_connecting(Pid) ->
    kind(Pid) =:= busy_transport.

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
    [Pid || is_map_key(outdated, Selection), lists:any(fun is_socket/1, Modules), Pid <- erlang:processes(), is_connecting(Pid)].
