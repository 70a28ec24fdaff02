%% Closes connections so that their clients rejoin, no faster than the app can take them back.
%%
%% Every client mounts again, usually with queries. So connections close in batches, which grow while the app keeps up, and
%% shrink when too many are still mounting.
-module(relupd_renewal).
-export([renew/2, suspend/1, renew_when_connected/2]).

-define(BATCH_MS, 100).
-define(FIRST_BATCH, 10).
-define(LARGEST_BATCH, 50).
%% Ecto's default pool has this many connections, so more mounts at once would make requests wait for the database.
-define(MOST_MOUNTING, 10).
%% The renewal ends within this time, however slow the app is.
-define(TOTAL_MS, 60000).
%% For a socket that was connecting during the load.
-define(CONNECT_MS, 5000).
-define(POLL_MS, 10).

-type pids() :: #{pid() => true}.

-record(batches, {size :: non_neg_integer(),
                  renewed :: pids(),
                  %% The processes that are known not to be mounting.
                  settled :: pids(),
                  until :: integer()}).

%% The urgent connections go first. They stay suspended until their turn, so that they handle no event under the old rules.
-spec renew(Urgent :: [pid()], Others :: [pid()]) -> ok.
renew([], []) ->
    ok;
renew(Urgent, Others) ->
    All = lists:uniq(Urgent ++ Others),
    Guard = relupd_pause:on_exit(fun() -> close(All) end),
    suspend(Urgent),
    Batches = #batches{size = ?FIRST_BATCH,
                       renewed = maps:from_keys(All, true),
                       settled = maps:from_keys(erlang:processes(), true),
                       until = relupd_sys:now_ms() + ?TOTAL_MS},
    in_batches(All, Batches),
    relupd_pause:cancel(Guard).

-spec suspend([pid()]) -> ok.
suspend(Pids) ->
    lists:foreach(fun(Pid) -> relupd_sys:send(Pid, suspend) end, Pids).

%% A client reconnects at once if its websocket closes. If only a view closes, it waits for a second, and meanwhile shows an
%% error. So a websocket closes too, unless it also carries something that stays.
-spec with_socket(pid(), pids()) -> [pid(), ...].
with_socket(Pid, Renewed) ->
    Sockets = [[Socket | Carried] || Socket <- related(Pid, monitored_by), relupd_connections:is_websocket(Socket),
                                     Carried <- [related(Socket, monitors)],
                                     lists:all(fun(One) -> is_map_key(One, Renewed) end, Carried),
                                     lists:all(fun relupd_connections:is_view/1, Carried),
                                     lists:member(Pid, Carried)],
    hd(Sockets ++ [[Pid]]).

%% A socket monitors its views and channels.
-spec related(pid(), monitors | monitored_by) -> [pid()].
related(Pid, How) ->
    Others = case erlang:process_info(Pid, How) of
        {monitors, Monitors} -> [Other || {process, Other} <- Monitors];
        {monitored_by, Monitoring} -> Monitoring;
        undefined -> []
    end,
    lists:usort([Other || Other <- Others, is_pid(Other), node(Other) =:= node()]).

-spec in_batches([pid()], #batches{}) -> ok.
in_batches(Pids, #batches{size = Size, renewed = Renewed} = Batches) ->
    {Now, Later} = lists:split(min(Size, length(Pids)), Pids),
    close(lists:append([with_socket(Pid, Renewed) || Pid <- Now])),
    case Later of
        [] ->
            ok;
        _ ->
            timer:sleep(?BATCH_MS),
            in_batches(Later, adjusted(Batches, length(Later)))
    end.

-spec adjusted(#batches{}, Remaining :: non_neg_integer()) -> #batches{}.
adjusted(#batches{size = Size, settled = Settled, until = Until} = Batches, Remaining) ->
    New = [Pid || Pid <- erlang:processes(), not is_map_key(Pid, Settled)],
    {Mounting, Others} = lists:partition(fun is_mounting/1, New),
    BatchesLeft = max(1, (Until - relupd_sys:now_ms()) div ?BATCH_MS),
    Batches#batches{size = max(next_size(Size, length(Mounting)), Remaining div BatchesLeft),
                    settled = maps:merge(Settled, maps:from_keys(Others, true))}.

-spec next_size(Size :: non_neg_integer(), Mounting :: non_neg_integer()) -> non_neg_integer().
next_size(Size, Mounting) when Mounting > ?MOST_MOUNTING -> Size div 2;
next_size(Size, _Mounting) -> min(Size + 1, ?LARGEST_BATCH).

-spec is_mounting(pid()) -> boolean().
is_mounting(Pid) ->
    not relupd_sys:is_between_messages(Pid) andalso relupd_connections:module(Pid) =/= none
        andalso not relupd_connections:is_websocket(Pid).

-spec renew_when_connected([pid()], relupd_connections:selection()) -> ok.
renew_when_connected(Pids, Selection) ->
    renew_when_connected(Pids, Selection, relupd_sys:now_ms() + ?CONNECT_MS).

-spec renew_when_connected([pid()], relupd_connections:selection(), Until :: integer()) -> ok.
renew_when_connected(Pids, Selection, Until) ->
    {Connecting, Connected} = lists:partition(fun relupd_connections:is_connecting/1, Pids),
    close([Pid || {Pid, _Kind} <- relupd_connections:find(Connected, Selection)]),
    case Connecting =/= [] andalso relupd_sys:now_ms() < Until of
        true ->
            timer:sleep(?POLL_MS),
            renew_when_connected(Connecting, Selection, Until);
        false ->
            ok
    end.

%% The client of a connection that exits with this reason rejoins, and nothing is logged as a crash.
-spec close([pid()]) -> ok.
close(Pids) ->
    lists:foreach(fun(Pid) -> relupd_sys:send(Pid, {terminate, {shutdown, remount}}) end, Pids).
