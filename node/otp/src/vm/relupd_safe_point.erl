%% Makes a moment at which no process is in the middle of work that could run two versions of the code.
%%
%% One attempt has these steps:
%%   1. It waits for the jobs that are already running, so that a long one holds up no request.
%%   2. The proxy holds new requests, the sources of other work are suspended, and open work finishes.
%%   3. All of the app's processes are suspended, and checked once more. Nothing can begin between that and the load.
%%      Where that would harm them, only the acceptors are suspended, and the connections that they have just accepted get time
%%      to begin their work. The processes are then checked again after the load, and work that has slipped in is reported.
-module(relupd_safe_point).
-export([reach/3, take_over/2, enter/2]).
-export_type([point/0]).

%% With the time that the proxy needs to react, a hold lasts at most two seconds.
-define(ATTEMPT_MS, 1800).
%% A process that keeps running below a dispatcher for this long is in an unrelated callback.
-define(PASSING_MS, 600).
-define(JOBS_MS, 2000).
%% Loading takes milliseconds, unless a scheduler is stuck in native code.
-define(LOAD_MS, 3000).
%% Between attempts. It doubles each time, so that the app mostly serves while a rollout keeps trying.
-define(FIRST_REST_MS, 500).
-define(LONGEST_REST_MS, 8000).
-define(POLL_MS, 2).
%% A connection that was just accepted may need this long to begin its work, if the host is short of CPU.
-define(GRACE_MS, 40).

-record(point, {rules :: relupd_work:rules(),
                looks :: relupd_work:looks(),
                sources :: relupd_sources:sources(),
                slow :: [pid()],
                pause :: pid(),
                hold :: pid() | none,
                acceptors :: relupd_acceptors:acceptors(),
                grace :: non_neg_integer(),
                %% The latest time at which an acceptor may have passed on a connection.
                accepted_at :: integer(),
                began :: integer()}).
-opaque point() :: #point{}.

%% Calls Load whenever a safe point seems to have come, until it returns anything but `{missed, Point}`.
%% Work also has `patience` and `max_suspend` in milliseconds, `can_hold`, and `uninterruptible`.
-spec reach(relupd_work:work(), SystemLoops :: [mfa()], Load :: fun((point()) -> {missed, point()} | Outcome)) ->
          Outcome | {restart, unicode:chardata()}.
