%% What tests ask a node, one request after the other.
-module(choir_http).
-export([start_link/0]).

-define(MESSAGES, 20000).

start_link() ->
    {ok, Address} = inet:parse_address(os:getenv("LISTEN_IP")),
    Options = [{ip, Address}, {active, false}, {reuseaddr, true}, {packet, http}],
    {ok, Listener} = gen_tcp:listen(list_to_integer(os:getenv("PORT")), Options),
    [spawn_link(fun() -> {ok, Passed} = gen_tcp:listen(0, [{fd, list_to_integer(Fd)} | tl(Options)]), accept(Passed) end)
     || Fd <- [os:getenv("RELUPD_SOCKET")], Fd =/= false],
    {ok, spawn_link(fun() -> accept(Listener) end)}.

accept(Listener) ->
    {ok, Socket} = gen_tcp:accept(Listener),
    try serve(Socket, none) catch Class:Reason -> io:format("~p: ~p~n", [Class, Reason]) end,
    gen_tcp:close(Socket),
    accept(Listener).

serve(Socket, Path) ->
    case gen_tcp:recv(Socket, 0, 1000) of
        {ok, {http_request, _, {abs_path, Asked}, _}} -> serve(Socket, Asked);
        {ok, {http_header, _, _, _, _}} -> serve(Socket, Path);
        {ok, http_eoh} ->
            Body = answer(Path),
            gen_tcp:send(Socket, io_lib:format("HTTP/1.1 200 OK\r\ncontent-length: ~b\r\nconnection: close\r\n\r\n~s", [iolist_size(Body), Body]))
    end.

answer("/") ->
    #{version := Version, heard := Heard, lost := Lost} = gen_server:call(choir_ear, report),
    Counts = lists:join(",", [io_lib:format("\"~s\":~b", [Node, Count]) || {Node, Count} <- maps:to_list(Heard)]),
    io_lib:format("{\"node\":\"~s\",\"version\":\"~s\",\"pid\":~s,\"sees\":~b,\"lost\":~b,\"heard\":{~s}}",
                  [node(), Version, os:getpid(), length(nodes()), Lost, Counts]);
%% By .hosts.erlang and net_adm:names/1, as libcluster's ErlangHosts finds nodes.
answer("/world") ->
    integer_to_list(length(net_adm:world()));
answer("/connect/" ++ Node) ->
    atom_to_list(net_adm:ping(list_to_atom(Node)));
answer("/disconnect") ->
    integer_to_list(length([erlang:disconnect_node(Node) || Node <- nodes()]));
%% On how many nodes a row can be read that was written here.
answer("/mnesia") ->
    {ok, _} = mnesia:change_config(extra_db_nodes, nodes()),
    _MayExist = mnesia:create_table(songs, [{ram_copies, [node() | nodes()]}]),
    {atomic, ok} = mnesia:sync_transaction(fun() -> mnesia:write({songs, 1, node()}) end),
    integer_to_list(length([Row || [Row] <- element(1, rpc:multicall(ets, lookup, [songs, 1]))]));
%% Messages of 1 KiB a second, to another node.
answer("/flood") ->
    {Ear, Noise} = {{choir_ear, hd(nodes())}, <<0:8192>>},
    {Micros, _} = timer:tc(fun() -> [Ear ! Noise || _ <- lists:seq(1, ?MESSAGES)], gen_server:call(Ear, report, 60000) end),
    integer_to_list(?MESSAGES * 1000000 div Micros).
