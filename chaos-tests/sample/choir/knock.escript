#!/usr/bin/env escript
%% knock.escript HOW COOKIE_ROSTER [ADDRESS PORT]...: tries to join the test's own Erlang nodes with the right cookie, and prints at
%% how many ports that works. HOW is `plain`, `anonymous` for TLS without a certificate, or the roster whose certificate to show.
-mode(compile).

main([How, Roster | Targets]) ->
    {ok, _} = application:ensure_all_started(ssl),
    logger:set_primary_config(level, none),
    #{cookie := Cookie} = read(Roster),
    io:format("~b", [length([in || Target <- targets(Targets), try join(connect(How, Target), Cookie) catch error:_ -> false end])]).

targets([Address, Port | Others]) -> [{element(2, inet:parse_address(Address)), list_to_integer(Port)} | targets(Others)];
targets([]) -> [].

read(Path) ->
    {ok, Bytes} = file:read_file(Path),
    binary_to_term(Bytes).

connect("plain", {Address, Port}) ->
    {gen_tcp, gen_tcp:connect(Address, Port, [binary, {packet, 2}, {active, false}], 3000)};
connect(How, {Address, Port}) ->
    Shown = [[{cert, Certificate}, {key, {'PrivateKeyInfo', Key}}]
             || How =/= "anonymous", #{certificate := Certificate, key := Key} <- [read(How)]],
    Options = [binary, {packet, 4}, {active, false}, {verify, verify_none} | lists:append(Shown)],
    {ssl, ssl:connect(Address, Port, Options, 10000)}.

%% The handshake of erl_dist_protocol(3), as a hidden node.
join({Transport, {ok, Socket}}, Cookie) ->
    Name = iolist_to_binary(["stranger", os:getpid(), "@outside"]),
    ok = Transport:send(Socket, <<$N, 16#1407070f94:64, 7:32, (byte_size(Name)):16, Name/binary>>),
    {ok, <<"sok">>} = Transport:recv(Socket, 0, 10000),
    {ok, <<$N, _Flags:64, Challenge:32, _/binary>>} = Transport:recv(Socket, 0, 10000),
    ok = Transport:send(Socket, [<<$r, 1:32>>, erlang:md5(lists:concat([Cookie, Challenge]))]),
    {ok, <<$a, _/binary>>} = Transport:recv(Socket, 0, 10000),
    os:getenv("STAY") =:= false orelse begin io:put_chars("+"), stay(Transport, Socket) end.

%% Answers everything with a tick, until the other side closes the connection.
stay(Transport, Socket) ->
    element(1, Transport:recv(Socket, 0)) =:= error orelse begin Transport:send(Socket, <<>>), stay(Transport, Socket) end.
