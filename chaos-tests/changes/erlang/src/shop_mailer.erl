%% A plain receive loop, which takes no system messages.
-module(shop_mailer).
-export([start_link/0, send/1, init/0]).
-include_lib("kernel/include/logger.hrl").

start_link() ->
    Pid = spawn_link(?MODULE, init, []),
    register(?MODULE, Pid),
    {ok, Pid}.

send(Count) ->
    Ref = make_ref(),
    ?MODULE ! {send, self(), Ref, Count},
    receive {Ref, Reply} -> Reply after 2000 -> exit(timeout) end.

init() ->
    ?LOG_INFO("mailer starts"),
    loop(0).

loop(Sent) ->
    receive
        {send, From, Ref, Count} ->
            From ! {Ref, ["sent", Sent + Count]},
            loop(Sent + Count)
    end.
