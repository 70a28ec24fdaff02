%% Reads a file of priv once, at the start.
-module(shop_rates).
-behaviour(gen_server).
-export([start_link/0, table/0]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
table() -> gen_server:call(?MODULE, table).

init([]) ->
    {ok, Text} = file:read_file(filename:join(code:priv_dir(shop), "rates.txt")),
    {ok, string:trim(Text)}.

handle_call(table, _From, Rates) -> {reply, Rates, Rates}.
handle_cast(_, Rates) -> {noreply, Rates}.
