%% The same record is the server's state and a row of its table.
-module(shop_orders).
-behaviour(gen_server).
-export([start_link/0, place/1, last/0]).
-export([init/1, handle_call/3, handle_cast/2, code_change/3]).

-record(order, {number = 0, amount = 0}).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
place(Amount) -> gen_server:call(?MODULE, {place, Amount}).
last() -> gen_server:call(?MODULE, last).

init([]) ->
    ets:new(?MODULE, [named_table, ordered_set, {keypos, #order.number}]),
    {ok, #order{}}.

handle_call({place, Amount}, _From, Last) ->
    Order = #order{number = Last#order.number + 1, amount = Amount},
    {reply, ets:insert(?MODULE, Order), Order};
handle_call(last, _From, Last) ->
    {reply, [Order#order.amount || Order <- [Last | ets:tab2list(?MODULE)]], Last}.

handle_cast(_, Last) -> {noreply, Last}.

code_change(_Vsn, Last, _Extra) -> {ok, Last}.
