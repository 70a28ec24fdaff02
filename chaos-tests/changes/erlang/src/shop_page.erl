-module(shop_page).
-export([title/0, menu/0, shipping_hint/0]).
-include("shop.hrl").

title() -> "Welcome to the shop".

menu() -> ["tea", "milk"].

shipping_hint() -> "Free from " ++ integer_to_list(?FREE_SHIPPING_FROM).
