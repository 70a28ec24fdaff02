%% Sends rising numbers to a process group. It connects to nobody.
-module(choir).
-export([start/2, stop/1, init/1, start_link/0]).

start(_Type, _Arguments) -> supervisor:start_link(?MODULE, []).
stop(_State) -> ok.

init([]) ->
    {ok, {#{}, [#{id => Module, start => {Module, start_link, []}} || Module <- [pg, choir_ear, choir_http, ?MODULE]]}}.

start_link() ->
    ok = pg:join(ears, whereis(choir_ear)),
    {ok, spawn_link(fun() -> sing(1) end)}.

sing(Number) ->
    [Ear ! {note, self(), Number} || Ear <- pg:get_members(ears)],
    timer:sleep(50),
    sing(Number + 1).
