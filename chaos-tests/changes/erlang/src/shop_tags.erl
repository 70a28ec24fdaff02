%% init/1 and the handlers share a helper.
-module(shop_tags).
-behaviour(gen_server).
-export([start_link/0, add/1, known/1]).
-export([init/1, handle_call/3, handle_cast/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
add(Tag) -> gen_server:call(?MODULE, {add, Tag}).
known(Tag) -> gen_server:call(?MODULE, {known, Tag}).

init([]) -> {ok, [normalize("Sale")]}.

handle_call({add, Tag}, _From, Tags) -> {reply, ok, [normalize(Tag) | Tags]};
handle_call({known, Tag}, _From, Tags) -> {reply, lists:member(normalize(Tag), Tags), Tags}.

handle_cast(_, Tags) -> {noreply, Tags}.

normalize(Tag) -> string:lowercase(Tag).
