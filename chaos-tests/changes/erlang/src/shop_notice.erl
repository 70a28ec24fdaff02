%% Reads a file of priv for each request.
-module(shop_notice).
-export([text/0]).

text() ->
    {ok, Text} = file:read_file(filename:join(code:priv_dir(shop), "notice.txt")),
    string:trim(Text).
