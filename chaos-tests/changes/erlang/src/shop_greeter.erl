%% /work leaves this server alone, so it can be restarted without a failed request.
-module(shop_greeter).
-behaviour(gen_server).
-export([start_link/0, greet/1]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
greet(Visitors) -> gen_server:call(?MODULE, {greet, Visitors}).

init([]) -> {ok, {"Hello", 0}}.

handle_call({greet, Visitors}, _From, {Greeting, Count}) ->
    State = {Greeting, Count + Visitors},
    {reply, State, State}.

handle_cast(_, State) -> {noreply, State}.
