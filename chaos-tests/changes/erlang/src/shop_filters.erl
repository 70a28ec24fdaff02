-module(shop_filters).
-export([limit/0, label/0]).

limit() -> fun(Amount) -> min(Amount, 80) end.

label() -> "Limits".
