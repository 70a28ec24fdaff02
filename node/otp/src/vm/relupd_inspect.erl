%% Observes what a hot upgrade would run into: outdated values, funs of changed modules, and processes that stay in them.
%% This changes nothing, and the daemon draws the conclusions. Only what may hold something is searched.
-module(relupd_inspect).
-export([observe/1]).

%% For one process to answer, and for the whole observation.
-define(PATIENCE_MS, 2000).
-define(TOTAL_MS, 10000).
%% A process stays in a module if it is there in each of these samples. One that only passes through soon drops out.
-define(SAMPLES, 12).
-define(SAMPLE_MS, 80).
%% So many processes in one place are no coincidence, and sampling them again would be expensive.
-define(CROWD, 1000).
%% Processes that are described at a time. Their dictionaries are in memory meanwhile.
-define(BATCH, 500).
%% Each worker describes this many of them.
-define(PART, 25).
%% Collecting a heap of this size takes microseconds.
-define(SMALL_HEAP_WORDS, 10000).

%% The optional keys are missing if the relup was derived under older rules.
-type request() :: #{changed := [module()],
                     %% The modules whose processes are counted.
                     watched := [module()],
                     shapes := [relupd_terms:shape()],
                     loops := [mfa()],
                     remounts := [module()],
                     children := [binary()],
                     platform := [atom()],
                     boot := [{non_neg_integer(), relupd_boot:fact()}],
                     %% The modules with a changed fun that may be kept, and those with any changed fun.
                     kept_funs := [module()],
                     changed_funs := [module()],
                     near := #{module() => [atom()]},
                     timed := [module()],
                     recursive => [mfa()],
                     outdated => [relupd_terms:shape()],
                     uninterruptible => [module()],
                     holders => [relupd_holders:candidate()],
                     bystanders => [mfa()],
                     %% A daemon fails on a finding that it does not know, so it asks for those about checks and supervisors.
                     checks => true,
                     supervisors => true,
                     jobs => relupd_jobs:description(),
                     %% The functions of which it matters whether they have ever run.
                     functions => [mfa()],
                     atom() => term()}.
%% What was found, and how often.
-type tally() :: #{tuple() => pos_integer()}.

-record(context, {changed :: #{module() => true},
                  watched :: #{module() => true},
                  supervisors :: #{pid() => true} | unwanted,
                  %% The modules of all applications but those of OTP and Elixir, each with its application.
                  own :: #{module() => atom()},
                  loops :: relupd_sys:loops(),
                  search :: relupd_terms:search() | none,
                  %% For views and channels. The load renews those that hold an outdated value, whenever they have opened.
                  search_of_connections :: relupd_terms:search() | none,
                  near :: #{module() => [atom()]},
                  %% The modules whose funs matter on a stack, and the names near those whose funs matter anywhere.
                  stack_funs :: #{module() => true},
                  near_funs :: #{atom() => true},
                  recursive :: #{mfa() => true} | all,
                  uninterruptible :: [module()] | all,
                  timed :: #{module() => true},
                  %% The processes that the upgrade replaces anyway.
                  replaced :: #{pid() => view | channel | child},
                  holder_frames :: relupd_holders:frames(),
                  %% The processes of jobs, each with its job and with what puts it in the way. The load waits for such a job.
                  jobs :: #{pid() => {pid(), relupd_jobs:rules()}},
                  until :: integer()}).

