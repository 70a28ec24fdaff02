%% The clients of a VM that is one of two lives of its app: whether it takes them, and whether it still has some.
-module(relupd_clients).
-export([listens/1, serve/1, drain/1]).

%% An app may read it, to close connections that it keeps alive.
-define(DRAINING, relupd_draining).

listens(Port) ->
    has(listening, Port).

%% This life is to get the new connections. With a socket, the daemon needs that for a moment, to tell the kernel.
serve(redirect) ->
    persistent_term:put(?DRAINING, false);
serve({socket, Descriptor, Path}) ->
    {ok, Courier} = socket:open(local, dgram),
    Rights = #{level => socket, type => rights, data => <<Descriptor:32/native>>},
    try ok = socket:sendmsg(Courier, #{addr => #{family => local, path => Path}, iov => [<<0>>], ctrl => [Rights]})
    after socket:close(Courier)
    end,
    serve(redirect).

%% Returns whether connections are left.
drain(Port) ->
    persistent_term:put(?DRAINING, true),
    has(connected, Port).

%% gen_tcp has two back ends: ports, and the module socket. Each of them may close while it is asked.
has(State, Number) ->
    lists:any(fun(Port) -> (catch of_port(Port, Number)) =:= State end, erlang:ports())
        orelse lists:any(fun(Socket) -> (catch of_socket(Socket, Number)) =:= State end, socket:which_sockets(stream)).

of_port(Port, Number) ->
    {name, "tcp_inet"} = erlang:port_info(Port, name),
    {ok, {_Address, Number}} = inet:sockname(Port),
    {ok, Flags} = prim_inet:getstatus(Port),
    case {lists:member(listen, Flags), lists:member(connected, Flags)} of
        {true, _} -> listening;
        {false, true} -> connected
    end.

of_socket(Socket, Number) ->
    {ok, #{port := Number}} = socket:sockname(Socket),
    case socket:getopt(Socket, {socket, acceptconn}) of
        {ok, true} -> listening;
        {ok, false} -> connected
    end.
