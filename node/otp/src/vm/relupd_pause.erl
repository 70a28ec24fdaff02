%% Keeps processes suspended for its owner, and resumes them when the owner exits or a time limit passes.
-module(relupd_pause).
-export([start/1, can_freeze/0, is_accepting/1, set/2, freeze/2, thaw/1, forget/2, extend/2, stop/1, on_exit/1, cancel/1]).
-export_type([method/0, report/0]).

%% A server suspends itself when it gets to a system message. Any other process is suspended where it is.
-type method() :: server | process.
%% The number of processes that `set/2` has suspended, and the microseconds since the first suspension of any kind.
-type report() :: #{processes := non_neg_integer(), longest_suspend := non_neg_integer()}.

-record(state, {owner :: pid(),
                limit :: pos_integer(),
                until = infinity :: integer() | infinity,
                since = none :: integer() | none,
                paused = #{} :: #{pid() => method()},
                frozen = [] :: [pid()],
                most = 0 :: non_neg_integer()}).

%% The limit is in milliseconds, from the first suspension. Afterwards, every request returns `expired`.
-spec start(Limit :: pos_integer()) -> pid().
start(Limit) ->
    Owner = self(),
    Init = fun() ->
        _ = erlang:monitor(process, Owner),
        serve(#state{owner = Owner, limit = Limit})
    end,
    spawn_opt(Init, [{priority, high}]).

%% Suspends these processes, and resumes those of the previous call that are not among them.
-spec set(pid(), #{pid() => method()}) -> ok | expired.
set(Pause, Wanted) ->
    call(Pause, {set, Wanted}).

%% Newer runtimes pause the timeout of a suspended process. OTP 29 loses one that is due, and the process waits forever.
-spec can_freeze() -> boolean().
can_freeze() ->
    list_to_integer(erlang:system_info(otp_release)) < 27.

%% Suspends these processes where they are, until `thaw/1`.
-spec freeze(pid(), [pid()]) -> ok | expired.
freeze(Pause, Pids) ->
    call(Pause, {freeze, Pids}).

-spec thaw(pid()) -> ok | expired.
thaw(Pause) ->
    call(Pause, thaw).

%% Leaves it to the caller to resume these servers.
-spec forget(pid(), [pid()]) -> ok | expired.
forget(Pause, Pids) ->
    call(Pause, {forget, Pids}).

%% Moves the limit to this many milliseconds from now.
-spec extend(pid(), pos_integer()) -> ok | expired.
extend(Pause, Limit) ->
    call(Pause, {extend, Limit}).

-spec stop(pid()) -> report() | expired.
stop(Pause) ->
    call(Pause, stop).

call(Pause, Request) ->
    Alias = erlang:monitor(process, Pause, [{alias, reply_demonitor}]),
    Pause ! {?MODULE, Alias, Request},
    receive
        {Alias, Reply} -> Reply;
        {'DOWN', Alias, process, _, _} -> expired
    end.

serve(#state{owner = Owner} = State) ->
    receive
        {?MODULE, Alias, stop} ->
            Alias ! {Alias, report(resume_all(State))};
        {?MODULE, Alias, Request} ->
            Next = handle(Request, State),
            Alias ! {Alias, ok},
            serve(with_limit(Next));
        {'DOWN', _Monitor, process, Owner, _Reason} ->
            resume_all(State)
    after time_left(State) ->
        resume_all(State)
    end.

time_left(#state{until = infinity}) -> infinity;
time_left(#state{until = Until}) -> max(0, Until - relupd_sys:now_ms()).

handle({set, Wanted}, #state{paused = Paused, most = Most} = State) ->
    maps:foreach(fun resume/2, difference(Paused, Wanted)),
    %% The next call tries again to suspend a process that cannot be suspended now.
    Missed = [Pid || {Pid, Method} <- maps:to_list(difference(Wanted, Paused)), suspend(Pid, Method) =:= false],
    State#state{paused = maps:without(Missed, Wanted), most = max(Most, map_size(Wanted))};
handle({freeze, Pids}, #state{frozen = Frozen} = State) ->
    lists:foreach(fun suspend_process/1, Pids),
    State#state{frozen = Pids ++ Frozen};
handle(thaw, #state{frozen = Frozen} = State) ->
    lists:foreach(fun(Pid) -> resume(Pid, process) end, Frozen),
    State#state{frozen = []};
handle({extend, Limit}, State) ->
    State#state{until = relupd_sys:now_ms() + Limit};
handle({forget, Pids}, #state{paused = Paused} = State) ->
    State#state{paused = maps:without(Pids, Paused)}.

difference(These, Others) ->
    maps:filter(fun(Pid, Method) -> maps:get(Pid, Others, none) =/= Method end, These).

with_limit(#state{since = none, most = Most, frozen = Frozen, limit = Limit} = State) when Most > 0; Frozen =/= [] ->
    State#state{until = relupd_sys:now_ms() + Limit, since = erlang:monotonic_time(microsecond)};
with_limit(State) ->
    State.

resume_all(State) ->
    handle({set, #{}}, handle(thaw, State)).

report(#state{since = none}) ->
    #{processes => 0, longest_suspend => 0};
report(#state{since = Since, most = Most}) ->
    #{processes => Most, longest_suspend => erlang:monotonic_time(microsecond) - Since}.

%% One process sends both messages, so a server that is late still gets them in this order.
suspend(Pid, server) -> relupd_sys:send(Pid, suspend);
suspend(Pid, process) -> (can_freeze() orelse is_accepting(Pid)) andalso suspend_process(Pid).

suspend_process(Pid) ->
    try erlang:suspend_process(Pid, [asynchronous]) catch error:_Gone -> false end.

%% It then waits without a timeout of its own.
-spec is_accepting(pid()) -> boolean().
is_accepting(Pid) ->
    case erlang:process_info(Pid, current_function) of
        {_, {prim_inet, accept0, _}} -> true;
        _ -> false
    end.

resume(Pid, server) -> relupd_sys:send(Pid, resume);
resume(Pid, process) -> try erlang:resume_process(Pid) catch error:_Gone -> false end.

%% Runs the fun if the calling process exits before `cancel/1`, even if it is killed.
-spec on_exit(fun(() -> term())) -> pid().
on_exit(Fun) ->
    Owner = self(),
    spawn(fun() ->
        Monitor = erlang:monitor(process, Owner),
        receive
            cancel -> ok;
            {'DOWN', Monitor, process, Owner, _Reason} -> Fun()
        end
    end).

-spec cancel(pid()) -> ok.
cancel(Guard) ->
    Guard ! cancel,
    ok.
