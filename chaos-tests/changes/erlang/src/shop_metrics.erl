%% tally calls this once, through a variable.
-module(shop_metrics).
-export([metrics/0]).

metrics() -> [orders, visits].
