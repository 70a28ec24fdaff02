%% A server that handles one job at a time: 25 pages a second, or queries to PostgreSQL. It skips jobs whose caller has
%% given up, so an overload leaves its queue at a fixed length.
-module(shop_queue).
-behaviour(gen_server).
-export([start/0, call/1, block/0, init/1, handle_call/3, handle_cast/2]).

-define(PATIENCE_MS, 8000).

-type job() :: page | {query, Host :: string()}.
-type database() :: gen_tcp:socket() | none.

-spec start() -> {ok, pid()}.
start() ->
    {ok, _} = gen_server:start({local, ?MODULE}, ?MODULE, [], []).

-spec call(job()) -> ok | failed.
call(Job) ->
    try gen_server:call(?MODULE, {Job, erlang:monotonic_time(millisecond) + ?PATIENCE_MS}, ?PATIENCE_MS + 1000)
    catch exit:{timeout, _} -> failed
    end.

%% The server never takes another job.
-spec block() -> ok.
block() ->
    gen_server:cast(?MODULE, block).

-spec init([]) -> {ok, none}.
init([]) -> {ok, none}.

-spec handle_call({job(), Deadline :: integer()}, gen_server:from(), database()) -> {reply, ok | failed, database()}.
handle_call({Job, Deadline}, _From, Database) ->
    try erlang:monotonic_time(millisecond) < Deadline andalso work(Job, Database) of
        {ok, Next} -> {reply, ok, Next};
        false -> {reply, failed, Database}
    catch
        error:{badmatch, {error, _}} -> {reply, failed, none}
    end.

-spec handle_cast(block, database()) -> {noreply, database()}.
handle_cast(block, Database) ->
    receive never -> {noreply, Database} end.

-spec work(job(), database()) -> {ok, database()}.
work(page, Database) ->
    timer:sleep(40),
    {ok, Database};
work({query, Host}, none) ->
    {ok, Socket} = gen_tcp:connect(Host, 5432, [binary, {active, false}]),
    Startup = <<3:16, 0:16, "user", 0, "postgres", 0, 0>>,
    exchange(Socket, <<(byte_size(Startup) + 4):32, Startup/binary>>);
work({query, _Host}, Socket) ->
    exchange(Socket, <<$Q, 13:32, "select 1", 0>>).

%% Reads without a timeout until the server is ready for the next query.
-spec exchange(gen_tcp:socket(), binary()) -> {ok, gen_tcp:socket()}.
exchange(Socket, Request) ->
    ok = gen_tcp:send(Socket, Request),
    {ok, <<Type, Length:32>>} = gen_tcp:recv(Socket, 5),
    {ok, _Body} = gen_tcp:recv(Socket, Length - 4),
    case Type of
        $Z -> {ok, Socket};
        _ -> exchange(Socket, <<>>)
    end.
