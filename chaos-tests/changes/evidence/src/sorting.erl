-module(sorting).
-export([load/0, probe/0]).

load() -> persistent_term:put(sort_order, fun(A, B) -> A >= B end).
probe() -> {weight("tea"), erlang:function_exported(?MODULE, weight, 1)}.
weight(Name) -> length(Name).
