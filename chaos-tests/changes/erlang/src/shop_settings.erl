%% A persistent term that is written once, at the start.
-module(shop_settings).
-export([install/0, region/0]).

install() -> persistent_term:put(?MODULE, "north").

region() -> "Region " ++ persistent_term:get(?MODULE).
