%% Checks what a VM and its peers know about the functions that have run. Needs OTP 27 or later.
-module(coverage).
-export([main/1, boot/0, load/1]).

-define(FIRST, {shop, first, 0}).
-define(SECOND, {shop, second, 0}).
-define(BOTH, [?FIRST, ?SECOND]).

main([Check | Arguments]) ->
    try check(list_to_atom(Check), Arguments) of
        _ -> io:format("the check has passed~n"), halt(0)
    catch
        Class:Reason:Stack -> io:format("~p~n", [{Class, Reason, Stack}]), halt(1)
    end.

check(loads, []) ->
    boot(),
    ?BOTH = unrun(),
    1 = shop:first(),
    [?SECOND] = unrun(),
    {ok, _} = load(#{version => 2}),
    [?SECOND] = unrun(),
    %% The old code may still run through this fun, where no flag shows it.
    true = code:soft_purge(shop),
    {ok, _} = load(#{version => 3, without_funs => []}),
    [] = unrun();
check(since_load, []) ->
    boot(),
    1 = shop:first(),
    [?SECOND, {added, run, 0}] = relupd_coverage:unrun_since_load(?BOTH ++ [{added, run, 0}]),
    {ok, _} = load(#{version => 2, keeps_state => true}),
    ?BOTH = relupd_coverage:unrun_since_load(?BOTH),
    2 = shop:first(),
    [?SECOND] = relupd_coverage:unrun_since_load(?BOTH);
check(kept_state, []) ->
    boot(),
    {ok, _} = load(#{version => 2, keeps_state => true}),
    [] = unrun();
check(foreign_load, []) ->
    boot(),
    1 = shop:first(),
    {module, shop} = code:load_abs(filename:rootname(compiled(2))),
    [] = unrun();
check(last_check, []) ->
    boot(),
    Work = #{functions => #{shop => [second]}, loops => [], dispatchers => #{}, receivers => [], funs => [],
             uninterruptible => [], patience => 5000, max_suspend => 2000, can_hold => false},
    ?BOTH = unrun(),
    1 = shop:first(),
    {restart, Reason} = load(#{version => 2, unrun => [?FIRST], work => Work}),
    true = string:prefix(Reason, "shop:first/0 may have run") =/= nomatch,
    1 = shop:first(),
    {ok, _} = load(#{version => 2, unrun => [?SECOND], work => Work}),
    2 = shop:first();
check(turned_off, []) ->
    true = os:putenv("RELUPD_COVERAGE", "off"),
    Before = code:get_coverage_mode(),
    boot(),
    Before = code:get_coverage_mode(),
    unknown = relupd_coverage:unrun_since_load(?BOTH),
    [] = unrun();
check(own_flag, []) ->
    boot(),
    function_counters = code:get_coverage_mode(),
    1 = shop:first(),
    [?SECOND] = unrun(),
    [{{first, 0}, 1}, {{second, 0}, 0}] = code:get_coverage(function, shop);
check(peers, [Port]) ->
    [A, B, C] = [peer(Number, Port) || Number <- [1, 2, 3]],
    lists:foreach(fun({One, Other}) -> connect(One, Other) end, [{A, B}, {A, C}, {B, C}]),
    await(A, ?BOTH),
    1 = call(C, shop, first, []),
    [?SECOND] = call(A, relupd_coverage, unrun, [?BOTH, 5000]),
    %% What an upgraded peer runs is new code, and does not hold up the others.
    {ok, _} = call(B, ?MODULE, load, [#{version => 2}]),
    2 = call(B, shop, second, []),
    [?SECOND] = call(A, relupd_coverage, unrun, [?BOTH, 5000]),
    %% A silent peer counts only for as long as it is silent.
    Signal = fun(Pid, Name) -> "" = os:cmd("kill -" ++ Name ++ " " ++ Pid) end,
    OfC = call(C, os, getpid, []),
    Signal(OfC, "STOP"),
    Silent = call(A, relupd_coverage, unrun, [?BOTH, 300]),
    Signal(OfC, "CONT"),
    [] = Silent,
    await(A, [?SECOND]),
    %% A peer that has restarted counts for ever.
    ok = peer:stop(element(1, C)),
    Restarted = peer(3, Port),
    lists:foreach(fun(Other) -> connect(Restarted, Other) end, [A, B]),
    [[] = call(One, relupd_coverage, unrun, [?BOTH, 5000]) || One <- [A, Restarted]];
check(overlap, [Port]) ->
    [Old, New, Next, Last] = [peer(Number, Port) || Number <- [1, 2, 3, 4]],
    1 = call(Old, shop, first, []),
    overlap(Old, New, [?SECOND]),
    stop(Old, New, init, stop),
    [?SECOND] = call(New, relupd_coverage, unrun, [?BOTH, 5000]),
    overlap(New, Next, [?SECOND]),
    stop(New, Next, init, stop),
    ?BOTH = call(Next, relupd_coverage, unrun, [?BOTH, 5000]),
    %% A VM that is killed hands nothing over.
    overlap(Next, Last, ?BOTH),
    stop(Next, Last, erlang, halt),
    [] = call(Last, relupd_coverage, unrun, [?BOTH, 5000]);
check(uncertain_overlap, [Port]) ->
    [Lost, AfterLost, Other, AfterOther] = [peer(Number, Port) || Number <- [1, 2, 3, 4]],
    overlap(Lost, AfterLost, ?BOTH),
    ok = call(Lost, relupd_coverage, lose, []),
    stop(Lost, AfterLost, init, stop),
    [] = call(AfterLost, relupd_coverage, unrun, [?BOTH, 5000]),
    %% The old VM has run another version of the module.
    {ok, _} = call(Other, ?MODULE, load, [#{version => 2}]),
    2 = call(Other, shop, first, []),
    overlap(Other, AfterOther, ?BOTH),
    stop(Other, AfterOther, init, stop),
    [] = call(AfterOther, relupd_coverage, unrun, [?BOTH, 5000]).

overlap({_, OldNode} = Old, {_, NewNode} = New, Unrun) ->
    Roster = #{peers => maps:from_keys([OldNode, NewNode], #{seat => 1, is_expected => true})},
    ok = call(Old, persistent_term, put, [relupd_cluster, #{roster => Roster, boot_script => "start"}]),
    connect(New, Old),
    await(New, Unrun).

stop({Pid, Node}, Other, Module, Function) ->
    peer:cast(Pid, Module, Function, []),
    IsGone = fun(_Try) -> not lists:member(Node, call(Other, erlang, nodes, [])) orelse timer:sleep(100) =/= ok end,
    true = lists:any(IsGone, lists:seq(1, 300)).

%% In the order of a boot script.
boot() ->
    File = compiled(1),
    relupd_coverage:enable(),
    {module, shop} = code:load_abs(filename:rootname(File)),
    relupd_coverage:start().

unrun() ->
    relupd_coverage:unrun(?BOTH, 5000).

load(#{version := Version} = Keys) ->
    Job = #{loads => [{shop, compiled(Version), compiled(Version - 1)}], kept => [], removes => [], paths => [], conversions => [],
            shapes => [], loops => [], remounts => [], urgent => [], near => #{}, has_new_assets => false, is_downgrade => false,
            timeout => 5000, without_funs => [shop], keeps_state => false, boot => []},
    relupd_load:load(maps:merge(Job, Keys)).

compiled(Version) ->
    Source = filename:join(integer_to_list(Version), "shop.erl"),
    ok = filelib:ensure_dir(Source),
    Text = "-module(shop). -export([first/0, second/0]). first() -> ~b. second() -> ~b.~n",
    ok = file:write_file(Source, io_lib:format(Text, [Version, Version])),
    {ok, shop} = compile:file(Source, [{outdir, filename:dirname(Source)}]),
    filename:rootname(Source) ++ ".beam".

%% Each has its own loopback address, so that they need no epmd.
peer(Number, Port) ->
    Host = "127.0.0." ++ integer_to_list(Number),
    Arguments = ["-start_epmd", "false", "-erl_epmd_port", Port, "-setcookie", "coverage",
                 "-kernel", "inet_dist_use_interface", "{127,0,0," ++ integer_to_list(Number) ++ "}", "-pa"
                 | [filename:dirname(code:which(Module)) || Module <- [?MODULE, relupd_coverage]]],
    {ok, Pid, Node} = peer:start(#{name => shop, host => Host, longnames => true, connection => standard_io, args => Arguments,
                                   wait_boot => 60000}),
    ok = call({Pid, Node}, ?MODULE, boot, []),
    {Pid, Node}.

connect(One, {_Pid, Node}) ->
    true = call(One, net_kernel, connect_node, [Node]).

call({Pid, _Node}, Module, Function, Arguments) ->
    peer:call(Pid, Module, Function, Arguments, 60000).

%% A new peer is unknown until it has said which VM it is.
await(Peer, Expected) ->
    IsExpected = fun(_Try) -> call(Peer, relupd_coverage, unrun, [?BOTH, 5000]) =:= Expected orelse timer:sleep(100) =/= ok end,
    true = lists:any(IsExpected, lists:seq(1, 300)).