-spec observe(request()) -> [{tuple(), pos_integer()}].
observe(#{changed := Changed, watched := Watched, children := Names, shapes := Shapes, platform := Platform,
          boot := Boot, kept_funs := KeptFuns} = Request) ->
    Children = relupd_children:find(Names),
    OldFuns = lists:filter(fun relupd_load:may_have_old_funs/1, Changed),
    Found = [{unknown_child, Name} || Name <- Names -- [Name || #{name := Name} <- Children]]
        ++ [{old_code, Module} || {Module, _Runners} <- relupd_processes:lingering(Changed)]
        ++ [{thorough} | [{old_funs, Module} || Module <- OldFuns]]
        ++ [{idle_child, Module} || Watched =/= [], Module <- relupd_children:idle(Names), lists:member(Module, Watched)]
        ++ [{repeats_checks} || is_map_key(checks, Request)]
        ++ relupd_boot:evidence(Boot)
        ++ relupd_boot:listers(Boot)
        ++ relupd_tables:stored(Shapes, Platform),
    %% A job that starts in between must not be taken for another process.
    Pids = erlang:processes(),
    Context = context(Request, Children, lists:usort(OldFuns ++ KeptFuns)),
    Holders = [One || #{holders := Candidates} <- [Request], One <- relupd_holders:find(Candidates, Context#context.replaced)],
    Tally = sample([{Pid, first} || Pid <- Pids, Pid =/= self()], 1, Context, add(Holders ++ Found, #{})),
    InTables = in_tables(Context),
    Unrun = [{unrun, Module, Name, Arity} || {Module, Name, Arity} <- relupd_coverage:unrun(maps:get(functions, Request, []), ?PATIENCE_MS)],
    maps:to_list(add(Unrun ++ InTables, Tally)).

context(#{changed := Changed, watched := Watched, shapes := Shapes, loops := Loops, platform := Platform,
          near := Near, changed_funs := ChangedFuns, timed := Timed} = Request, Children, Funs) ->
    Own = [{Module, Application} || {Application, _, _} <- application:loaded_applications(), not lists:member(Application, Platform),
                                    {ok, Modules} <- [application:get_key(Application, modules)], Module <- Modules],
    Restarted = [{Pid, child} || Child <- Children, Pid <- relupd_children:processes(Child)],
    Set = fun(Keys) -> maps:from_keys(Keys, true) end,
    #context{changed = Set(Changed),
             watched = Set(Watched),
             supervisors = case Request of
                 #{supervisors := true} when Watched =/= [] -> Set(relupd_children:supervisors());
                 #{} -> unwanted
             end,
             own = maps:from_list(Own),
             loops = Set(Loops),
             search = search_for(Shapes, Funs, Near),
             search_of_connections = search_for(Shapes -- maps:get(outdated, Request, []), Funs, Near),
             near = Near,
             stack_funs = Set(ChangedFuns ++ lists:filter(fun erlang:check_old_code/1, Changed)),
             near_funs = Set([Name || Module <- Funs, Name <- maps:get(Module, Near, [])]),
             recursive = case Request of #{recursive := Functions} -> Set(Functions); #{} -> all end,
             uninterruptible = maps:get(uninterruptible, Request, all),
             timed = Set(Timed),
             replaced = maps:from_list(relupd_connections:find(Request) ++ Restarted),
             holder_frames = relupd_holders:frames(maps:get(holders, Request, []), maps:get(bystanders, Request, [])),
             jobs = jobs(Request),
             until = relupd_sys:now_ms() + ?TOTAL_MS}.

jobs(#{jobs := Description}) ->
    Rules = relupd_jobs:rules(Description),
    maps:map(fun(_Pid, Job) -> {Job, Rules} end, relupd_jobs:processes(Description));
jobs(#{}) ->
    #{}.

search_for([], [], _Near) -> none;
search_for(Shapes, Funs, Near) -> relupd_terms:search(Shapes, Funs, Near).

%% Pending are the processes that need another look, each with what has been true of it all along.
-spec sample([{pid(), first | second | [tuple()]}], pos_integer(), #context{}, tally()) -> tally().
sample(Pending, Number, Context, Tally) ->
    IsLast = Number >= ?SAMPLES orelse (Number >= 3 andalso length(Pending) > ?CROWD),
    case in_batches(Pending, IsLast, Context, [], Tally) of
        {[], Done} -> Done;
        {Again, Next} -> timer:sleep(?SAMPLE_MS), sample(Again, Number + 1, Context, Next)
    end.

in_batches([], _IsLast, _Context, Again, Tally) ->
    {Again, Tally};
in_batches(Pending, IsLast, Context, Again, Tally) ->
    {Now, Later} = split(?BATCH, Pending),
    Described = described([One || {Pid, _} = One <- Now, may_matter(Pid, Context)], Context#context.loops),
    Suspects = [Process || IsLast, {Process, Before} <- Described, may_be_stuck(Process, Before, Context)],
    Responsive = responsive(Suspects, Context),
    Looks = [case is_map_key(Pid, Responsive) of
                 true -> {[], {ask, Process#{kind := server}}};
                 false -> look_unless_job(Process, Before, IsLast, Context)
             end || {#{pid := Pid} = Process, Before} <- Described],
    Found = [One || {Some, _Next} <- Looks, One <- Some] ++ in_states([Process || {_, {ask, Process}} <- Looks], Context),
    in_batches(Later, IsLast, Context, [Next || {_, {again, Next}} <- Looks] ++ Again, add(Found, Tally)).

%% A server under load is inside a callback in every sample, like one that loops there. Only a reply tells them apart.
responsive(Processes, #context{until = Until} = Context) ->
    Requests = [{Pid, {debug, {statistics, get}}} || #{pid := Pid} = Process <- Processes, can_be_asked(Process, Context)],
    {Replies, _Late} = relupd_sys:ask(Requests, ?PATIENCE_MS, Until),
    maps:from_list(Replies).

%% A receive in a callback could take the message. A server in a changed function that calls itself would not reply.
can_be_asked(_Process, #context{uninterruptible = all}) ->
    false;
can_be_asked(#{pid := Pid, module := Module, dictionary := Dictionary} = Process, Context) ->
    case erlang:process_info(Pid, [current_function, status]) of
        [{_, Function}, {_, Status}] ->
            relupd_sys:is_server(relupd_sys:initial_call(Pid, Dictionary))
                andalso not lists:member(Module, Context#context.uninterruptible)
                andalso relupd_sys:waits_for([Function], Status) =/= message
                andalso in_recursion(Process, Context) =:= [];
        undefined ->
            false
    end.

%% Whether it would stand in the way of this upgrade if it never left its callback.
may_be_stuck(_Process, [_Finding | _], _Context) -> true;
may_be_stuck(#{module := Module}, _Before, #context{changed = Changed}) -> is_map_key(Module, Changed).

%% process_info/2 waits for the other process. With one question at a time, its scheduler and ours would wake each other
%% for every process, which costs five times as much as the answer.
described([], _Loops) ->
    [];
described(Pending, Loops) ->
    {Asker, {Part, Rest}} = {self(), split(?PART, Pending)},
    Describe = fun() -> [{Process, Before} || {Pid, Before} <- Part, #{} = Process <- [relupd_sys:describe(Pid, Loops)]] end,
    %% An uncaught error would be logged, and count as a crash of the app.
    {Worker, Monitor} = spawn_monitor(fun() -> Asker ! {self(), try {ok, Describe()} catch error:Error -> {error, Error} end} end),
    Others = described(Rest, Loops),
    receive
        {Worker, {ok, Some}} -> erlang:demonitor(Monitor, [flush]), Some ++ Others;
        {Worker, {error, Reason}} -> error(Reason);
        {'DOWN', Monitor, process, Worker, Reason} -> exit(Reason)
    end.

split(Size, List) ->
    try lists:split(Size, List) catch error:badarg -> {List, []} end.

may_matter(Pid, #context{search = none, watched = Watched, replaced = Replaced}) when map_size(Watched) =:= 0 ->
    is_map_key(Pid, Replaced) orelse not relupd_sys:is_idle(Pid);
may_matter(_Pid, _Context) ->
    true.

look_unless_job(#{pid := Pid} = Process, Before, IsLast, #context{jobs = Jobs} = Context) ->
    case [{job, erlang:phash2(Job), relupd_jobs:conflict(Pid, Rules)} || #{Pid := {Job, Rules}} <- [Jobs]] of
        [{job, _Id, Conflict}] = Found when Conflict =/= none -> {Found, done};
        _ -> look(Process, Before, IsLast, Context)
    end.

%% What one look at a process shows, and what to do with it next.
look(#{pid := Pid} = Process, _Before, _IsLast, #context{replaced = Replaced}) when is_map_key(Pid, Replaced) ->
    case map_get(Pid, Replaced) of
        view -> {[{view}], done};
        channel -> {[{channel}], done};
        child -> {[{restarted, Module} || Module <- names(Process)], done}
    end;
look(#{pid := Pid, dictionary := Dictionary} = Process, first, IsLast, Context) ->
    Watched = [Module || Module <- names(Process), is_map_key(Module, Context#context.watched)],
    Counted = [{process, Module} || Module <- Watched]
        ++ [{started_later, Module} || Module <- Watched, not relupd_boot:knows(Pid)]
        ++ [{unsupervised, Module} || Module <- Watched, #{} = Supervisors <- [Context#context.supervisors],
                                      {parent, Parent} <- [erlang:process_info(Pid, parent)], not is_map_key(Parent, Supervisors)]
        ++ [{unconvertible, Module} || Module <- Watched, is_wrapped(Module, Process)],
    Held = [One || Dictionary =/= [], Query <- query(Process, Context),
                   One <- held(other_holder(Process, Context), names(Process), relupd_terms:find(Dictionary, shared, Query), Context)],
    {Found, Next} = case map_get(kind, Process) =:= other andalso not relupd_boot:knows(Pid) of
        %% Most of these handle one request, and are gone by the next look.
        true -> {[], {again, {Pid, second}}};
        false -> look(Process, second, IsLast, Context)
    end,
    {Counted ++ Held ++ Found, Next};
look(#{pid := Pid, kind := server} = Process, Before, IsLast, Context) ->
    Stayed = [One || One <- in_recursion(Process, Context), Before =:= second orelse lists:member(One, Before)],
    %% One that was seen waiting inside a callback may only be computing before it waits there again.
    case Stayed =:= [] andalso (Before =:= second orelse relupd_sys:is_between_messages(Pid)) of
        true -> {[], {ask, Process}};
        false when IsLast -> {Stayed ++ opaque(Process, Context), done};
        false -> {[], {again, {Pid, Stayed}}}
    end;
look(#{pid := Pid, kind := Kind} = Process, Before, IsLast, Context) ->
    case {Kind, [One || One <- on_stack(Process, Context), Before =:= second orelse lists:member(One, Before)]} of
        {special, []} -> {[], {ask, Process}};
        {other, []} -> {opaque(Process, Context), done};
        {_, Stayed} when IsLast -> {Stayed ++ opaque(Process, Context), done};
        {_, Stayed} -> {[], {again, {Pid, Stayed}}}
    end.

%% A callback that loops by computing, or by calling other servers, never shows as waiting.
in_recursion(#{pid := Pid, is_idle := IsIdle}, #context{changed = Changed, recursive = Recursive}) ->
    lists:usort([{loop, Module} || is_map(Recursive), not IsIdle,
                                   {_, Trace} <- [erlang:process_info(Pid, current_stacktrace)], {Module, Name, Arity, _} <- Trace,
                                   is_map_key(Module, Changed), is_map_key(relupd_boot:enclosing({Module, Name, Arity}), Recursive)]).

%% The changed modules that a process is not likely to leave, and the closures that may be or hide an outdated fun.
on_stack(#{pid := Pid, kind := Kind, module := Initial, stack := Modules}, Context) ->
    #context{changed = Changed, recursive = Recursive, own = Own, stack_funs = StackFuns, near_funs = NearFuns} = Context,
    {Frames, Closures} = case Kind =:= special orelse relupd_stack:read(Pid) of
        {_, _} = Whole -> Whole;
        true -> {[{Module, unknown, 0} || Module <- Modules], []};
        too_large -> {[{Module, unknown, 0} || Module <- Modules], [Initial | Modules]}
    end,
    %% A process that is as old as the app is no request.
    Stays = fun({_, Name, _} = Frame) ->
        Recursive =:= all orelse Name =:= unknown orelse relupd_boot:knows(Pid) orelse is_map_key(relupd_boot:enclosing(Frame), Recursive)
    end,
    Involved = [Module || Module <- lists:usort([Initial | Closures] ++ [Module || {Module, _, _} <- Frames]), is_map_key(Module, Own)],
    Place = {process, hd([Module || Module <- [Initial | Modules], is_map_key(Module, Own)] ++ [Initial])},
    %% Phoenix answers a long poll before any plug runs, so the app has put no fun into the closures on that stack.
    IsLongPoll = lists:member('Elixir.Phoenix.Transports.LongPoll', Modules),
    Wrappers = [Name || Module <- Closures, Name <- [Module | [map_get(Module, Own) || is_map_key(Module, Own)]]]
        ++ [elixir || Involved =:= [], Closures -- ['Elixir.Enum', 'Elixir.Stream'] =/= Closures],
    lists:usort([{loop, Module} || {Module, _, _} = Frame <- Frames, is_map_key(Module, Changed), Stays(Frame)]
                ++ [One || Kind =/= special, One <- relupd_holders:on_stack(Frames, Closures, Context#context.holder_frames)]
                ++ [{stack_fun, Module, Place} || Closures =/= [], Module <- Involved, is_map_key(Module, StackFuns)]
                ++ [{closure, Name, Place} || not IsLongPoll, Name <- Wrappers, is_map_key(Name, NearFuns)]).

names(#{module := Module, name := Name}) ->
    [Module | [Name || is_atom(Name), Name =/= Module]].

%% Whether the process belongs to the module, but is not a generic server with it as the callback module.
is_wrapped(Module, #{module := Module, started_in := init, kind := Kind}) ->
    Kind =:= special orelse not relupd_sys:is_server({Module, init, 1});
is_wrapped(Module, #{name := Name}) ->
    Name =:= Module.

opaque(#{module := Module, stack := Stack}, #context{own = Own}) ->
    lists:sublist([{opaque, One} || One <- [Module | Stack], is_map_key(One, Own)], 1).

%% Empty if there is nothing to find in this process. The two of OTP list every module and directory.
query(#{name := Name, module := Module, started_in := StartedIn} = Process, Context) ->
    Search = case lists:member(StartedIn, [mount, join]) andalso relupd_sys:is_server({Module, StartedIn, 3}) of
        true -> Context#context.search_of_connections;
        false -> Context#context.search
    end,
    [Query || Search =/= none, Name =/= release_handler, Name =/= application_controller,
              Query <- [relupd_terms:query(names(Process), Search)], Query =/= none].

%% A message would restart an idle timeout, and a search could make a large process collect its heap.
in_states(Processes, #context{timed = Timed, until = Until} = Context) ->
    Tag = make_ref(),
    MayHold = fun({#{pid := Pid}, Query, _}) -> relupd_stack:may_hold(Pid, relupd_terms:needles(Query)) end,
    %% Most of many processes are alike, and get the same request.
    Alike = maps:groups_from_list(fun(#{module := Module, name := Name, kind := Kind, started_in := In}) -> {Module, Name, Kind, In} end,
                                  Processes),
    Wanted = [{Process, Query, Request}
              || [#{module := Module} = First | _] = Group <- maps:values(Alike), Query <- query(First, Context),
                 Request <- [search(Tag, First, Query, Context)],
                 Process <- Group, not is_map_key(Module, Timed) orelse MayHold({Process, Query, Request})],
    {Large, Small} = lists:partition(fun({#{is_large := IsLarge}, _, _}) -> IsLarge end, Wanted),
    {_Replies, Silent} = relupd_sys:ask([{Pid, Request} || {#{pid := Pid}, _, Request} <- Small], ?PATIENCE_MS, Until),
    Late = [Process || {#{pid := Pid} = Process, _, _} = One <- Small, lists:member(Pid, Silent), MayHold(One)],
    Results = [{holder(Process, Context), names(Process), [too_large]} || {Process, _, _} <- Large] ++ relupd_sys:received(Tag),
    [One || #{pid := Pid} = Process <- Late, Name <- [relupd_processes:printed(relupd_processes:name(Pid))],
            One <- [{late, Name} | unsearched(names(Process), {late, Name}, Context)]]
        %% A server that never gets back to its messages loops in one of its callbacks.
        ++ [{loop, Module} || #{module := Module} <- Late, is_map_key(Module, Context#context.changed), Context#context.recursive =:= all]
        ++ [One || {Holder, Names, Findings} <- Results, One <- held(Holder, Names, Findings, Context)].

%% Only these have a code_change that could convert the state.
holder(#{kind := server, module := Module, started_in := init}, _Context) -> {state, Module};
holder(Process, Context) -> other_holder(Process, Context).

other_holder(#{module := Module}, #context{own = Own}) when is_map_key(Module, Own) -> {process, Module};
other_holder(_Process, _Context) -> process.

%% The request is copied into each process, so it captures as little as it can.
search(Tag, #{module := Module} = Process, Query, #context{near = Near} = Context) ->
    {Asker, Holder, Names} = {self(), holder(Process, Context), names(Process)},
    Related = [Module | [Changed || {Changed, Neighbors} <- maps:to_list(Near), lists:member(Module, Neighbors)]],
    Compact = relupd_terms:for_states(Query),
    relupd_sys:inside(fun(State) ->
        Findings = relupd_terms:find_in_state(State, Related, Compact),
        _ = [Asker ! {Tag, {Holder, Names, Findings}} || Findings =/= []],
        %% An idle process would keep the heap that the search has grown, and a VM may have a million of them.
        {_, Words} = erlang:process_info(self(), total_heap_size),
        Words > ?SMALL_HEAP_WORDS orelse erlang:garbage_collect()
    end).

in_tables(#context{search = none}) ->
    [];
in_tables(#context{search = Search, replaced = Replaced, loops = Loops, until = Until} = Context) ->
    Owners = fun(Pid) ->
        case is_map_key(Pid, Replaced) orelse relupd_sys:describe(Pid, Loops) of
            #{kind := Kind} = Owner -> {names(Owner), Kind};
            _ReplacedOrGone -> ignored
        end
    end,
    [One || {Holder, Names, Findings} <- relupd_tables:search(Search, Owners, Until),
            One <- held(Holder, Names, Findings, Context)].

held(Holder, Names, Findings, Context) ->
    lists:append([case Finding of
                      {shape, Id} -> [{shape, Id, Holder}];
                      {function, Module, Name, Md5} -> [{function, Module, Name, Md5 =/= loaded_md5(Module), Holder}];
                      Skipped -> [{Skipped, Holder} | unsearched(Names, {Skipped, Holder}, Context)]
                  end || Finding <- Findings]).

unsearched(Names, Why, #context{own = Own}) ->
    [{unsearched, Name, Why} || Name <- Names ++ [map_get(Module, Own) || Module <- Names, is_map_key(Module, Own)], is_atom(Name)].

loaded_md5(Module) ->
    erlang:module_loaded(Module) andalso erlang:get_module_info(Module, md5).

add(Found, Tally) ->
    lists:foldl(fun(One, Acc) -> maps:update_with(One, fun(Count) -> Count + 1 end, 1, Acc) end, Tally, Found).
