-module(shop_hooks).
-export([fee/0, label/0]).

fee() -> fun(Amount) -> Amount + 2 end.

label() -> "Fees".
