%% Counts the numbers that come from each node, and those that are left out. Hot upgrades replace this module.
-module(choir_ear).
-export([start_link/0, init/1, handle_call/3, handle_info/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

init([]) -> {ok, #{last => #{}, heard => #{}, lost => 0}}.

handle_call(report, _From, State) -> {reply, State#{version => "@VSN@"}, State}.

handle_info({note, Voice, Number}, #{last := Last, heard := Heard, lost := Lost}) ->
    {noreply, #{last => Last#{Voice => Number},
                heard => Heard#{node(Voice) => maps:get(node(Voice), Heard, 0) + 1},
                lost => Lost + Number - 1 - maps:get(Voice, Last, Number - 1)}};
handle_info(_Noise, State) ->
    {noreply, State}.
