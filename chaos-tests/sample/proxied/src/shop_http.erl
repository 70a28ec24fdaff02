%% The routes, and a middleware that logs each request's id and names the VM in its response.
-module(shop_http).
-export([execute/2, init/2, websocket_handle/2, websocket_info/2]).

%% The id is logged before the body is read, so an upload that was cut off and sent again appears twice.
execute(Request, Env) ->
    case cowboy_req:header(<<"x-request-id">>, Request) of
        undefined -> ok;
        Id -> shop_app:log("requests.log", Id)
    end,
    Headers = #{<<"x-vm">> => shop_app:vm(), <<"x-version">> => version()},
    {ok, cowboy_req:set_resp_headers(Headers, Request), Env}.

init(#{path := <<"/echo">>} = Request, State) ->
    {cowboy_websocket, Request, State, #{idle_timeout => infinity}};
init(#{path := <<"/stream">>} = Request, State) ->
    Streaming = cowboy_req:stream_reply(200, Request),
    [begin cowboy_req:stream_body(Part, nofin, Streaming), timer:sleep(100) end || Part <- ["one\n", "two\n"]],
    cowboy_req:stream_body("three\n", fin, Streaming),
    {ok, Streaming, State};
init(#{path := <<"/upload">>, method := <<"POST">>} = Request, State) ->
    {Received, Read} = checksum(Request, 0, 0),
    Status = case cowboy_req:header(<<"x-checksum">>, Read) of
                 Received -> 200;
                 _ -> 422
             end,
    {ok, cowboy_req:reply(Status, #{}, Received, Read), State};
init(#{path := <<"/crash">>, pid := Connection} = Request, _State) ->
    checksum(Request, 0, 0),
    exit(Connection, kill),
    timer:sleep(infinity);
init(#{path := <<"/crash-unread">>, pid := Connection}, _State) ->
    timer:sleep(300),
    exit(Connection, kill),
    timer:sleep(infinity);
init(#{path := <<"/crash-at-once">>, pid := Connection}, _State) ->
    exit(Connection, kill),
    timer:sleep(infinity);
init(#{path := <<"/forever">>}, _State) ->
    timer:sleep(infinity);
init(#{path := <<"/header/", Name/binary>>} = Request, State) ->
    Value = cowboy_req:header(Name, Request, <<"none">>),
    {ok, cowboy_req:reply(200, #{<<"x-echo">> => Value}, Value, Request), State};
init(#{path := Path} = Request, State) ->
    {Status, Body} = page(Path),
    {ok, cowboy_req:reply(Status, #{}, Body, Request), State}.

page(<<"/hello">>) ->
    {200, "hello\n"};
page(<<"/slow">>) ->
    timer:sleep(300),
    {200, "hello\n"};
page(<<"/brief">>) ->
    timer:sleep(20),
    {200, "hello\n"};
page(<<"/live/longpoll">>) ->
    page(<<"/sleep/10">>);
page(<<"/queue">>) ->
    Job = case file:read_file(shop_app:data("queue")) of
              {ok, <<"database ", Host/binary>>} -> {query, binary_to_list(Host)};
              _ -> page
          end,
    case shop_queue:call(Job) of
        ok -> {200, "hello\n"};
        failed -> {503, "too late\n"}
    end;
page(<<"/subscribe">>) ->
    spawn(fun() -> timer:send_interval(200, tick), timer:sleep(infinity) end),
    {200, "subscribed\n"};
page(<<"/block">>) ->
    shop_queue:block(),
    {200, "blocked\n"};
page(<<"/sleep/", Seconds/binary>>) ->
    timer:sleep(1000 * binary_to_integer(Seconds)),
    {200, "hello\n"};
page(<<"/stick">>) ->
    register(stuck_worker, spawn(timer, sleep, [infinity])),
    [stuck_worker ! Job || Job <- lists:seq(1, 5000)],
    {200, "stuck\n"};
page(<<"/burn/", Seconds/binary>>) ->
    Spin = fun Loop() -> Loop() end,
    [timer:kill_after(1000 * binary_to_integer(Seconds), spawn(Spin)) || _ <- lists:seq(1, 200)],
    {200, "burning\n"};
page(<<"/leak/", Megabytes/binary>>) ->
    shop_app:leak(binary_to_integer(Megabytes)),
    {200, "leaked\n"};
page(<<"/dump">>) ->
    erlang:halt("asked to");
page(<<"/checkout">>) ->
    {case version() of "3.0.0" -> 500; _ -> 200 end, "hello\n"};
page(<<"/broken", _/binary>>) ->
    {500, "broken\n"};
page(<<"/host">>) ->
    {ok, Name} = inet:gethostname(),
    {200, Name};
page(<<"/port">>) ->
    {200, os:getenv("PORT")};
page(<<"/health">>) ->
    case filelib:is_file(shop_app:data("unhealthy-" ++ version())) orelse whereis(stuck_worker) =/= undefined of
        true -> {500, "unhealthy\n"};
        false -> case filelib:is_file(shop_app:data("queue")) of true -> page(<<"/queue">>); false -> {200, "healthy\n"} end
    end;
page(<<"/">>) ->
    {ok, Manifest} = file:read_file(filename:join(code:priv_dir(shop), "static/cache_manifest.json")),
    {match, [Path]} = re:run(Manifest, "\"assets/app.css\": \"([^\"]+)\"", [{capture, all_but_first, binary}]),
    %% During a hot upgrade, the application's version and its directory do not change at the same moment.
    {match, [Version]} = re:run(Manifest, "\"release\": \"([^\"]+)\"", [{capture, all_but_first, binary}]),
    {200, ["<!doctype html><link rel=\"stylesheet\" href=\"/", Path, "\" title=\"", Version, "\">\n"]};
page(<<"/internal/domains">>) ->
    case file:read_file(shop_app:data("domains.json")) of
        {ok, List} -> {200, List};
        {error, _} -> {500, "no list\n"}
    end;
page(Path) ->
    case os:getenv("SITE_NAME") of
        false -> {404, "not found\n"};
        Name -> {200, [Name, " ", Path]}
    end.

%% The body's length and CRC-32.
checksum(Request, Length, Crc) ->
    {More, Data, Read} = cowboy_req:read_body(Request),
    {NewLength, NewCrc} = {Length + byte_size(Data), erlang:crc32(Crc, Data)},
    case More of
        more -> checksum(Read, NewLength, NewCrc);
        ok -> {iolist_to_binary([integer_to_list(NewLength), $-, integer_to_list(NewCrc)]), Read}
    end.

version() ->
    {ok, Version} = application:get_key(shop, vsn),
    Version.

websocket_handle({text, Frame}, State) -> {[{text, Frame}], State};
websocket_handle(_Other, State) -> {[], State}.

websocket_info(_Message, State) -> {[], State}.
