-module(shop_sup).
-behaviour(supervisor).
-export([start_link/1, init/1]).

start_link(Children) -> supervisor:start_link({local, ?MODULE}, ?MODULE, Children).

init(Children) -> {ok, {#{intensity => 100}, Children}}.
