%% Reads its configuration once, at the start.
-module(shop_pool).
-behaviour(gen_server).
-export([start_link/0, size/0]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
size() -> gen_server:call(?MODULE, size).

init([]) -> application:get_env(shop, pool_size).
handle_call(size, _From, Size) -> {reply, Size, Size}.
handle_cast(_, Size) -> {noreply, Size}.
