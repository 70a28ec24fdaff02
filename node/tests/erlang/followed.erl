%% Emits the events of Phoenix, LiveView, Oban and Broadway, and checks what the collector makes of them.
%%
%% erl -noshell -pa RELUPD_MODULES -run followed main DIRECTORY
-module(followed).
-export([main/1]).

-define(QUERY, [{sql, raise, 1, []}, {sql, execute, 3, []}]).
-define(ACTION, {shop_page, index, 2}).
-define(WORKER, {'Elixir.Shop.Mailer', perform, 1}).

main([Directory]) ->
    ok = logger:remove_handler(default),
    ok = logger:set_primary_config(level, error),
    application(Directory, sql, [], [{sql, []}]),
    application(Directory, sql_demo, [sql], []),
    application(Directory, shop, [sql], [{shop_orders, []}]),
    application(Directory, mail, [], [{'Elixir.Shop.Mailer', [{perform, 1}]}, {mail_text, []}]),
    application(Directory, shop_web, [shop, mail], [{shop_page, [{index, 2}, {handle_event, 3}, {handle_message, 3}]}, {shop_endpoint, []}]),
    ok = relupd_collector:booting(),
    ok = relupd_collector:booted(),
    origins(),
    responses(),
    events(),
    jobs(),
    pipelines(),
    io:format("all events are followed~n"),
    halt().

origins() ->
    Raise = fun() -> emit([phoenix, router_dispatch, exception], #{plug => shop_page, plug_opts => index}) end,
    Dispatch = [{shop_page, action, 2, []}, {shop_endpoint, call, 2, []}],
    Cases = [{[], ?QUERY, none},
             %% The innermost frame of the project counts, in any application of an umbrella.
             {[], ?QUERY ++ [{shop_orders, list, 0, []}, {shop_page, index, 2, []}], {shop_orders, list, 0}},
             {[Raise], ?QUERY ++ [{shop_orders, list, 0, []} | Dispatch], {shop_orders, list, 0}},
             %% Tail calls have left no frame of the action.
             {[Raise], ?QUERY ++ Dispatch, ?ACTION},
             {[Raise], ?QUERY, ?ACTION},
             %% The handler of an earlier crash says nothing about the next.
             {[], ?QUERY, none}],
    [begin
         [Step() || Step <- Steps],
         log(Stack),
         #{origins := {{process, Origin}}, signatures := [{boom, code, [{sql, raise, 1} | _], 1, _}]} = sample()
     end || {Steps, Stack, Origin} <- Cases].

responses() ->
    Conn = #{req_headers => [], remote_ip => {203, 0, 113, 9}},
    [emit([phoenix, router_dispatch, stop], #{plug => shop_page, plug_opts => index, conn => Conn#{status => Status}})
     || Status <- [200, 404, 500, 503]],
    #{crashes := 0, origins := {{response, ?ACTION}}, signatures := [{'status 500', outage, [], 1, _}]} = sample(),
    NoClause = 'Elixir.Phoenix.ActionClauseError',
    emit([phoenix, router_dispatch, exception], #{plug => shop_page, plug_opts => index, conn => Conn, reason => #{'__struct__' => NoClause}}),
    #{crashes := 0, origins := {{response, ?ACTION}}, signatures := [{NoClause, outage, [], 1, _}]} = sample(),
    erase('$relupd_handler').

events() ->
    Socket = #{socket => #{view => shop_page}},
    [emit(Event, Socket) || Event <- [[phoenix, live_view, handle_event, stop], [phoenix, live_component, handle_event, stop],
                                      [phoenix, channel_handled_in], [phoenix, live_view, handle_event, exception]]],
    log(?QUERY),
    #{events := 4, failed_events := 1, crashes := 1, origins := {{process, {shop_page, handle_event, 3}}}} = sample().

jobs() ->
    Fail = fun(Reason, Stack) -> emit([oban, job, exception], #{worker => <<"Shop.Mailer">>, reason => Reason, stacktrace => Stack}) end,
    [emit([oban, job, stop], #{state => State}) || State <- [success, snoozed, cancelled, discard]],
    [Fail(Reason, []) || Reason <- [#{'__struct__' => 'Elixir.Oban.PerformError', reason => {error, later}}, killed]],
    #{jobs := 1, failed_jobs := 0, crashes := 0, signatures := []} = sample(),
    Cases = [{boom, ?QUERY, boom, code, ?WORKER},
             %% The application of a handler belongs to the project, whatever its name.
             {boom, ?QUERY ++ [{mail_text, render, 1, []}], boom, code, {mail_text, render, 1}},
             {#{'__struct__' => 'Elixir.Oban.CrashError', reason => {timeout, {gen_server, call, [stock]}}}, [], timeout, outage, ?WORKER},
             {#{'__struct__' => 'Elixir.Req.TransportError'}, [], 'Elixir.Req.TransportError', outage, ?WORKER}],
    [begin
         Fail(Reason, Stack),
         #{jobs := 1, failed_jobs := 1, crashes := 1, origins := {{job, Origin}}, signatures := [{Type, Cause, _, 1, _}]} = sample()
     end || {Reason, Stack, Type, Cause, Origin} <- Cases],
    emit([oban, job, exception], #{worker => <<"Shop.Renamed">>, reason => unknown_worker, stacktrace => []}),
    #{origins := {{job, none}}} = sample().

%% Broadway logs the exceptions that it catches.
pipelines() ->
    [emit([broadway, processor, message, stop], #{message => #{status => Status}}) || Status <- [ok, {failed, invalid}]],
    emit([broadway, processor, message, exception], #{topology_name => shop_page}),
    log(?QUERY),
    #{jobs := 2, failed_jobs := 1, crashes := 1, origins := {{process, {shop_page, handle_message, 3}}}} = sample().

%% Loads an application whose modules export these functions.
application(Directory, Name, Needs, Modules) ->
    ok = application:load({application, Name, [{applications, Needs}]}),
    [begin
         Functions = [{function, 1, Function, Arity, [{clause, 1, lists:duplicate(Arity, {var, 1, '_'}), [], [{atom, 1, ok}]}]}
                      || {Function, Arity} <- Exports],
         {ok, Module, Code} = compile:forms([{attribute, 1, module, Module}, {attribute, 1, export, Exports} | Functions]),
         Path = lists:concat([Directory, "/", Name, "-1.0.0/ebin/", Module, ".beam"]),
         {module, Module} = code:load_binary(Module, Path, Code)
     end || {Module, Exports} <- Modules].

%% Calls the handler as telemetry would.
emit(Event, Metadata) ->
    true = lists:member(Event, relupd_events:names()),
    ok = relupd_collector:event(Event, #{}, Metadata, 1).

log(Stack) ->
    logger:error("boom", #{crash_reason => {boom, Stack}}).

sample() ->
    relupd_collector:sample([kernel, stdlib, compiler]).
