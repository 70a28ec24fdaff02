%% Asks a callback module for its metrics once, at the start.
-module(tally).
-behaviour(gen_server).
-export([start_link/1, names/0, rename/0]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link(Module) -> gen_server:start_link({local, ?MODULE}, ?MODULE, Module, []).
names() -> gen_server:call(?MODULE, names).
rename() -> gen_server:call(?MODULE, rename).

init(Module) -> {ok, named(Module:metrics())}.

handle_call(names, _From, Metrics) -> {reply, [Name || {_, Name} <- Metrics], Metrics};
handle_call(rename, _From, Metrics) -> {reply, ok, named([Key || {Key, _} <- Metrics])}.

handle_cast(_, Metrics) -> {noreply, Metrics}.

named(Keys) -> [{Key, "tally." ++ atom_to_list(Key)} || Key <- Keys].
