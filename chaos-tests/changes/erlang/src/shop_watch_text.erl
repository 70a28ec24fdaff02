-module(shop_watch_text).
-export([format/1]).

format(Seen) -> ["unexpected" | Seen].
