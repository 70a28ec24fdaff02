%% A server that hibernates, so its stack names no module.
-module(shop_archive).
-behaviour(gen_server).
-export([start_link/0, store/1]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
store(Count) -> gen_server:call(?MODULE, {store, Count}).

init([]) -> {ok, 0, hibernate}.
handle_call({store, Count}, _From, Size) -> {reply, ["stored", Size + Count], Size + Count, hibernate}.
handle_cast(_, Size) -> {noreply, Size, hibernate}.
