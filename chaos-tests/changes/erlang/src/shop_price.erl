-module(shop_price).
-export([total/1, code/1]).

total(Net) -> Net + shop_tax:vat(Net).

code(Number) -> shop_legacy:code(Number).
