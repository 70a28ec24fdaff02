%% Checks which servers with a growing mailbox count as blocked.
%%
%% erl -noshell -pa RELUPD_MODULES -run blocked main KIND
-module(blocked).
-behaviour(gen_server).
-export([main/1, init/1, handle_call/3, handle_cast/2]).

main([Kind]) ->
    lists:foreach(fun({Name, Work}) -> check(Name, Work, Kind =:= "stuck") end, cases(list_to_atom(Kind))),
    io:format("the check has passed~n"),
    halt().

cases(stuck) ->
    [{sleeps, fun() -> timer:sleep(infinity) end},
     {receives, fun() -> receive never -> ok end end},
     {calls_a_stuck_server, fun() -> call(server(), fun() -> timer:sleep(infinity) end) end},
     {deadlocks, fun() -> Self = self(), call(server(), fun() -> call(Self, fun() -> ok end) end) end}];
cases(excused) ->
    [{has_no_caller, fun() -> timer:sleep(infinity) end},
     {is_slow, fun() -> timer:sleep(100) end},
     {calls_a_slow_server, fun() -> call(server(), fun() -> timer:sleep(100) end) end},
     {computes, fun Spin() -> Spin() end},
     {reads_a_socket, fun() -> gen_tcp:recv(silent_socket(false), 0) end},
     {owns_an_active_socket, fun() -> Socket = silent_socket(true), receive {tcp, Socket, _} -> ok end end},
     {awaits_a_pool, fun() -> gen_server:call(server(), check_out, infinity) end},
     {awaits_a_task_with_a_socket, fun() ->
         {_, Task} = spawn_monitor(fun() -> gen_tcp:recv(silent_socket(false), 0) end),
         receive {'DOWN', Task, _, _, _} -> ok end
     end}].

check(Name, Work, IsStuck) ->
    Server = server(),
    register(Name, Server),
    [gen_server:cast(Server, Work) || _ <- lists:seq(1, 1000)],
    [spawn(fun() -> catch call(Server, Work) end) || Name =/= has_no_caller],
    Flood = spawn(fun Loop() -> gen_server:cast(Server, Work), timer:sleep(20), Loop() end),
    %% On a busy machine, a message that arrives can hide one that is taken. So a slow server gets the daemon's nine seconds.
    WatchFor = case IsStuck of true -> 800; false -> 9000 end,
    IsFound = fun() -> lists:keymember(atom_to_binary(Name), 1, relupd_vitals:blocked(WatchFor)) end,
    %% An inspection that begins while the server is still at work finds nothing.
    {Name, IsStuck} = {Name, IsFound() orelse IsFound() orelse (IsStuck andalso until(IsFound))},
    exit(Flood, kill),
    exit(Server, kill).

until(Condition) ->
    Condition() orelse until(Condition).

server() ->
    {ok, Server} = gen_server:start(?MODULE, [], []),
    Server.

call(Server, Work) ->
    gen_server:call(Server, {run, Work}, infinity).

silent_socket(IsActive) ->
    Caller = self(),
    spawn(fun() ->
        {ok, Listener} = gen_tcp:listen(0, [{ip, loopback}]),
        Caller ! {listens, inet:port(Listener)},
        timer:sleep(infinity)
    end),
    Port = receive {listens, {ok, Listening}} -> Listening end,
    {ok, Socket} = gen_tcp:connect({127, 0, 0, 1}, Port, [{active, IsActive}]),
    Socket.

init([]) -> {ok, []}.

handle_call({run, Work}, _From, State) -> {reply, Work(), State};
handle_call(check_out, _From, State) -> {noreply, State}.

handle_cast(Work, State) -> Work(), {noreply, State}.
