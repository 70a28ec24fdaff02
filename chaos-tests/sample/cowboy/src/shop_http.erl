%% The sample's pages behind Cowboy, and a websocket that answers each frame with the same.
-module(shop_http).
-behaviour(gen_server).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, terminate/2]).
-export([init/2, websocket_handle/2, websocket_info/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

init([]) ->
    process_flag(trap_exit, true),
    {ok, Address} = inet:parse_address(os:getenv("LISTEN_IP")),
    Socket = [{ip, Address}, {port, list_to_integer(os:getenv("PORT"))}],
    Dispatch = cowboy_router:compile([{'_', [{'_', ?MODULE, []}]}]),
    Options = #{env => #{dispatch => Dispatch}},
    [{ok, _} = cowboy:start_clear(clients, [{fd, list_to_integer(Fd)}], Options) || Fd <- [os:getenv("RELUPD_SOCKET")], Fd =/= false],
    cowboy:start_clear(?MODULE, Socket, Options).

handle_call(_Request, _From, State) -> {reply, ok, State}.
handle_cast(_Message, State) -> {noreply, State}.
terminate(_Reason, _State) -> _ = cowboy:stop_listener(clients), cowboy:stop_listener(?MODULE).

init(Request, State) ->
    case cowboy_req:path(Request) of
        <<"/echo">> ->
            {cowboy_websocket, Request, State};
        Path ->
            {Status, Body} = shop_routes:respond(Path),
            {ok, cowboy_req:reply(Status, leaving(), Body, Request), State}
    end.

%% A life that drains lets its keep-alive clients go. Their next connection reaches the other life.
leaving() -> maps:from_list([{<<"connection">>, <<"close">>} || persistent_term:get(relupd_draining, false)]).

websocket_handle({text, Frame}, State) -> {[{text, Frame}], State};
websocket_handle(_Other, State) -> {[], State}.

websocket_info(_Message, State) -> {[], State}.
