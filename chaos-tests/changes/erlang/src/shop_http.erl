%% No change edits this module, and it has no logger macro: its acceptor is a plain loop.
-module(shop_http).
-export([start_link/0, accept/2, serve/2, job/0, collect/1]).

start_link() ->
    Options = [binary, {ip, {127, 0, 0, 1}}, {packet, http_bin}, {active, false}, {reuseaddr, true}, {backlog, 128}],
    {ok, Listener} = gen_tcp:listen(list_to_integer(os:getenv("PORT")), Options),
    Boot = [os:getpid(), "-", integer_to_list(os:system_time())],
    Pid = proc_lib:spawn_link(?MODULE, accept, [Listener, Boot]),
    ok = gen_tcp:controlling_process(Listener, Pid),
    true = register(job_results, spawn_link(?MODULE, collect, [[]])),
    {ok, Pid}.

accept(Listener, Boot) ->
    {ok, Socket} = gen_tcp:accept(Listener),
    Pid = spawn(?MODULE, serve, [Socket, Boot]),
    _ = gen_tcp:controlling_process(Socket, Pid),
    Pid ! owner,
    accept(Listener, Boot).

serve(Socket, Boot) ->
    receive owner -> ok end,
    case path(Socket, none) of
        none -> ok;
        Path ->
            {Status, Body} = try route(Path, Boot)
                             catch Class:Reason:Stack -> {"500 Error", io_lib:format("~0p~n", [{Class, Reason, Stack}])}
                             end,
            Length = integer_to_list(iolist_size(Body)),
            gen_tcp:send(Socket, ["HTTP/1.0 ", Status, "\r\nContent-Length: ", Length, "\r\nConnection: close\r\n\r\n", Body])
    end,
    gen_tcp:close(Socket).

%% Reads the headers too, because closing a socket with unread data resets the connection.
path(Socket, Path) ->
    case gen_tcp:recv(Socket, 0, 10000) of
        {ok, {http_request, _, {abs_path, Requested}, _}} -> path(Socket, Requested);
        {ok, {http_header, _, _, _, _}} -> path(Socket, Path);
        {ok, http_eoh} -> Path;
        _ -> none
    end.

route(<<"/health">>, _) -> {"200 OK", "ok\n"};
route(<<"/vm">>, Boot) -> {"200 OK", [Boot, "\n"]};
route(<<"/load">>, _) -> shop_probe:load(), {"200 OK", "ok\n"};
route(<<"/probe">>, _) -> {"200 OK", shop_probe:probe()};
route(<<"/work">>, _) -> shop_probe:work(), {"200 OK", "ok\n"};
route(<<"/slow">>, _) -> {"200 OK", shop_probe:slow()};
route(<<"/job">>, _) -> job_results ! start, {"200 OK", "started\n"};
route(<<"/results">>, _) -> job_results ! {take, self()}, receive {results, All} -> {"200 OK", All} end;
route(_, _) -> {"404 Not Found", "not found\n"}.

%% A job outlives its request, as one in a queue does.
job() -> exit({shutdown, iolist_to_binary(shop_probe:slow())}).

collect(Jobs) ->
    receive
        start -> collect([spawn_monitor(?MODULE, job, []) | Jobs]);
        {take, Client} -> Client ! {results, [result(Monitor) || {_, Monitor} <- Jobs]}, collect([])
    end.

result(Monitor) ->
    receive
        {'DOWN', Monitor, _, _, {shutdown, Lines}} -> Lines;
        {'DOWN', Monitor, _, _, _} -> "job: crashed\n"
    end.
