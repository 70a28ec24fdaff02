%% Stops this VM without OTP's sleep. The last line of output is written while an application stops.
%%
%% erl -noshell -pa RELUPD_MODULES -run stopping main SOCKET
-module(stopping).
-export([main/1]).
-export([start/2, stop/1, init/1]).

main([Path]) ->
    ok = relupd_link:start(Path),
    {user, Bridge, _, _} = lists:keyfind(user, 1, supervisor:which_children(kernel_sup)),
    Callback = case erlang:function_exported(user_drv, flush, 0) of true -> user_sup; false -> relupd_stop end,
    Callback = element(2, sys:get_state(Bridge)),
    until_quiet(),
    exiting_program(),
    unsent_data(),
    ok = application:load({application, talkative, [{vsn, "1"}, {mod, {?MODULE, []}}]}),
    ok = application:start(talkative),
    init:stop().

exiting_program() ->
    Port = open_port({spawn_executable, "/bin/sh"}, [{args, ["-c", "echo; exec sleep 60"]}]),
    receive {Port, {data, _}} -> ok end,
    {os_pid, OsPid} = erlang:port_info(Port, os_pid),
    until_quiet(),
    true = port_close(Port),
    stays_busy(),
    "" = os:cmd("kill " ++ integer_to_list(OsPid)),
    until_quiet().

unsent_data() ->
    {ok, Listener} = gen_tcp:listen(0, [binary, {active, false}, {ip, loopback}, {recbuf, 4096}]),
    {ok, Port} = inet:port(Listener),
    {ok, Sender} = gen_tcp:connect({127, 0, 0, 1}, Port, [{sndbuf, 4096}, {high_watermark, 1 bsl 24}]),
    {ok, Receiver} = gen_tcp:accept(Listener),
    ok = gen_tcp:send(Sender, binary:copy(<<0>>, 1 bsl 18)),
    stays_busy(),
    {ok, _} = gen_tcp:recv(Receiver, 1 bsl 18),
    until_quiet().

stays_busy() ->
    false = lists:any(fun(_) -> relupd_stop:is_quiet() end, lists:seq(1, 50)).

until_quiet() ->
    until_quiet(3000).

until_quiet(Polls) when Polls > 0 ->
    relupd_stop:is_quiet() orelse receive after 10 -> until_quiet(Polls - 1) end.

start(_Type, []) -> supervisor:start_link(?MODULE, []).
init([]) -> {ok, {#{}, []}}.

%% More than a pipe holds, and without waiting for a reply.
stop(_State) ->
    Lines = lists:duplicate(2000, binary:copy(<<".">>, 100)) ++ [<<"nothing was lost">>],
    [user ! {io_request, self(), make_ref(), {put_chars, unicode, [Line, $\n]}} || Line <- Lines].
