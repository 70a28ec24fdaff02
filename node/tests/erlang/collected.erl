%% Emits the events of Bandit and Cowboy, crashes processes, and checks the collector's samples.
%%
%% erl -noshell -pa RELUPD_MODULES -run collected main SOCKET
-module(collected).
-export([init/1, start_session/0, main/1]).

-define(STACK, [{shop, page, 1, []}]).

main([Path]) ->
    ok = logger:remove_handler(default),
    ok = logger:set_primary_config(level, error),
    ok = relupd_collector:booting(),
    finish(waiting(), fun() -> error(early) end),
    Booted = waiting(),
    ok = relupd_link:start(Path),
    #{signatures := [{early, code, _, 1, unknown}], long_lived := {1}, follows_gap := false} = sample(),
    long_lived(Booted),
    supervised(),
    supervised_beside_another_crash(),
    requests(),
    latencies(),
    health_checks(),
    bandit_exceptions(),
    broken_clients(),
    cowboy_exceptions(),
    upstreams(),
    lost_collector(),
    io:format("all counts are right~n"),
    halt().

long_lived(Booted) ->
    [Early, Late] = [waiting(), waiting()],
    [finish(Pid, fun() -> error(stale) end) || Pid <- [Booted, Early]],
    #{signatures := [{stale, code, _, 2, unknown}], long_lived := {1}} = sample(),
    ok = relupd_collector:installing(),
    finish(Late, fun() -> logger:error("rescued", #{crash_reason => {rescued, ?STACK}}), error(stale) end),
    #{signatures := Rows, long_lived := Counts} = sample(),
    [{rescued, 0}, {stale, 1}] = lists:sort(lists:zip([element(1, Row) || Row <- Rows], tuple_to_list(Counts))).

%% The supervisor gives up after the fourth crash.
supervised() ->
    Trapped = process_flag(trap_exit, true),
    {ok, Supervisor} = supervisor:start_link(?MODULE, sessions),
    Sessions = [element(2, supervisor:start_child(Supervisor, [])) || _ <- lists:seq(1, 20)],
    ok = relupd_collector:installing(),
    [finish(Pid, fun() -> error(stale) end) || Pid <- lists:sublist(Sessions, 4)],
    receive {'EXIT', Supervisor, shutdown} -> process_flag(trap_exit, Trapped) end,
    #{signatures := [{stale, code, _, 4, _}], long_lived := {20}} = sample().

supervised_beside_another_crash() ->
    Trapped = process_flag(trap_exit, true),
    {ok, Supervisor} = supervisor:start_link(?MODULE, sessions),
    Sessions = [element(2, supervisor:start_child(Supervisor, [])) || _ <- lists:seq(1, 20)],
    ok = relupd_collector:installing(),
    finish(waiting(), fun() -> error(unrelated) end),
    [finish(Pid, fun() -> exit({shutdown, econnrefused}) end) || Pid <- lists:sublist(Sessions, 4)],
    receive {'EXIT', Supervisor, shutdown} -> process_flag(trap_exit, Trapped) end,
    #{signatures := [{unrelated, code, _, 1, _}], long_lived := {0}} = sample().

init(sessions) ->
    {ok, {{simple_one_for_one, 3, 60}, [#{id => session, start => {?MODULE, start_session, []}}]}}.

start_session() ->
    Pid = waiting(),
    link(Pid),
    {ok, Pid}.

requests() ->
    emit([bandit, request, start], #{conn => (conn())#{req_headers := [{<<"accept">>, <<"text/event-stream">>}]}}),
    emit([cowboy, request, start], #{req => #{path => <<"/live/longpoll">>, headers => #{}}}),
    emit([cowboy, request, stop], #{error => closed, resp_status => undefined}),
    erase('$relupd_request'),
    #{started := 0, requests := 0} = sample(),
    [emit([cowboy, request, start], #{}) || _ <- [1, 2, 3]],
    emit([cowboy, request, stop], #{resp_status => <<"503 Service Unavailable">>}),
    #{started := 3, requests := 1, server_errors := 1} = sample(),
    [emit([phoenix, endpoint, Step], #{}) || Step <- [start, start, stop]],
    #{started := 1, requests := 1} = sample().

latencies() ->
    [ok = relupd_collector:request([cowboy, request, stop], #{duration => Microseconds}, #{}, 1000)
     || Microseconds <- [0, 999, 1000, 1999, 2000, 16383999, 16384000, 1000000000]],
    #{latencies := {2, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2}} = sample().

health_checks() ->
    emit([cowboy, request, stop], #{req => #{path => <<"/up">>, headers => #{}}, resp_status => 503}),
    #{server_errors := 1, health_checks := 1, failed_checks := 1} = sample(),
    Cases = [{"/ok", "curl/8", 200, 0}, {"/ok", "relupd/0.4.0", 200, 1}, {"/ok", "curl/8", 200, 1},
             {"/ok", "relupd/0.4.0", undefined, 0}, {"/cart", "kube-probe/1.30", 204, 1},
             {"/cart", "curl/8", 200, 0}, {"/", "relupd/0.4.0", 200, 1}, {"/", "curl/8", 200, 0},
             {"/status/database", "curl/8", 200, 0}, {"/status/database", "relupd/0.4.0", 200, 1},
             {"/status/database", "curl/8", 200, 1}, {"/orders/12345678", "curl/8", 200, 0},
             {"/cart", "kube-proxy/1.30", 200, 0}, {"/healthcheck", "", 200, 1}],
    [begin
         Request = #{path => list_to_binary(Path), headers => #{<<"user-agent">> => list_to_binary(Agent)}},
         emit([cowboy, request, stop], #{req => Request, resp_status => Status}),
         #{requests := 1, health_checks := Count} = sample()
     end || {Path, Agent, Status, Count} <- Cases],
    emit([bandit, request, stop], #{conn => (conn())#{request_path := <<"/up">>, status := 200}}),
    #{health_checks := 1} = sample().

bandit_exceptions() ->
    Event = fun() -> emit([bandit, request, exception], #{kind => exit, exception => boom, stacktrace => ?STACK, conn => conn()}) end,
    Log = fun() -> logger:error("boom", #{domain => [bandit], crash_reason => {boom, ?STACK}, conn => conn()}) end,
    Exit = fun() -> exit(boom) end,
    [begin
         Connection = waiting(),
         ok = relupd_collector:installing(),
         finish(Connection, fun() -> emit([bandit, request, start], #{}), [Step() || Step <- Steps] end),
         #{started := 1, requests := 1, server_errors := 1, signatures := [{boom, code, _, 1, _}], long_lived := {0}} = sample()
     end || Steps <- [[Event], [Event, Log], [Event, Exit], [Exit]]].

broken_clients() ->
    Reset = #{'__struct__' => 'Elixir.Bandit.TransportError'},
    [begin
         finish(waiting(), fun() -> put('$initial_call', {'Elixir.Bandit.DelegatingHandler', init, 1}), exit(Reason) end),
         #{crashes := Count} = sample()
     end || {Reason, Count} <- [{Reset, 0}, {<<"Received non UTF-8 text frame">>, 0}, {<<"the app's own">>, 1}]].

cowboy_exceptions() ->
    Call = {shop, call, [conn(), []]},
    Timeout = {timeout, {gen_server, call, [stock, count]}},
    [begin
         Request = waiting(),
         ok = relupd_collector:installing(),
         finish(Request, fun() -> put('$initial_call', {cowboy_stream_h, request_process, 3}), erlang:raise(exit, Reason, []) end),
         #{signatures := [{Type, Cause, [{shop, _, _}], 1, Client}], long_lived := {0}} = sample(),
         true = is_integer(Client)
     end || {Failure, Type, Cause} <- [{{boom, ?STACK}, boom, code}, {Timeout, timeout, outage}],
            Reason <- [{Failure, Call}, {{Failure, Call}, []}]].

upstreams() ->
    Cases = [{#{status => 503}, outage}, {#{'__struct__' => response, status_code => 429}, outage},
             {{{"HTTP/1.1", 502, "Bad Gateway"}, [], ""}, outage}, {{ok, 500, [], body}, outage},
             {#{status => 404}, code}, {#{status => paid}, code}, {(conn())#{status := 503}, code}],
    [begin
         finish(waiting(), fun() -> error(Reason) end),
         #{signatures := [{_, Cause, _, 1, _}]} = sample()
     end || {Response, Cause} <- Cases, Value <- [Response, {ok, Response}],
            Reason <- [{badmatch, Value}, #{'__struct__' => 'Elixir.MatchError', term => Value}]].

lost_collector() ->
    Monitor = monitor(process, relupd_collector),
    exit(whereis(relupd_collector), kill),
    receive {'DOWN', Monitor, _, _, _} -> ok end,
    ok = relupd_collector:installing(),
    #{follows_gap := true, requests := 0} = sample(),
    emit([cowboy, request, stop], #{req => #{path => <<"/up">>, headers => #{}}, resp_status => 200}),
    #{follows_gap := false, requests := 1, health_checks := 1} = sample().

conn() ->
    #{'__struct__' => 'Elixir.Plug.Conn', request_path => <<"/cart">>, req_headers => [], remote_ip => {203, 0, 113, 9}, status => nil}.

%% Calls the handler as telemetry would.
emit(Event, Metadata) ->
    ok = relupd_collector:request(Event, #{duration => 1}, Metadata, 1).

waiting() ->
    proc_lib:spawn(fun() -> receive Last -> Last() end end).

finish(Pid, Last) ->
    Monitor = monitor(process, Pid),
    Pid ! Last,
    receive {'DOWN', Monitor, _, _, _} -> ok end.

sample() ->
    relupd_collector:sample([kernel, stdlib]).
