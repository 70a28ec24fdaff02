-module(shop_office_sup).
-behaviour(supervisor).
-export([start_link/0, init/1]).

start_link() -> supervisor:start_link({local, ?MODULE}, ?MODULE, []).

init([]) ->
    {ok, {#{}, [#{id => billing_desk, start => {shop_desk, start_link, [billing_desk, 1]}}]}}.
