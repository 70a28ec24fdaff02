%% Clears the jobs that are in the way of a load, instead of restarting the whole VM for them.
%%
%% This node's queues are paused, and such a job gets as long to finish as a restart would give it. It may leave something
%% behind meanwhile, so the daemon then inspects the VM again. The load kills what is left, for its queue to retry. The daemon
%% supplies what is particular to each library of queues.
-module(relupd_jobs).
-export([processes/1, rules/1, conflict/2, await/1, end_for/2, is_about_ended/1]).
-export_type([description/0, rules/0]).

-define(POLL_MS, 100).
%% For a queue to answer. It may be waiting for its database.
-define(QUEUE_MS, 2000).
%% For a queue to answer at all.
-define(SILENT_MS, 10000).
%% How long the queues stay paused after the wait, while the daemon inspects the VM again. If it dies, they then go on.
-define(LINGER_MS, 30000).

%% Each library has the text of three funs. libraries.toml describes them.
-type description() :: #{libraries := [#{application := atom(), queues := binary(), describe := binary(), pause := binary()}],
                         changed := [module()],
                         holders := [relupd_holders:candidate()],
                         bystanders := [mfa()],
                         work := #{module() => [atom()]},
                         %% How long to wait for a job that must not be ended, in milliseconds.
                         patience => non_neg_integer(),
                         %% When the rollout began, in milliseconds since 1970.
                         since => integer()}.

-record(queue, {pid :: pid(),
                describe :: fun((term()) -> map()),
                pause :: fun((pid(), term(), boolean()) -> term())}).

-record(job, {pid :: pid(),
              name :: binary(),
              %% How long a stop of the app would wait for it, in milliseconds.
              grace :: non_neg_integer(),
              is_last_attempt :: boolean(),
              %% When its earlier attempts were killed, in milliseconds since 1970.
              killed_at :: [integer()]}).

