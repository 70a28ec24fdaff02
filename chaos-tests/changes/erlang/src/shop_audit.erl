%% Records in a private table, which only this process can read.
-module(shop_audit).
-behaviour(gen_server).
-export([start_link/0, note/2, entries/0]).
-export([init/1, handle_call/3, handle_cast/2]).

-record(audit, {event, user}).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).
note(Event, User) -> gen_server:call(?MODULE, {note, Event, User}).
entries() -> gen_server:call(?MODULE, entries).

init([]) ->
    Table = ets:new(?MODULE, [private, ordered_set, {keypos, #audit.event}]),
    %% A row from the start, so that a VM without /load holds the record too.
    insert(Table, boot, "system"),
    {ok, Table}.

handle_call({note, Event, User}, _From, Table) -> {reply, insert(Table, Event, User), Table};
handle_call(entries, _From, Table) -> {reply, [[Row#audit.event, Row#audit.user] || Row <- ets:tab2list(Table)], Table}.

handle_cast(_, Table) -> {noreply, Table}.

insert(Table, Event, User) -> ets:insert(Table, #audit{event = Event, user = User}).
