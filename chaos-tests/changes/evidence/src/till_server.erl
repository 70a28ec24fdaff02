%% Starts empty, and later has another module's record as its whole state.
-module(till_server).
-behaviour(gen_server).
-export([start_link/0, load/0, probe/0, init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
load() -> gen_server:cast(?MODULE, open).
probe() -> gen_server:call(?MODULE, sum).

init([]) -> {ok, closed}.
handle_call(sum, _From, closed) -> {reply, 0, closed};
handle_call(sum, _From, Till) -> {reply, till:sum(Till), Till}.
handle_cast(open, _) -> {noreply, till:add(5, till:new())}.
