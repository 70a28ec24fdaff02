%% Checks safe points and the renewal of connections, in a VM without a daemon.
%%
%% erl -noshell -pa RELUPD_MODULES -run safe_points main CHECK
-module(safe_points).
-behaviour(gen_server).
-export([main/1, init/1, handle_call/3, handle_cast/2, handle_info/2]).

main([Check]) ->
    %% The app's processes have another group leader than the runtime's.
    true = group_leader(whereis(user), self()),
    ?MODULE = ets:new(?MODULE, [named_table, public]),
    check(list_to_atom(Check)),
    io:format("the check has passed~n"),
    halt().

%% Servers that are never idle, servers that wake at random, and a loop that spawns jobs. All of them call one more server.
check(nothing_under_way) ->
    Shared = server(),
    Call = fun() -> gen_server:call(Shared, {run, fun() -> work(fun() -> ok end) end}, infinity) end,
    Slowly = fun() -> work(fun() -> timer:sleep(20), Call() end) end,
    [server() ! {repeat, Pause, Slowly} || Pause <- [0, 0, 0 | lists:seq(100, 300)]],
    spawn_link(fun() -> spawner(Slowly) end),
    Foreign = server(),
    ok = sys:suspend(Foreign),
    [begin
         until(fun() -> ets:info(?MODULE, size) > 3 end),
         {ok, _} = reach(#{patience => 60000}, fun() -> timer:sleep(10), [] = ets:tab2list(?MODULE), ok end)
     end || _ <- lists:seq(1, 10)],
    until(fun() -> suspended() =:= [Foreign] end);
%% A conversion asks every process what it is, just before the load.
check(questions) ->
    [spawn_link(fun listener/0) || _ <- lists:seq(1, 500)],
    server() ! {repeat, 0, fun() -> work(fun() -> timer:sleep(20) end) end},
    Load = fun(Point) ->
        [relupd_sys:describe(Pid, #{}) || _ <- lists:seq(1, 3), Pid <- erlang:processes()],
        relupd_safe_point:enter(Point, fun() -> ok end)
    end,
    {ok, _} = relupd_safe_point:reach(work_with(#{patience => 30000}), [], Load);
check(slipped) ->
    Job = spawn_link(fun() -> receive go -> work(fun() -> timer:sleep(infinity) end) end end),
    Load = fun() ->
        Job ! go,
        until(fun() -> lists:member(Job, suspended()) orelse ets:member(?MODULE, Job) end),
        put(has_begun, ets:member(?MODULE, Job)),
        code:finish_loading(get(prepared))
    end,
    {ok, Prepared} = code:prepare_loading([?MODULE]),
    put(prepared, Prepared),
    {ok, Report} = reach(#{patience => 60000}, Load),
    case get(has_begun) of
        true -> <<"1 process was in safe_points:work/1">> = iolist_to_binary(map_get(slipped, Report));
        false -> false = is_map_key(slipped, Report)
    end;
%% No work is under way, so nothing shows that this acceptor is a source of work.
check(backlog) ->
    {Acceptor, Port} = acceptor(),
    {ok, _} = reach(#{patience => 60000}, fun() -> connect_without_work(Acceptor, Port) end),
    until(fun() -> ets:member(?MODULE, Acceptor) end);
%% This acceptor can reach the changed code, so it counts as a loop.
check(accepting_loop) ->
    {Acceptor, Port} = acceptor(fun accept_loop/1),
    {ok, _} = reach(#{patience => 60000}, fun() -> connect_without_work(Acceptor, Port) end),
    until(fun() -> ets:member(?MODULE, Acceptor) end);
%% A downgrade converts state before the load, which may take longer than an attempt.
check(slow_conversion) ->
    {Acceptor, Port} = acceptor(),
    Load = fun(Point) ->
        timer:sleep(2000),
        relupd_safe_point:enter(Point, fun() -> connect_without_work(Acceptor, Port) end)
    end,
    {ok, _} = relupd_safe_point:reach(work_with(#{patience => 20000}), [], Load),
    until(fun() -> ets:member(?MODULE, Acceptor) end);
%% From OTP 27 on, an idle app has only its acceptors suspended, so even the shortest limit is enough.
check(idle) ->
    acceptor(),
    [spawn_link(fun listener/0) || _ <- lists:seq(1, 5000)],
    {ok, #{longest_suspend := 0}} = reach(#{patience => 20000, max_suspend => 1}, fun() -> ok end);
%% From OTP 27 on, an acceptor with a new connection stays suspended, although a request that is linked to it waits for a message.
check(linked_acceptor) ->
    {Acceptor, Port} = acceptor(),
    Request = fun() ->
        link(Acceptor),
        work(fun() -> receive done -> ok end end)
    end,
    Load = fun(Point) ->
        case put(has_request, true) of
            undefined ->
                Pid = spawn(Request),
                until(fun() -> ets:member(?MODULE, Pid) end),
                {ok, _} = gen_tcp:connect({127, 0, 0, 1}, Port, []),
                erlang:send_after(100, Pid, done);
            true ->
                ok
        end,
        relupd_safe_point:enter(Point, fun() -> connect_without_work(Acceptor, Port) end)
    end,
    {ok, _} = relupd_safe_point:reach(work_with(#{}), [], Load);
%% The limit is shorter than the usual grace period for new connections, and new loops keep starting.
check(short_limit) ->
    acceptor(),
    spawn_link(fun Start() -> spawn_link(fun dozer/0), timer:sleep(20), Start() end),
    {ok, _} = reach(#{patience => 60000, max_suspend => 35}, fun() -> ok end);
%% The time of the only attempt runs out while no work is under way, as on a starved host.
check(starved) ->
    Load = fun(Point) ->
        case put(has_stalled, true) of
            undefined -> timer:sleep(2000), {missed, Point};
            true -> relupd_safe_point:enter(Point, fun() -> ok end)
        end
    end,
    {ok, _} = relupd_safe_point:reach(work_with(#{}), [], Load);
%% OTP 29 loses the timeout of a process that is suspended just as it is due.
check(timeouts) ->
    Sleepers = [spawn_link(fun() -> sleeper(1 + Number rem 7) end) || Number <- lists:seq(1, 100)],
    [{ok, _} = reach(#{patience => 60000}, fun() -> timer:sleep(3) end) || _ <- lists:seq(1, 60)],
    true = ets:delete_all_objects(?MODULE),
    until(fun() -> ets:info(?MODULE, size) =:= length(Sleepers) end);
check(long_job) ->
    Secret = lists:reverse("2retnuh"),
    Job = spawn_link(fun() -> {work(fun() -> deep(100) end), Secret} end),
    until(fun() -> erlang:process_info(Job, current_function) =:= {current_function, {timer, sleep, 1}} end),
    spawn_link(fun() -> until(fun relupd_hold:is_wanted/0), halt(1) end),
    {restart, Reason} = reach(#{can_hold => true}, fun() -> halt(1) end),
    <<"there was no safe point to load the code: 1 process was in safe_points:work/1">> = iolist_to_binary(Reason),
    8 = erlang:system_flag(backtrace_depth, 8);
%% An event stream stays in one callback, and passes on whatever it receives.
check(stream) ->
    Stream = fun Stream() -> timer:sleep(20), receive _ -> halt(1) after 0 -> Stream() end end,
    server() ! {run, fun() -> work(Stream) end},
    until(fun() -> ets:info(?MODULE, size) =:= 1 end),
    spawn_link(fun() -> until(fun relupd_hold:is_wanted/0), relupd_hold:await_end(), until(fun relupd_hold:is_wanted/0), halt(1) end),
    {restart, _} = reach(#{uninterruptible => [?MODULE], can_hold => true, patience => 3000}, fun() -> halt(1) end);
check(killed) ->
    [server() ! {repeat, 0, fun() -> work(fun() -> timer:sleep(20) end) end} || _ <- lists:seq(1, 5)],
    Daemon = spawn(fun() -> until(fun relupd_hold:is_wanted/0), relupd_hold:await_end() end),
    Converted = server(),
    {_, Monitor} = spawn_monitor(fun() ->
        {ok, _} = relupd_convert:suspend([], [Converted]),
        reach(#{can_hold => true, patience => 60000}, fun() -> until(fun() -> length(suspended()) > 1 end), exit(self(), kill) end)
    end),
    receive {'DOWN', Monitor, _, _, Why} -> killed = Why end,
    until(fun() -> suspended() =:= [] andalso not is_process_alive(Daemon) end);
check(renewal) ->
    Views = [server() || _ <- lists:seq(1, 200)],
    [First | Others] = [erlang:monitor(process, View) || View <- Views],
    spawn_link(fun() -> relupd_renewal:renew(Views, []) end),
    Ends = fun(Monitor) -> receive {'DOWN', Monitor, _, _, Why} -> {shutdown, remount} = Why end end,
    Ends(First),
    [View ! {repeat, 0, fun() -> halt(1) end} || View <- Views],
    lists:foreach(Ends, Others).

reach(Options, Load) ->
    relupd_safe_point:reach(work_with(Options), [], fun(Point) -> relupd_safe_point:enter(Point, Load) end).

work_with(Options) ->
    Work = #{functions => #{?MODULE => [work, spawner, listener, dozer, accept_loop]},
             loops => [{?MODULE, spawner, 1}, {?MODULE, listener, 0}, {?MODULE, dozer, 0}, {?MODULE, accept_loop, 1}],
             dispatchers => #{}, receivers => [], uninterruptible => [], funs => [],
             patience => 0, max_suspend => 60000, can_hold => false},
    maps:merge(Work, Options).

sleeper(Milliseconds) ->
    timer:sleep(Milliseconds),
    true = ets:insert(?MODULE, {self()}),
    sleeper(Milliseconds).

acceptor() ->
    acceptor(fun(Listener) -> {ok, _} = gen_tcp:accept(Listener), work(fun() -> timer:sleep(infinity) end) end).

acceptor(Accept) ->
    {ok, Listener} = gen_tcp:listen(0, [{ip, loopback}]),
    {ok, Port} = inet:port(Listener),
    Acceptor = spawn_link(fun() -> Accept(Listener) end),
    until(fun() -> erlang:process_info(Acceptor, current_function) =:= {current_function, {prim_inet, accept0, 3}} end),
    {Acceptor, Port}.

accept_loop(Listener) ->
    {ok, _} = gen_tcp:accept(Listener),
    work(fun() -> timer:sleep(infinity) end),
    accept_loop(Listener).

connect_without_work(Acceptor, Port) ->
    {ok, _} = gen_tcp:connect({127, 0, 0, 1}, Port, []),
    until(fun() -> lists:member(Acceptor, suspended()) orelse ets:member(?MODULE, Acceptor) end),
    [] = ets:tab2list(?MODULE),
    ok.

dozer() ->
    timer:sleep(60000),
    dozer().

listener() ->
    receive again -> listener() end.

work(Fun) ->
    true = ets:insert(?MODULE, {self()}),
    Fun(),
    true = ets:delete(?MODULE, self()).

spawner(Fun) ->
    spawn(Fun),
    timer:sleep(5),
    spawner(Fun).

deep(0) -> timer:sleep(infinity);
deep(Depth) -> {deeper(Depth - 1)}.

deeper(Depth) -> [deep(Depth)].

suspended() ->
    [Pid || Pid <- erlang:processes(), [{_, Status}, {_, Function}] <- [erlang:process_info(Pid, [status, current_function])],
            Status =:= suspended orelse Function =:= {sys, suspend_loop, 6}].

until(Condition) ->
    Condition() orelse (timer:sleep(1) =:= ok andalso until(Condition)).

server() ->
    {ok, Server} = gen_server:start(?MODULE, [], []),
    Server.

init([]) -> {ok, []}.

handle_call({run, Fun}, _From, State) -> {reply, Fun(), State}.

handle_cast(_Request, State) -> {noreply, State}.

handle_info({run, Fun}, State) ->
    Fun(),
    {noreply, State};
handle_info({repeat, Pause, Fun} = Message, State) ->
    erlang:send_after(Pause, self(), Message),
    Fun(),
    {noreply, State}.
