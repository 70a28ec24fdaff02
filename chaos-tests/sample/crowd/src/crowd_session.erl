%% Hot upgrades replace this module. With `CROWD_HANGS` its migration never ends.
-module(crowd_session).
-behaviour(gen_server).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, code_change/3]).

start_link() -> gen_server:start_link(?MODULE, [], []).

init([]) -> {ok, "@VSN@"}.

handle_call(version, _From, Version) -> {reply, Version, Version}.

handle_cast(_Request, Version) -> {noreply, Version}.

code_change(_From, _Version, _Extra) ->
    case os:getenv("CROWD_HANGS") of
        false -> {ok, "@VSN@"};
        _ -> timer:sleep(infinity)
    end.
