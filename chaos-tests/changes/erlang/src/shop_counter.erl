%% The server whose code_change the changes rewrite.
-module(shop_counter).
-behaviour(gen_server).
-export([start_link/0, add/1, total/0]).
-export([init/1, handle_call/3, handle_cast/2, code_change/3]).

-record(counter, {total = 0}).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
add(N) -> gen_server:call(?MODULE, {add, N}).
total() -> gen_server:call(?MODULE, total).

init([]) -> {ok, #counter{}}.

handle_call({add, N}, _From, State) -> {reply, ok, State#counter{total = State#counter.total + N}};
handle_call(total, _From, State) -> {reply, [total, State#counter.total], State}.

handle_cast(_, State) -> {noreply, State}.

code_change(_Vsn, State, _Extra) -> {ok, State}.
