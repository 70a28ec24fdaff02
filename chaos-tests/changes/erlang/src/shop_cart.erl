%% A server with a record as its state.
-module(shop_cart).
-behaviour(gen_server).
-export([start_link/0, add/1, remove/1, summary/0]).
-export([init/1, handle_call/3, handle_cast/2]).
-include_lib("kernel/include/logger.hrl").

-record(cart, {items = [], saved = []}).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
add(Item) -> gen_server:call(?MODULE, {add, Item}).
remove(Item) -> gen_server:call(?MODULE, {remove, Item}).
summary() -> gen_server:call(?MODULE, summary).

init([]) ->
    ?LOG_INFO("cart starts"),
    {ok, #cart{}}.

handle_call({add, Item}, _From, Cart) -> {reply, ok, Cart#cart{items = [Item | Cart#cart.items]}};
handle_call({remove, Item}, _From, Cart) -> {reply, ok, Cart#cart{items = Cart#cart.items -- [Item]}};
handle_call(summary, _From, Cart) -> {reply, [Cart#cart.items, Cart#cart.saved], Cart}.

handle_cast(_, Cart) -> {noreply, Cart}.
