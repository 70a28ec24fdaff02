-module(shop_shipping).
-export([cost/1]).
-include("shop.hrl").

cost(Total) when Total >= ?FREE_SHIPPING_FROM -> 0;
cost(_) -> 5.
