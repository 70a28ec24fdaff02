-module(shop_rules).
-export([discount/0, label/0]).

discount() -> fun(Amount) -> Amount - 10 end.

label() -> "Discounts".
