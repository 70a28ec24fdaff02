%% An event handler. The VM attributes its process to gen_event.
-module(shop_visits).
-behaviour(gen_event).
-export([start_link/0, note/0, count/0]).
-export([init/1, handle_event/2, handle_call/2, code_change/3]).

start_link() ->
    {ok, Manager} = gen_event:start_link({local, shop_events}),
    ok = gen_event:add_handler(Manager, ?MODULE, []),
    {ok, Manager}.

note() -> gen_event:sync_notify(shop_events, visit).
count() -> gen_event:call(shop_events, ?MODULE, count).

init([]) -> {ok, 0}.
handle_event(visit, Count) -> {ok, Count + 1}.
handle_call(count, Count) -> {ok, Count, Count}.
code_change(_Vsn, Count, _Extra) -> {ok, Count}.
