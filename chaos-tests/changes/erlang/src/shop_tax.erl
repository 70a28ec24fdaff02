-module(shop_tax).
-export([vat/1]).

vat(Net) -> Net * 20 div 100.
