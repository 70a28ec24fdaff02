%% A special process. It loops by local calls, so only a system message takes it to new code.
-module(shop_ticker).
-export([start_link/0, tick/1, init/1]).
-export([system_continue/3, system_terminate/4, system_code_change/4]).

start_link() -> proc_lib:start_link(?MODULE, init, [self()]).

tick(Count) ->
    Ref = make_ref(),
    ?MODULE ! {tick, self(), Ref, Count},
    receive {Ref, Reply} -> Reply after 2000 -> exit(timeout) end.

init(Parent) ->
    register(?MODULE, self()),
    proc_lib:init_ack({ok, self()}),
    loop(Parent, [], 0).

loop(Parent, Debug, Ticks) ->
    receive
        {tick, From, Ref, Count} ->
            From ! {Ref, ["ticks", Ticks + Count]},
            loop(Parent, Debug, Ticks + Count);
        {system, From, Request} ->
            sys:handle_system_msg(Request, From, Parent, ?MODULE, Debug, Ticks)
    end.

system_continue(Parent, Debug, Ticks) -> loop(Parent, Debug, Ticks).
system_terminate(Reason, _Parent, _Debug, _Ticks) -> exit(Reason).
system_code_change(Ticks, _Module, _Vsn, _Extra) -> {ok, Ticks}.
