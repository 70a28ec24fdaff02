-module(shop_legacy).
-export([code/1]).

code(Number) -> "OLD-" ++ integer_to_list(Number).
