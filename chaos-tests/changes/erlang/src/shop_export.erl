%% A dynamic worker that lives only during a probe.
-module(shop_export).
-behaviour(gen_server).
-export([start_link/0, run/0]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link(?MODULE, [], []).

run() ->
    {ok, Pid} = supervisor:start_child(exports, []),
    Format = gen_server:call(Pid, format),
    ok = supervisor:terminate_child(exports, Pid),
    Format.

init([]) -> {ok, "csv"}.
handle_call(format, _From, Format) -> {reply, Format, Format}.
handle_cast(_, Format) -> {noreply, Format}.
