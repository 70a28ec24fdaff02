%% Holds funs of three other modules: in its state, in a table and in a persistent term.
-module(shop_checkout).
-behaviour(gen_server).
-export([start_link/0, run/1]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
run(Amount) -> gen_server:call(?MODULE, {run, Amount}).

init([]) ->
    ets:new(?MODULE, [named_table]),
    ets:insert(?MODULE, {limit, shop_filters:limit()}),
    persistent_term:put(?MODULE, shop_hooks:fee()),
    {ok, shop_rules:discount()}.

handle_call({run, Amount}, _From, Discount) ->
    Funs = [Discount, ets:lookup_element(?MODULE, limit, 2), persistent_term:get(?MODULE)],
    {reply, list_to_tuple([Fun(Amount) || Fun <- Funs]), Discount}.

handle_cast(_, Discount) -> {noreply, Discount}.
