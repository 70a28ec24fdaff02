%% A special process that finishes its start with a message to itself. Only the change that needs it starts it.
-module(turnstile).
-export([start_link/0, probe/0, init/1, system_continue/3, system_terminate/4]).

start_link() -> proc_lib:start_link(?MODULE, init, [self()]).

probe() ->
    ?MODULE ! {fares, self()},
    receive {fares, Fares} -> Fares after 1000 -> timeout end.

init(Parent) ->
    register(?MODULE, self()),
    self() ! set_up,
    proc_lib:init_ack({ok, self()}),
    loop(Parent, []).

loop(Parent, Fares) ->
    receive
        set_up -> loop(Parent, fares());
        {fares, From} -> From ! {fares, Fares}, loop(Parent, Fares);
        {system, From, Request} -> sys:handle_system_msg(Request, From, Parent, ?MODULE, [], Fares)
    end.

fares() -> [adult].

system_continue(Parent, _Debug, Fares) -> loop(Parent, Fares).
system_terminate(Reason, _Parent, _Debug, _Fares) -> exit(Reason).
