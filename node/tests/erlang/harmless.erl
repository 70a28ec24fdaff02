%% Checks that the record of a boot and the inspection leave the app alone.
%%
%% erl -noshell -pa RELUPD_MODULES -run harmless main CHECK
-module(harmless).
-behaviour(gen_server).
-export([main/1, init/1, handle_call/3, handle_cast/2, handle_info/2]).

main([Check]) ->
    check(list_to_atom(Check)),
    io:format("no harm was done~n"),
    halt().

%% Any message would restart a server's idle timeout.
check(idle_timeouts) ->
    [{ok, Unaffected}, {ok, Holder}] = [gen_server:start(?MODULE, State, []) || State <- [{basket, []}, {cart, []}]],
    until(fun() -> lists:all(fun relupd_sys:is_idle/1, [Unaffected, Holder]) end),
    [1 = erlang:trace(Pid, true, ['receive']) || Pid <- [Unaffected, Holder]],
    Shape = #{id => 0, pattern => {tuple, cart, 2}, modules => [], is_local => false},
    Found = relupd_inspect:observe(#{changed => [], watched => [], shapes => [Shape], loops => [], remounts => [],
                                     children => [], platform => [kernel, stdlib], timed => [?MODULE], boot => [],
                                     kept_funs => [], changed_funs => [], near => #{}}),
    true = lists:member({{shape, 0, {state, ?MODULE}}, 1}, Found),
    Delivered = erlang:trace_delivered(all),
    receive {trace_delivered, all, Delivered} -> ok end,
    [Holder] = lists:usort(receivers());
%% The boot script has not ended, so only the limit on the pause lets these requests through.
check(requests_to_itself) ->
    ok = relupd_boot:start([kernel, stdlib]),
    {ok, Listener} = gen_tcp:listen(0, [binary, {ip, loopback}, {active, false}]),
    {ok, Port} = inet:port(Listener),
    spawn_link(fun() -> accept(Listener) end),
    [begin
         {ok, Socket} = gen_tcp:connect({127, 0, 0, 1}, Port, [binary, {active, false}]),
         {ok, <<"hello">>} = gen_tcp:recv(Socket, 5),
         ok = gen_tcp:close(Socket)
     end || _ <- lists:seq(1, 1000)],
    {boot_record, true} = end_of_record(),
    [] = [Pid || Pid <- erlang:processes(), erlang:process_info(Pid, status) =:= {status, suspended}],
    {all, false} = erlang:trace_info({gen_tcp, accept, 1}, all);
%% recon_trace:clear/0 makes this call.
check(cleared_counters) ->
    ok = relupd_boot:start([kernel, stdlib]),
    _ = erlang:trace_pattern({'_', '_', '_'}, false, [local, meta, call_count, call_time]),
    ok = relupd_boot:finish(),
    until(fun() -> relupd_boot:knows(self()) end),
    [] = relupd_boot:evidence([]);
check(too_much_to_record) ->
    ok = relupd_boot:start([kernel, stdlib]),
    _ = [erlang:function_exported(?MODULE, list_to_atom(integer_to_list(Name)), Arity) || Name <- lists:seq(1, 1000), Arity <- lists:seq(0, 255)],
    {boot_record, false} = end_of_record(),
    true = lists:member({at_boot, 0}, relupd_boot:evidence([{0, {probed, {plugin, commands, 0}}}])).

%% Each acceptor serves one connection and starts the next, as in many servers.
accept(Listener) ->
    {ok, Socket} = gen_tcp:accept(Listener),
    spawn(fun() -> accept(Listener) end),
    ok = gen_tcp:send(Socket, <<"hello">>).

end_of_record() ->
    ok = relupd_boot:finish(),
    until(fun() -> relupd_boot:evidence([]) =/= [] end),
    hd(relupd_boot:evidence([])).

receivers() ->
    receive {trace, Pid, 'receive', _Message} -> [Pid | receivers()] after 0 -> [] end.

until(Condition) ->
    Condition() orelse begin timer:sleep(5), until(Condition) end.

init(State) -> {ok, State, timer:hours(1)}.

handle_call(_Request, _From, State) -> {reply, ok, State}.

handle_cast(_Request, State) -> {noreply, State}.

handle_info(timeout, State) -> {stop, normal, State}.
