%% Started through proc_lib like a special process, but takes no system messages. Notes each stray message.
-module(shop_watch).
-export([start_link/0, report/0, init/0]).

start_link() -> proc_lib:start_link(?MODULE, init, []).

report() ->
    Ref = make_ref(),
    ?MODULE ! {report, self(), Ref},
    receive {Ref, Reply} -> Reply after 2000 -> exit(timeout) end.

init() ->
    register(?MODULE, self()),
    proc_lib:init_ack({ok, self()}),
    loop([]).

loop(Seen) ->
    receive
        {report, From, Ref} ->
            From ! {Ref, shop_watch_text:format(Seen)},
            loop(Seen);
        {system, _, _} -> loop([system | Seen]);
        _ -> loop([other | Seen])
    end.