reach(#{patience := Patience} = Work, SystemLoops, Load) ->
    Depth = erlang:system_flag(backtrace_depth, relupd_work:depth()),
    Restore = fun() -> erlang:system_flag(backtrace_depth, Depth) end,
    Guard = relupd_pause:on_exit(Restore),
    try
        Rules = relupd_work:rules(Work, SystemLoops),
        retry(fun(Slow) -> attempt(Work, Rules, Slow, Load) end, [], ?FIRST_REST_MS, relupd_sys:now_ms() + Patience)
    after
        Restore(),
        relupd_pause:cancel(Guard)
    end.

%% Slow are the processes that were at work throughout the last attempt.
retry(Attempt, Slow, Rest, Until) ->
    Result = Attempt(Slow),
    HasTime = relupd_sys:now_ms() + Rest < Until,
    case Result of
        {busy, _Looks, StillSlow} when HasTime ->
            timer:sleep(Rest),
            retry(Attempt, StillSlow, min(2 * Rest, ?LONGEST_REST_MS), Until);
        {busy, [], _} ->
            {restart, "there was no safe point to load the code: the app's work did not finish, or could not be checked, in time"};
        {busy, Looks, _} ->
            {restart, ["there was no safe point to load the code: ", relupd_work:describe(Looks)]};
        Outcome ->
            Outcome
    end.

attempt(Work, Rules, Slow, Load) ->
    Looks = relupd_work:refresh(others([]), #{}, Rules),
    %% A busy server always seems to be at work, but can usually be suspended between two messages.
    IsJob = fun(Pid, #{origin := Origin}) -> lists:member(Pid, Slow) orelse not relupd_sys:is_server(Origin) end,
    Jobs = await(maps:filter(IsJob, relupd_work:working(Looks)), Rules, relupd_sys:now_ms() + ?JOBS_MS),
    case maps:values(Jobs) of
        [] -> with_hold(Work, Rules, Looks, Load);
        Unfinished -> {busy, Unfinished, maps:keys(Jobs)}
    end.

await(Jobs, Rules, Until) ->
    case map_size(Jobs) > 0 andalso relupd_sys:now_ms() < Until of
        true ->
            timer:sleep(?POLL_MS),
            await(relupd_work:working(relupd_work:refresh(maps:keys(Jobs), Jobs, Rules)), Rules, Until);
        false ->
            Jobs
    end.

with_hold(#{can_hold := CanHold, max_suspend := MaxSuspend, uninterruptible := Uninterruptible}, Rules, Earlier, Load) ->
    Hold = case CanHold of true -> relupd_hold:request(); false -> none end,
    Began = relupd_sys:now_ms(),
    Pause = relupd_pause:start(min(MaxSuspend, ?ATTEMPT_MS)),
    Acceptors = relupd_acceptors:start(?ATTEMPT_MS),
    Priority = process_flag(priority, high),
    try
        _ = relupd_acceptors:suspend(Acceptors, Earlier),
        AcceptedAt = relupd_sys:now_ms(),
        Looks = relupd_work:refresh(others([Pause]), Earlier, Rules),
        Sources = relupd_sources:new(Looks, Uninterruptible),
        Slow = maps:keys(relupd_work:working(Looks)),
        Point = #point{rules = Rules, looks = Looks, sources = Sources, slow = Slow, pause = Pause, hold = Hold,
                       acceptors = Acceptors, grace = grace(MaxSuspend), accepted_at = AcceptedAt, began = Began},
        settle(Point, Load)
    after
        _ = relupd_pause:stop(Pause),
        relupd_acceptors:resume(Acceptors),
        relupd_hold:release(Hold),
        process_flag(priority, Priority)
    end.

%% Servers may be suspended during the grace period, so it must leave time for the load.
grace(MaxSuspend) ->
    case relupd_pause:can_freeze() of
        true -> 0;
        false -> min(?GRACE_MS, MaxSuspend div 4)
    end.

settle(Point, Load) ->
    case is_ready(Point) andalso Load(Point) of
        false -> wait(Point, Load);
        {missed, Checked} -> wait(Checked, Load);
        Outcome -> Outcome
    end.

%% On a starved host, the attempt may end before the grace period does. Then enter/2 starts another grace period.
is_ready(#point{accepted_at = AcceptedAt, grace = Grace} = Point) ->
    HasGraceEnded = relupd_sys:now_ms() - AcceptedAt >= Grace,
    blockers(Point) =:= [] andalso (HasGraceEnded orelse elapsed(Point) >= ?ATTEMPT_MS).

wait(#point{looks = Looks, sources = Before, pause = Pause} = Point, Load) ->
    IsIdle = blockers(Point) =:= [],
    %% Suspending a source starts the clock of `max_suspend`, which an idle app has no reason to do.
    Sources = case IsIdle of
        true -> Before;
        false -> relupd_sources:update(Looks, Before)
    end,
    HasTime = IsIdle orelse elapsed(Point) < ?ATTEMPT_MS,
    case HasTime andalso relupd_pause:set(Pause, relupd_sources:paused(Sources)) of
        ok ->
            Paused = suspend_acceptors(Point#point{sources = Sources}),
            timer:sleep(?POLL_MS),
            settle(refresh(others([Pause]), Paused), Load);
        _Expired ->
            {busy, blockers(Point), Point#point.slow}
    end.

suspend_acceptors(#point{acceptors = Acceptors, looks = Looks} = Point) ->
    case relupd_acceptors:suspend(Acceptors, Looks) of
        true -> Point#point{accepted_at = relupd_sys:now_ms()};
        false -> Point
    end.

blockers(#point{looks = Looks} = Point) ->
    IsEarly = elapsed(Point) < ?PASSING_MS,
    [Look || #{state := State} = Look <- maps:values(Looks), is_tuple(State) orelse (IsEarly andalso State =:= passing)].

elapsed(#point{began = Began}) ->
    relupd_sys:now_ms() - Began.

refresh(Pids, #point{looks = Earlier, rules = Rules, slow = Slow} = Point) ->
    Looks = relupd_work:refresh(Pids, Earlier, Rules),
    Point#point{looks = Looks, slow = maps:keys(relupd_work:working(maps:with(Slow, Looks)))}.

others(Own) ->
    erlang:processes() -- [self() | Own].

%% The caller has suspended these servers too, and will resume them. False if they may have been resumed already.
-spec take_over(point() | none, [pid()]) -> boolean().
take_over(none, _Servers) ->
    true;
take_over(#point{pause = Pause}, Servers) ->
    relupd_pause:forget(Pause, Servers) =:= ok.

%% Calls Load if this is still a safe point, and then lets the app go on. Load must not wait for any of the app's processes.
-spec enter(point() | none, fun(() -> ok | {error, Reason})) -> {ok, map()} | {error, Reason} | {missed, point()}.
enter(none, Load) ->
    with_report(Load(), #{});
enter(#point{looks = Looks, grace = Grace} = Point, Load) ->
    %% The attempt's suspension of the acceptors may end during the load, or may have ended during a slow conversion.
    Acceptors = relupd_acceptors:start(?LOAD_MS),
    try
        _ = relupd_acceptors:suspend(Acceptors, Looks) andalso timer:sleep(Grace),
        check_and_load(Point, Load)
    after
        relupd_acceptors:resume(Acceptors)
    end.

check_and_load(#point{pause = Pause, hold = Hold, acceptors = Acceptors} = Point, Load) ->
    Pids = others([Pause]),
    %% The fewer processes have run since their last look, the shorter the app stands still.
    Checked = freeze(Pids, [], refresh(Pids, Point)),
    case blockers(Checked) =:= [] andalso relupd_pause:extend(Pause, ?LOAD_MS) =:= ok of
        true ->
            Result = Load(),
            Slipped = slipped(Checked),
            relupd_acceptors:resume(Acceptors),
            relupd_hold:release(Hold),
            case with_report(Result, relupd_pause:stop(Pause)) of
                {ok, Report} when Slipped =/= [] -> {ok, Report#{slipped => relupd_work:describe(Slipped)}};
                Outcome -> Outcome
            end;
        false ->
            _ = relupd_pause:thaw(Pause),
            {missed, Checked}
    end.

%% The work that has begun in the old code since the last check.
slipped(#point{looks = Looks, rules = Rules, pause = Pause}) ->
    [Look || not relupd_pause:can_freeze(),
             {Pid, #{state := {working, [_ | _] = Frames}} = Look} <- maps:to_list(relupd_work:refresh(others([Pause]), Looks, Rules)),
             lists:any(fun({Module, _, _}) -> erlang:check_process_code(Pid, Module) end, Frames)].

%% The processes were resumed while the code was loading.
with_report(ok, expired) -> {ok, #{is_late => true}};
with_report(ok, Report) -> {ok, Report};
with_report(Error, _Report) -> Error.

%% A process may spawn another one just before it is suspended.
freeze(Pids, Earlier, #point{pause = Pause} = Point) ->
    New = [Pid || Pid <- Pids -- Earlier, not loads_code(Pid)],
    case relupd_pause:can_freeze() andalso New =/= [] andalso relupd_pause:freeze(Pause, New) of
        ok ->
            Checked = refresh(Pids, Point),
            freeze(others([Pause]), Pids, Checked);
        _NoneOrExpired ->
            Point
    end.

%% Loading needs the code server, and the processes of the runtime that started before it.
loads_code(Pid) ->
    Server = whereis(code_server),
    Pid =< Server andalso lists:member(erlang:process_info(Pid, group_leader),
                                       [{group_leader, whereis(init)}, erlang:process_info(Server, group_leader)]).
