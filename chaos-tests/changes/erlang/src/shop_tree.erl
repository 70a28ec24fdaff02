%% Children that are declared neither in start/2 nor in a supervisor.
-module(shop_tree).
-export([children/0]).

children() ->
    [#{id => help_desk, start => {shop_desk, start_link, [help_desk, 1]}}].
