%% A temporary child, whose arguments its supervisor does not keep.
-module(shop_office_hours).
-behaviour(gen_server).
-export([start_link/0, text/0]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
text() -> gen_server:call(?MODULE, text).

init([]) -> file:read_file(filename:join(code:priv_dir(shop), "hours.txt")).
handle_call(text, _From, Text) -> {reply, Text, Text}.
handle_cast(_, Text) -> {noreply, Text}.
