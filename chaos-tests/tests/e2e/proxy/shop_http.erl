%% Replaces the sample app's web server in the tests of the proxy. It reads request bodies, keeps connections alive, and
%% records its starts and orders in the cluster's directory. BEHAVIOUR is `healthy`, `unhealthy` or `failing`.
-module(shop_http).
-export([start_link/0, init/0]).

start_link() -> proc_lib:start_link(?MODULE, init, []).

init() ->
    record_start(),
    wait_while_blocked(),
    {ok, Address} = inet:parse_address(os:getenv("LISTEN_IP")),
    Options = [binary, {ip, Address}, {active, false}, {reuseaddr, true}, {backlog, 1024}],
    {ok, Listener} = gen_tcp:listen(list_to_integer(os:getenv("PORT")), Options),
    proc_lib:init_ack({ok, self()}),
    accept(Listener).

wait_while_blocked() ->
    case filelib:is_file(path("blocked")) of
        true -> timer:sleep(50), wait_while_blocked();
        false -> ok
    end.

%% Each line has a VM's pid, and the number of earlier VMs that were still running when it started.
record_start() ->
    Earlier = case file:read_file(path("starts")) of {ok, Text} -> string:lexemes(Text, "\n"); {error, enoent} -> [] end,
    Running = [Line || Line <- Earlier, is_running(hd(string:split(Line, " ")))],
    append("starts", io_lib:format("~s ~b~n", [os:getpid(), length(Running)])).

is_running(Pid) ->
    case file:read_link(<<"/proc/", Pid/binary, "/exe">>) of {ok, _} -> true; {error, _} -> false end.

accept(Listener) ->
    {ok, Socket} = gen_tcp:accept(Listener),
    Server = spawn(fun() -> receive go -> serve(Socket) end end),
    _ = gen_tcp:controlling_process(Socket, Server),
    Server ! go,
    accept(Listener).

serve(Socket) ->
    _ = inet:setopts(Socket, [{packet, http_bin}]),
    {http_request, _Method, {abs_path, Path}, _Version} = read(Socket, 0),
    Headers = headers(Socket),
    _ = inet:setopts(Socket, [{packet, raw}]),
    Body =
        case binary_to_integer(proplists:get_value(<<"content-length">>, Headers, <<"0">>)) of
            0 -> <<>>;
            Length -> read(Socket, Length)
        end,
    {Status, Text} = respond(?BEHAVIOUR, Path, Headers, Body),
    Head = io_lib:format("HTTP/1.1 ~b -\r\ncontent-length: ~b\r\n\r\n", [Status, iolist_size(Text)]),
    _ = gen_tcp:send(Socket, [Head, Text]),
    case proplists:get_value(<<"connection">>, Headers) of
        <<"close">> -> gen_tcp:close(Socket);
        _ -> serve(Socket)
    end.

headers(Socket) ->
    case read(Socket, 0) of
        {http_header, _, _, Name, Value} -> [{string:lowercase(Name), Value} | headers(Socket)];
        http_eoh -> []
    end.

read(Socket, Length) ->
    case gen_tcp:recv(Socket, Length) of {ok, Packet} -> Packet; {error, _} -> exit(normal) end.

respond(Behaviour, <<"/health">>, _Headers, _Body) ->
    case Behaviour =:= unhealthy orelse filelib:is_file(os:getenv("SHOP_SICK_FILE")) of
        true -> {500, "unhealthy"};
        false -> {200, "healthy"}
    end;
respond(Behaviour, _Path, _Headers, _Body) when Behaviour =/= healthy ->
    {500, atom_to_list(Behaviour)};
respond(_Behaviour, <<"/headers">>, Headers, _Body) ->
    {200, [[Name, ": ", Value, "\n"] || {Name, Value} <- Headers]};
respond(_Behaviour, <<"/broken", _/binary>>, _Headers, _Body) ->
    {500, "broken"};
respond(_Behaviour, <<"/domains">>, _Headers, _Body) ->
    case file:read_file(path("domains")) of {ok, List} -> {200, List}; {error, enoent} -> {200, "[]"} end;
respond(_Behaviour, <<"/orders">>, _Headers, Body) ->
    append("orders", Body),
    {200, "ordered"};
respond(_Behaviour, <<"/open-database">>, _Headers, _Body) ->
    Caller = self(),
    spawn(fun() -> Caller ! file:open("stock.db", [write]), timer:sleep(infinity) end),
    receive {ok, _File} -> {200, "open"} end;
respond(_Behaviour, <<"/patch">>, _Headers, _Body) ->
    {module, ?MODULE} = code:load_abs(path(?MODULE_STRING)),
    {200, "patched"};
respond(_Behaviour, Path, _Headers, _Body) ->
    shop_routes:respond(Path).

append(Name, Text) -> ok = file:write_file(path(Name), Text, [append, raw]).

path(Name) -> filename:join(filename:dirname(os:getenv("SHOP_SICK_FILE")), Name).
