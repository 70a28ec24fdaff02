%% A state machine without code_change.
-module(shop_door).
-behaviour(gen_statem).
-export([start_link/0, push/0, sign/0]).
-export([init/1, callback_mode/0, closed/3, open/3]).

start_link() -> gen_statem:start_link({local, ?MODULE}, ?MODULE, [], []).
push() -> gen_statem:call(?MODULE, push).
sign() -> gen_statem:call(?MODULE, sign).

init([]) -> {ok, closed, []}.

callback_mode() -> state_functions.

closed({call, From}, push, Data) -> {next_state, open, Data, {reply, From, ok}};
closed({call, From}, sign, _) -> {keep_state_and_data, {reply, From, "Closed"}}.

open({call, From}, push, Data) -> {next_state, closed, Data, {reply, From, ok}};
open({call, From}, sign, _) -> {keep_state_and_data, {reply, From, "Open"}}.