-opaque rules() :: {Changed :: [module()], relupd_holders:frames(), Work :: #{module() => [atom()]}}.

%% The processes of all running jobs, each with the job that it belongs to.
-spec processes(description()) -> #{pid() => pid()}.
processes(Description) ->
    maps:from_list([{Member, Pid} || #job{pid = Pid} <- jobs(queues(Description)), Member <- family(Pid)]).

-spec rules(description()) -> rules().
rules(#{changed := Changed, holders := Candidates, bystanders := Bystanders, work := Work}) ->
    {Changed, relupd_holders:frames(Candidates, Bystanders), Work}.

%% Why a process is in the way: it runs a changed module, or else it may have a value from one or get to the other version.
-spec conflict(pid(), rules()) -> module | value | none.
conflict(Pid, {Changed, Frames, Work}) ->
    {Stack, Closures} = stack(Pid),
    IsWork = fun({Module, Name, _}) -> lists:member(Name, maps:get(Module, Work, [])) end,
    RunsModule = lists:any(fun(Module) -> lists:member(Module, Changed) end, Closures ++ [Module || {Module, _, _} <- Stack]),
    HasValue = lists:any(IsWork, lists:map(fun relupd_boot:enclosing/1, Stack)) orelse relupd_holders:on_stack(Stack, Closures, Frames) =/= [],
    if RunsModule -> module; HasValue -> value; true -> none end.

%% Of a large process, only some modules are known.
stack(Pid) ->
    case relupd_stack:read(Pid) of
        too_large -> {[{Module, unknown, 0} || #{stack := Modules} <- [relupd_sys:describe(Pid, #{})], Module <- Modules], []};
        Whole -> Whole
    end.

%% Pauses the queues, and waits until the jobs that are in the way have finished or may be ended. `idle` means that there were none.
-spec await(description()) -> idle | paused | {restart | blocked, binary()}.
await(Description) ->
    {Queues, Rules} = {queues(Description), rules(Description)},
    case in_the_way(Queues, Rules) of
        [] ->
            idle;
        _JobsOrSilent ->
            Keeper = pause(Queues),
            Outcome = await(Queues, Rules, Description, relupd_sys:now_ms()),
            Keeper ! {resume_after, case Outcome of paused -> ?LINGER_MS; _ -> 0 end},
            Outcome
    end.

await(Queues, Rules, #{patience := Patience} = Description, Began) ->
    Found = in_the_way(Queues, Rules),
    Waited = relupd_sys:now_ms() - Began,
    HasGrace = lists:any(fun(Grace) -> Waited < min(Grace, Patience) end, [Grace || #job{grace = Grace} <- Found]),
    case obstacle(Found, Description) of
        none when not HasGrace -> paused;
        {silent, Reason} when Waited >= ?SILENT_MS; Waited >= Patience -> {restart, Reason};
        %% An automatic rollback has no patience, and has to get rid of the code in any case.
        {protected, Reason} when Patience =:= 0 -> {restart, Reason};
        {protected, Reason} when Waited >= Patience -> {blocked, Reason};
        _ -> timer:sleep(?POLL_MS), await(Queues, Rules, Description, Began)
    end.

%% Ends the jobs that are still in the way after await/1, and calls Load. The queues then go on.
-spec end_for(description(), Load :: fun(() -> Outcome)) -> Outcome | {restart, binary()}.
end_for(Description, Load) ->
    Queues = queues(Description),
    Keeper = pause(Queues),
    try
        Found = in_the_way(Queues, rules(Description)),
        case obstacle(Found, Description) of
            none -> finish(lists:append([family(Pid) || #job{pid = Pid} <- Found])), Load();
            {_Kind, Reason} -> {restart, Reason}
        end
    after
        Keeper ! {resume_after, 0}
    end.

%% Nothing is ended while there is an obstacle, because the load may never come.
obstacle(Found, #{since := Since}) ->
    case {lists:member(silent, Found), [{Name, Why} || #job{name = Name} = Job <- Found, Why <- protection(Job, Since)]} of
        {true, _} -> {silent, <<"a queue does not say which jobs it runs">>};
        {false, [{Name, Why} | _]} -> {protected, unicode:characters_to_binary(["a job of ", Name, " still runs the old code, and ", Why])};
        {false, []} -> none
    end.

%% One process knows which queues were paused here. It resumes them when it is told to, or when its caller dies.
pause(Queues) ->
    Keeper = case whereis(?MODULE) of
        undefined -> New = spawn(fun() -> keep([], none, infinity) end), true = register(?MODULE, New), New;
        Running -> Running
    end,
    Alias = erlang:monitor(process, Keeper, [{alias, reply_demonitor}]),
    Keeper ! {pause, Queues, self(), Alias},
    receive
        {Alias, paused} -> Keeper;
        {'DOWN', Alias, process, Keeper, Reason} when Reason =:= normal; Reason =:= noproc -> pause(Queues);
        {'DOWN', Alias, process, Keeper, Reason} -> exit(Reason)
    end.

keep(Paused, Monitor, Timeout) ->
    receive
        {pause, Queues, Caller, Alias} ->
            Running = [{Queue, State} || Queue <- Queues, {State, #{is_paused := false}} <- [ask(Queue)]],
            set_paused(Running, true),
            Alias ! {Alias, paused},
            keep(Running ++ Paused, erlang:monitor(process, Caller), infinity);
        {resume_after, Milliseconds} ->
            keep(Paused, none, Milliseconds);
        {'DOWN', Monitor, process, _Caller, _Reason} ->
            set_paused(Paused, false)
    after Timeout ->
        set_paused(Paused, false)
    end.

set_paused(Queues, IsPaused) ->
    lists:foreach(fun({#queue{pid = Pid, pause = Pause}, State}) -> Pause(Pid, State, IsPaused) end, Queues).

protection(#job{is_last_attempt = true}, _Since) -> ["it is on its last attempt"];
protection(#job{killed_at = Times}, Since) -> ["this rollout has ended it once" || lists:any(fun(At) -> At >= Since end, Times)].

%% With any other reason, a queue may cancel the job for good.
finish([]) ->
    ok;
finish(Pids) ->
    persistent_term:put({?MODULE, ended}, Pids),
    Monitors = [erlang:monitor(process, Pid) || Pid <- Pids],
    lists:foreach(fun(Pid) -> exit(Pid, kill) end, Pids),
    lists:foreach(fun(Monitor) -> receive {'DOWN', Monitor, process, _, _} -> ok end end, Monitors).

%% Whether this is a supervisor's report of a job that was ended here, which is no fault of the app.
-spec is_about_ended(logger:log_event()) -> boolean().
is_about_ended(#{msg := {report, #{label := {supervisor, child_terminated}, report := Report}}}) ->
    Pid = proplists:get_value(pid, proplists:get_value(offender, Report, [])),
    lists:member(Pid, persistent_term:get({?MODULE, ended}, []));
is_about_ended(_Event) ->
    false.

%% The jobs of a silent queue may have been seen by the inspection, which has left them to the load.
in_the_way(Queues, Rules) ->
    IsInTheWay = fun(#job{pid = Pid}) -> lists:any(fun(Member) -> conflict(Member, Rules) =/= none end, family(Pid));
                    (silent) -> true
                 end,
    lists:filter(IsInTheWay, jobs(Queues)).

%% A job and the tasks that it waits for, which would die with it.
family(Pid) ->
    Links = case erlang:process_info(Pid, links) of {links, All} -> All; undefined -> [] end,
    [Pid | [Member || Link <- Links, is_pid(Link), node(Link) =:= node(), is_task_of(Pid, Link), Member <- family(Link)]].

is_task_of(Caller, Pid) ->
    case erlang:process_info(Pid, dictionary) of
        {dictionary, Entries} -> lists:prefix([Caller], proplists:get_value('$callers', Entries, []));
        undefined -> false
    end.

jobs(Queues) ->
    lists:append([jobs_in(ask(Queue)) || Queue <- Queues]).

jobs_in({_State, #{grace := Grace, jobs := Jobs}}) ->
    [#job{pid = Pid, name = Name, grace = Grace, is_last_attempt = IsLast, killed_at = KilledAt}
     || #{pid := Pid, name := Name, is_last_attempt := IsLast, killed_at := KilledAt} <- Jobs];
jobs_in(silent) -> [silent];
jobs_in(unknown) -> [].

%% The jobs of a queue that is built differently count like any other process.
ask(#queue{pid = Pid, describe = Describe}) ->
    try
        State = sys:get_state(Pid, ?QUEUE_MS),
        {State, Describe(State)}
    catch
        exit:{timeout, _} -> silent;
        _:_ -> unknown
    end.

queues(#{libraries := Libraries}) ->
    [#queue{pid = Pid, describe = evaluate(Describe), pause = evaluate(Pause)}
     || #{application := Application, queues := Find, describe := Describe, pause := Pause} <- Libraries,
        application:get_key(Application, vsn) =/= undefined,
        Pid <- try (evaluate(Find))() catch _:_ -> [] end].

evaluate(Text) ->
    {ok, Fun} = relupd_shells:evaluate(erlang, Text),
    Fun.
