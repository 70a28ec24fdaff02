%% Records in a public table.
-module(shop_stock).
-behaviour(gen_server).
-export([start_link/0, put/3, delete/1, describe/1]).
-export([init/1, handle_call/3, handle_cast/2]).

-record(stock, {name, shelved, reserved}).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
put(Name, Shelved, Reserved) -> ets:insert(?MODULE, #stock{name = Name, shelved = Shelved, reserved = Reserved}).
delete(Name) -> ets:delete(?MODULE, Name).

describe(Name) -> [[free, Row#stock.shelved - Row#stock.reserved] || Row <- ets:lookup(?MODULE, Name)].

init([]) ->
    Table = ets:new(?MODULE, [named_table, public, {keypos, #stock.name}]),
    %% A row from the start, so that a VM without /load holds the record too.
    put(bag, 1, 0),
    {ok, Table}.

handle_call(_, _From, Table) -> {reply, ok, Table}.
handle_cast(_, Table) -> {noreply, Table}.
