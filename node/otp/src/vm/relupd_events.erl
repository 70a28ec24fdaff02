%% What the telemetry events of libraries mean for the gates. Teaching relupd about another library takes only rows.
%%
%% Absinthe needs none: its operations arrive as requests or channel messages, and an exception crashes those.
-module(relupd_events).
-export([names/0, effects/2]).
-export_type([effect/0]).

%% The keys that lead to a value in an event's metadata.
-type path() :: [atom()].

-type row() :: #{%% The event counts only if the metadata has this value.
                 only => {path(), term()},
                 %% It does not count if its `reason` is one of these atoms or exceptions.
                 unless => [atom()],
                 counts => work(),
                 %% The app's function that the library called. The module may be a string, as Elixir prints it.
                 handler => {path(), atom() | path(), arity()},
                 %% How the handler failed. `raised`: the exception goes on, and is logged. `caught`: only this event has it, as
                 %% `reason` and `stacktrace`. `responded`: `conn` gets an error response, which is listed as this type.
                 failure => raised | caught | {responded, atom()}}.

-type work() :: event | failed_event | job | failed_job.
-type effect() :: {count, work()}
                | {raised | {responded, atom()}, Handler :: mfa() | none}
                | {caught, Handler :: mfa() | none, Reason :: term(), Stack :: list()}.

-define(VIEW, [socket, view]).
-define(ACTION, {[plug], [plug_opts], 2}).
-define(NO_CLAUSE, 'Elixir.Phoenix.ActionClauseError').

-spec table() -> #{[atom()] => [row()]}.
table() ->
    #{[phoenix, router_dispatch, stop] =>
          [#{only => {[conn, status], 500}, handler => ?ACTION, failure => {responded, 'status 500'}}],
      %% Phoenix responds with 400 if no clause of the action matches, whether the client is wrong or the code.
      [phoenix, router_dispatch, exception] =>
          [#{only => {[reason, '__struct__'], ?NO_CLAUSE}, handler => ?ACTION, failure => {responded, ?NO_CLAUSE}},
           #{handler => ?ACTION, failure => raised}],

      %% A channel has no event for an exception, which ends its process.
      [phoenix, channel_joined] => [#{counts => event}],
      [phoenix, channel_handled_in] => [#{counts => event}],

      [phoenix, live_view, handle_event, stop] => [#{counts => event}],
      [phoenix, live_view, handle_event, exception] =>
          [#{counts => failed_event, handler => {?VIEW, handle_event, 3}, failure => raised}],
      [phoenix, live_view, mount, exception] => [#{handler => {?VIEW, mount, 3}, failure => raised}],
      [phoenix, live_view, handle_params, exception] => [#{handler => {?VIEW, handle_params, 3}, failure => raised}],
      [phoenix, live_view, render, exception] => [#{handler => {?VIEW, render, 1}, failure => raised}],
      [phoenix, live_component, handle_event, stop] => [#{counts => event}],
      [phoenix, live_component, handle_event, exception] =>
          [#{counts => failed_event, handler => {[component], handle_event, 3}, failure => raised}],
      [phoenix, live_component, update, exception] => [#{handler => {[component], update, 2}, failure => raised}],

      %% A job that snoozes, is cancelled or returns an error has neither succeeded nor crashed. Nor has one that a stop of the
      %% app or a hot upgrade has ended.
      [oban, job, stop] => [#{only => {[state], success}, counts => job}],
      [oban, job, exception] =>
          [#{unless => ['Elixir.Oban.PerformError', killed, shutdown], counts => failed_job, handler => {[worker], perform, 1},
             failure => caught}],

      [broadway, processor, message, stop] => [#{only => {[message, status], ok}, counts => job}],
      [broadway, processor, message, exception] =>
          [#{counts => failed_job, handler => {[topology_name], handle_message, 3}, failure => raised}]}.

-spec names() -> [[atom()], ...].
names() ->
    maps:keys(table()).

-spec effects([atom()], Metadata :: map()) -> [effect()].
effects(Event, Metadata) ->
    [Effect || Row <- map_get(Event, table()), applies(Row, Metadata),
               Effect <- [{count, Work} || #{counts := Work} <- [Row]] ++ failure(Row, Metadata)].

-spec applies(row(), map()) -> boolean().
applies(#{only := {Path, Value}}, Metadata) ->
    value(Path, Metadata) =:= Value;
applies(#{unless := Reasons}, Metadata) ->
    not lists:any(fun(Path) -> lists:member(value(Path, Metadata), Reasons) end, [[reason], [reason, '__struct__']]);
applies(_Row, _Metadata) ->
    true.

-spec failure(row(), map()) -> [effect()].
failure(#{failure := caught, handler := Handler}, #{reason := Reason, stacktrace := Stack} = Metadata) ->
    [{caught, handler(Handler, Metadata), Reason, Stack}];
failure(#{failure := How, handler := Handler}, Metadata) when How =/= caught ->
    [{How, handler(Handler, Metadata)}];
failure(_Row, _Metadata) ->
    [].

-spec handler({path(), atom() | path(), arity()}, map()) -> mfa() | none.
handler({ModulePath, NameOrPath, Arity}, Metadata) ->
    Module = module(value(ModulePath, Metadata)),
    Name = case is_atom(NameOrPath) of true -> NameOrPath; false -> value(NameOrPath, Metadata) end,
    case is_atom(Name) andalso erlang:function_exported(Module, Name, Arity) of
        true -> {Module, Name, Arity};
        false -> none
    end.

-spec module(term()) -> module().
module(Name) when is_binary(Name) ->
    try binary_to_existing_atom(iolist_to_binary(["Elixir.", Name])) catch error:badarg -> undefined end;
module(Name) when is_atom(Name) -> Name;
module(_Other) -> undefined.

-spec value(path(), term()) -> term().
value([], Value) -> Value;
value([Key | Rest], Map) when is_map_key(Key, Map) -> value(Rest, map_get(Key, Map));
value(_Path, _Other) -> undefined.
