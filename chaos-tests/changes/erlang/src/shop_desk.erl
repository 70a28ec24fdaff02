%% A child that shows the argument it was started with.
-module(shop_desk).
-behaviour(gen_server).
-export([start_link/2, seats/1]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link(Name, Seats) -> gen_server:start_link({local, Name}, ?MODULE, Seats, []).
seats(Name) -> gen_server:call(Name, seats).

init(Seats) -> {ok, Seats}.
handle_call(seats, _From, Seats) -> {reply, Seats, Seats}.
handle_cast(_, Seats) -> {noreply, Seats}.
