%% A dynamic worker, of which /load starts several.
-module(shop_session).
-behaviour(gen_server).
-export([start_link/1, describe/1]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link(User) -> gen_server:start_link(?MODULE, User, []).
describe(Pid) -> gen_server:call(Pid, describe).

init(User) -> {ok, {User, guest}}.
handle_call(describe, _From, {User, Role} = State) -> {reply, [User, Role], State}.
handle_cast(_, State) -> {noreply, State}.
