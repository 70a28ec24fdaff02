%% Checks the renewal of connections and the search for holders, in a VM without a daemon.
%%
%% erl -noshell -pa RELUPD_MODULES -run connections main CHECK
-module(connections).
-behaviour(gen_server).
-export([main/1, '__live__'/0, init/1, handle_call/3, handle_cast/2, terminate/2]).

-define(VIEW, {?MODULE, mount, 3}).

main([Check]) ->
    check(list_to_atom(Check)),
    io:format("the check has passed~n"),
    halt().

%% Each client mounts again, and the database does not answer.
check(slow_mounts) ->
    Database = server({?MODULE, init, 1}),
    ok = sys:suspend(Database),
    Mount = fun() -> put('$initial_call', ?VIEW), gen_server:call(Database, {run, fun() -> ok end}, infinity) end,
    Views = [server(?VIEW) || _ <- lists:seq(1, 250)],
    [run(View, fun() -> put(on_exit, fun() -> spawn(Mount) end) end) || View <- Views],
    {Renewal, Monitor} = spawn_monitor(fun() -> receive go -> relupd_renewal:renew([], Views) end end),
    {module, timer} = code:ensure_loaded(timer),
    1 = erlang:trace_pattern({timer, sleep, 1}, true),
    erlang:trace(Renewal, true, [call]),
    Renewal ! go,
    [receive {trace, Renewal, call, _} -> ok end || _Batch <- lists:seq(1, 15)],
    Waiting = lists:filter(fun erlang:is_process_alive/1, Views),
    true = length(Waiting) > 150,
    %% A view whose page is only outdated goes on working until its turn.
    ok = run(lists:last(Waiting), fun() -> ok end),
    ok = sys:resume(Database),
    receive {'DOWN', Monitor, _, _, Why} -> normal = Why end,
    lists:foreach(fun await_exit/1, Views);
check(sockets) ->
    [Alone, First, Second] = [server(?VIEW) || _ <- lists:seq(1, 3)],
    OfAlone = socket([Alone]),
    Shared = socket([First, Second]),
    relupd_renewal:renew([], [Alone, First]),
    lists:foreach(fun await_exit/1, [Alone, OfAlone, First]),
    [ok = run(Pid, fun() -> ok end) || Pid <- [Shared, Second]];
check(holders) ->
    Found = fun(Candidate) -> [Holder || {holder, _, _} = Holder <- relupd_holders:find([Candidate], #{})] end,
    [[] = Found(Candidate) || Candidate <- [{tables, rates}, {dictionary, rate}, tracked]],
    Owner = server({?MODULE, init, 1}),
    run(Owner, fun() -> ets:new(rates, []), put({shop, rate}, 19) end),
    until(fun() -> relupd_sys:is_idle(Owner) end),
    [{holder, tables, rates}] = Found({tables, rates}),
    [{holder, dictionary, rate}] = Found({dictionary, rate}),
    Tracker = server({'Elixir.Phoenix.Tracker.Shard', init, 1}),
    true = register(tracker, Tracker),
    run(Tracker, fun() -> link(server(?VIEW)) end),
    [] = Found(tracked),
    run(Tracker, fun() -> link(Owner) end),
    [{holder, tracked, all}] = Found(tracked);
%% The same closure is on the stack of a long poll and on that of another request.
check(long_poll) ->
    Request = #{changed => [], watched => [], shapes => [], loops => [], remounts => [], children => [], platform => [], boot => [],
                kept_funs => [?MODULE], near => #{?MODULE => [?MODULE]}, recursive => [], changed_funs => [], timed => []},
    Closures = fun() -> [One || {{closure, _, _} = One, _Count} <- relupd_inspect:observe(Request)] end,
    Before = Closures(),
    wait_in('Elixir.Phoenix.Transports.LongPoll'),
    Before = Closures(),
    wait_in(shop_download),
    [{closure, ?MODULE, _}] = Closures() -- Before;
%% No type that this runtime has may pass as unknown.
check(terms) ->
    Shape = #{id => 0, pattern => {tuple, cart, 2}, modules => [], is_local => false},
    Query = relupd_terms:query([any], relupd_terms:search([Shape], [], #{})),
    [] = relupd_terms:find([make_ref(), hd(erlang:ports()), <<1:3>>, {}, #{}, 1.5, self() | tail], state, Query).

wait_in(Module) ->
    Forms = ["-module('" ++ atom_to_list(Module) ++ "').", "-export([listen/1]).", "listen(Fun) -> receive stop -> Fun() end."],
    {ok, Module, Beam} = compile:forms([element(2, erl_parse:parse_form(element(2, erl_scan:string(Form)))) || Form <- Forms]),
    {module, Module} = code:load_binary(Module, "", Beam),
    Pid = spawn(Module, listen, [fun() -> Module end]),
    until(fun() -> erlang:process_info(Pid, status) =:= {status, waiting} end).

socket(Views) ->
    Socket = server({'Elixir.Bandit.DelegatingHandler', init, 1}),
    run(Socket, fun() -> [erlang:monitor(process, View) || View <- Views] end),
    until(fun() -> lists:all(fun(View) -> erlang:process_info(View, monitored_by) =:= {monitored_by, [Socket]} end, Views) end),
    Socket.

await_exit(Pid) ->
    Monitor = erlang:monitor(process, Pid),
    receive {'DOWN', Monitor, _, _, _} -> ok end.

until(Condition) ->
    Condition() orelse (timer:sleep(1) =:= ok andalso until(Condition)).

run(Server, Fun) ->
    gen_server:call(Server, {run, Fun}).

server(InitialCall) ->
    {ok, Server} = gen_server:start(?MODULE, InitialCall, []),
    Server.

'__live__'() -> #{}.

init(InitialCall) ->
    put('$initial_call', InitialCall),
    {ok, []}.

handle_call({run, Fun}, _From, State) -> {reply, Fun(), State}.

handle_cast(_Request, State) -> {noreply, State}.

terminate(_Reason, _State) ->
    [Fun() || Fun <- [get(on_exit)], is_function(Fun)].
