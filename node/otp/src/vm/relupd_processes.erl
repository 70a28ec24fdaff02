%% What the processes of this VM are in the middle of, found out without harm.
%%
%% Processes are asked by processes of our own, which give up after a time: whoever answers late, wrongly or never
%% troubles nobody. The answer is then unknown, which is no reason to kill or to wait for ever. Nobody is asked who would not
%% be asked by OTP's release handler, too (release_handler_1:get_supervised_procs/0), nor for more than that needs: only
%% supervisors are asked for their children, as any other process may die of that question, and for their status, which
%% copies all that a process holds.
-module(relupd_processes).
-export([unanswering/2, children/1, not_started/3, lingering/1, hold/1, release/1, name/1, printed/1]).

%% Processes that are asked at one time; as many as OTP's own code purger asks.
-define(AT_ONCE, 256).
%% For all processes to say whether they run old code, and for a supervisor to name its children. One that is in a long
%% native call says nothing until it returns.
-define(CODE_PATIENCE_MS, 5000).
%% Tries to meet a process where it has to be; the first or second succeeds.
-define(HOLD_TRIES, 1000).

%% ---- who would not let itself be suspended

%% Who would spoil a hot upgrade that suspends the processes of these modules, and why; in front, how many were asked.
%% Each question may take so long. After three times that the first fault is enough.
%% A reason is either text to display, or `suspended`, on which the daemon acts.
unanswering([], _Patience) ->
    {0, []};
unanswering(Modules, Patience) ->
    Limits = #{modules => Modules, patience => Patience, until => now_ms() + 3 * Patience},
    Tops = [{top, Application} || {Application, _, _} <- application:which_applications()],
    {Asked, Faults} = descend(Tops, 0, [], Limits),
    {Asked, Faults}.

%% Level by level: the processes of one level are asked side by side, each of them two questions at the most.
descend([], Asked, Faults, _Limits) ->
    {Asked, lists:reverse(Faults)};
descend(Level, Asked, Faults, Limits = #{patience := Patience, until := Until}) ->
    {Workers, Others} = lists:partition(fun(Who) -> element(1, Who) =:= workers end, Level),
    Answers = side_by_side([fun() -> look(Who, Limits) end || Who <- Others], 2 * Patience),
    Found = [{Who, case Answer of {ok, Seen} -> Seen; unknown -> <<"does not answer">> end}
             || {Who, Answer} <- lists:zip(Others, Answers)],
    Next = lists:append([Children || {_, Children} <- Found, is_list(Children)]),
    Plain = lists:append([Some || {workers, Some} <- Workers]),
    Bad = [{who(Who), Why} || {Who, Why} <- Found ++ ping(Plain, Patience), is_binary(Why) orelse Why =:= suspended],
    IsLate = now_ms() >= Until andalso Bad ++ Faults =/= [],
    descend([Child || Child <- Next, not IsLate], Asked + length(Others) + length(Plain), lists:reverse(Bad, Faults), Limits).

%% Workers may be very many, so one process asks them all, with the smallest of system messages: the release handler sends
%% `suspend`, and has the same answer. The first batch with a fault is enough. Late answers go to a process that has ended.
ping([], _Patience) ->
    [];
ping(Workers, Patience) ->
    {Now, Later} = split(?AT_ONCE, Workers, []),
    case side_by_side([fun() -> ping_batch(Now, now_ms() + Patience) end], 2 * Patience) of
        [{ok, []}] -> ping(Later, Patience);
        [{ok, Faults}] -> Faults;
        [unknown] -> [{worker(hd(Now)), unfit(unknown)}]
    end.

ping_batch(Workers, Until) ->
    Asked = [begin
                 Monitor = erlang:monitor(process, Pid),
                 Pid ! {system, {self(), Monitor}, {debug, {statistics, get}}},
                 {Monitor, Worker}
             end || Worker <- Workers, {_, _, Pid, _} <- [worker(Worker)]],
    [{worker(Worker), unfit(Why)} || {Monitor, Worker} <- Asked, Why <- pong(Monitor, element(3, worker(Worker)), Until)].

pong(Monitor, Pid, Until) ->
    receive
        {Monitor, {ok, _}} ->
            case erlang:process_info(Pid, current_function) of {_, {sys, _SuspendLoop, _}} -> [suspended]; _ -> [] end;
        {Monitor, _Nonsense} -> [unknown];
        {'DOWN', Monitor, process, Pid, _Ended} -> []
    after max(0, Until - now_ms()) -> [unknown]
    end.

%% One without a name is only its pid, to keep long lists small.
worker(Pid) when is_pid(Pid) -> {worker, undefined, Pid, []};
worker({Name, Pid}) -> {worker, Name, Pid, []}.

who({top, Application}) -> <<"the top process of ", (printed(Application))/binary>>;
who({_Kind, Name, Pid, _Modules}) when is_pid(Name); Name =:= undefined -> printed(name(Pid));
who({_Kind, Name, _Pid, _Modules}) -> printed(Name).

%% The children that are to be asked next, or what is wrong.
look({top, Application}, Limits) ->
    %% application:get_supervisor/1 is there from OTP 26 on only.
    case application_controller:get_master(Application) of
        Master when is_pid(Master) ->
            {Top, _Module} = application_master:get_child(Master),
            children(Top, top, Limits);
        undefined ->
            []
    end;
look({supervisor, _Name, Pid, _Modules}, Limits) ->
    children(Pid, declared, Limits);
look({declared_worker, _Name, Pid, _Modules}, Limits) ->
    case below(Pid, Limits) of
        [] -> [];
        Missed -> iolist_to_binary(["is a supervisor and declared a worker, so OTP changes nobody below it: ",
                                    lists:join(", ", lists:usort(Missed))])
    end;
look({worker, _Name, Pid, dynamic}, #{patience := Patience}) ->
    case proc_lib:initial_call(Pid) of
        {gen_event, _, _} ->
            %% The release handler's own question.
            try gen:call(Pid, self(), get_modules, Patience) of _Modules -> []
            catch exit:{timeout, _} -> unfit(unknown); exit:_Ended -> []
            end;
        false ->
            [];
        _Other ->
                        <<"is declared `modules => dynamic`, and is no gen_event">>
    end.

children(Pid, Kind, Limits = #{modules := Modules}) ->
    case which_children(Pid, Kind, Limits) of
        {_Callback, Children} -> relevant(Children, Modules, #{}, [], []);
        Unfit -> Unfit
    end.

%% All children of a supervisor, with its own module, or what is wrong.
which_children(Pid, Kind, Limits = #{patience := Patience}) ->
    case status(Pid, Limits) of
        {running, Behaviour, Details = {Dictionary, _}} ->
            case is_supervisor(Behaviour, Details, Kind) of
                true ->
                    try gen_server:call(Pid, which_children, Patience) of
                        Children when is_list(Children) -> {callback(Dictionary), Children};
                        _Other -> <<"does not say which children it has">>
                    catch
                        exit:{timeout, _} -> <<"does not say which children it has">>;
                        exit:_Ended -> []
                    end;
                false ->
                    <<"is no supervisor">>
            end;
        Other ->
            unfit(Other)
    end.

%% Known remembers what each list of modules means, because thousands of children share one.
relevant([], _Changed, _Known, Workers, Others) ->
    [{workers, lists:reverse(Workers)} | lists:reverse(Others)];
relevant([{Name, Pid, Type, Modules} | Rest], Changed, Known, Workers, Others)
  when is_pid(Pid), Type =:= supervisor orelse (Type =:= worker andalso Modules =:= dynamic) ->
    relevant(Rest, Changed, Known, Workers, [{Type, Name, Pid, Modules} | Others]);
relevant([{Name, Pid, worker, Modules} | Rest] = All, Changed, Known, Workers, Others) when is_pid(Pid), is_list(Modules) ->
    case Known of
        #{Modules := {NamesSupervisor, Changes}} ->
            %% Few workers name a module of a supervisor, and only of those it is looked up how they began.
            Declared = [{declared_worker, Name, Pid, Modules} || NamesSupervisor, began_as_supervisor(Pid)],
            Worker = [case Name of undefined -> Pid; _ -> {Name, Pid} end || Changes],
            relevant(Rest, Changed, Known, Worker ++ Workers, Declared ++ Others);
        #{} ->
            Meaning = {lists:any(fun is_supervisors/1, Modules), Modules -- Changed =/= Modules},
            relevant(All, Changed, Known#{Modules => Meaning}, Workers, Others)
    end;
relevant([_NotStarted | Rest], Changed, Known, Workers, Others) ->
    relevant(Rest, Changed, Known, Workers, Others).

is_supervisors(Module) ->
    erlang:function_exported(Module, init, 1) andalso
        lists:any(fun({Key, Names}) -> (Key =:= behaviour orelse Key =:= behavior) andalso
                                           (lists:member(supervisor, Names) orelse lists:member('Elixir.Supervisor', Names))
                  end, Module:module_info(attributes)).

began_as_supervisor(Pid) ->
    case proc_lib:translate_initial_call(Pid) of {supervisor, _, 1} -> true; _ -> false end.

callback(Dictionary) ->
    case lists:keyfind('$initial_call', 1, Dictionary) of {_, {supervisor, Module, 1}} -> Module; _ -> undefined end.

%% Whom OTP would change, were it to look there.
below(Pid, Limits) ->
    case children(Pid, declared, Limits) of
        Children when is_list(Children) ->
            lists:append([case Child of
                              {worker, _, _, dynamic} -> [];
                              {workers, Workers} -> [printed(name(element(3, worker(Worker)))) || Worker <- Workers];
                              {_Supervisor, _, Next, _} -> below(Next, Limits)
                          end || Child <- Children]);
        _Unfit ->
            []
    end.

%% ---- whom a new specification does not start

%% Which children the supervisors of these modules have: each supervisor with its module and what it says.
children(Modules) ->
    case lists:any(fun is_supervisors/1, Modules) of
        true ->
            Tops = [application_master:get_child(Master) || {Application, _, _} <- application:which_applications(),
                                                            Master <- [application_controller:get_master(Application)],
                                                            is_pid(Master)],
            children_of([{Top, top} || {Top, _} <- Tops], #{modules => Modules, patience => ?CODE_PATIENCE_MS}, #{});
        false ->
            #{}
    end.

children_of([], _Limits, Found) ->
    Found;
children_of([{Pid, Kind} | Others], Limits = #{modules := Modules}, Found) ->
    case which_children(Pid, Kind, Limits) of
        {Callback, Children} ->
            Next = [{Child, declared} || {_, Child, supervisor, _} <- Children, is_pid(Child)],
            Seen = [{Pid, {Callback, [{Id, Child} || {Id, Child, _, _} <- Children]}} || lists:member(Callback, Modules)],
            children_of(Next ++ Others, Limits, maps:merge(Found, maps:from_list(Seen)));
        _Unfit ->
            children_of(Others, Limits, Found)
    end.

%% Children that a supervisor has got to know, and that do not run. One that was known before may have ended as it should, and
%% one that was started may have said `ignore`.
not_started(Before, After, Started) ->
    [iolist_to_binary([printed(Id), " of ", printed(Module)])
     || {Pid, {Module, Children}} <- maps:to_list(After), {ok, {_, Known}} <- [maps:find(Pid, Before)],
        {Id, undefined} <- Children, not lists:keymember(Id, 1, Known), not lists:member(Id, Started)].

unfit(ended) -> [];
unfit(suspended) -> suspended;
unfit(unknown) -> <<"does not answer">>.

%% What a process says to the question with which OTP begins, too. Sessions end at any time, and are no loss.
status(Pid, #{patience := Patience}) ->
    try sys:get_status(Pid, Patience) of
        {status, _, {module, Behaviour}, [Dictionary, running, _, _, Misc]} -> {running, Behaviour, {Dictionary, Misc}};
        {status, _, {module, _}, [_, suspended | _]} -> suspended;
        _Nonsense -> unknown
    catch
        exit:{timeout, _} -> unknown;
        exit:_Ended -> ended
    end.

%% OTP's supervisors say so in their status. Others are told by the module that they began in: supervisor2, for one,
%% has supervisor's functions. A special process that is declared a supervisor is believed, as ranch's are.
is_supervisor(Behaviour, {Dictionary, Misc}, Kind) ->
    Says = is_list(Misc) andalso lists:keymember(supervisor, 1, Misc),
    Began = case is_list(Dictionary) andalso lists:keyfind('$initial_call', 1, Dictionary) of
        {_, {Module, _, _}} when is_atom(Module) -> Module;
        _ -> undefined
    end,
    IsLike = lists:member(Began, [supervisor, supervisor_bridge]) orelse
        erlang:function_exported(Began, which_children, 1),
    IsGeneric = lists:member(Behaviour, [gen_server, gen_statem, gen_fsm, gen_event]),
    Says orelse IsLike orelse (Kind =:= declared andalso not IsGeneric).

%% ---- who runs old code

%% Modules of which somebody runs old code, and who does: the next load of the module kills him. A process that goes on by
%% calling funs, as busy websockets of cowboy do, is in no code at all at some moments: one look may miss it.
lingering(Modules) ->
    [{Module, Runners} || Module <- Modules, erlang:check_old_code(Module), Runners <- [runners(Module)], Runners =/= []].

%% Those that say so, and those that do not say.
runners(Module) ->
    Others = [Pid || Pid <- erlang:processes(), Pid =/= self()],
    runners(Module, make_ref(), Others, #{}, now_ms() + ?CODE_PATIENCE_MS, []).

runners(_Module, _Tag, [], Asked, _Until, Found) when map_size(Asked) =:= 0 ->
    Found;
runners(Module, Tag, [Pid | Others], Asked, Until, Found) when map_size(Asked) < ?AT_ONCE ->
    async = erlang:check_process_code(Pid, Module, [{async, {Tag, Pid}}]),
    runners(Module, Tag, Others, Asked#{Pid => asked}, Until, Found);
runners(Module, Tag, Others, Asked, Until, Found) ->
    receive
        {check_process_code, {Tag, Pid}, Runs} ->
            runners(Module, Tag, Others, maps:remove(Pid, Asked), Until, [Pid || Runs =:= true] ++ Found)
    after max(0, Until - now_ms()) ->
        maps:keys(Asked) ++ Others ++ Found
    end.

%% ---- code that is about to be replaced

%% Keeps the code of these modules from being purged once it is old, until it is released.
%%
%% The release handler purges each module softly as soon as it has loaded its successor. That spares who is in old code,
%% but takes the funs away from who is just calling one (erts_code_purger:pending_purge_lambda/3, badfun). While one
%% process stands in the old code nothing is purged; so one of our own stands there, suspended on its way into
%% module_info/0, which every module has. What is old already is purged first, while nobody is suspended for it.
hold(Modules) ->
    [Holder || Module <- Modules, erlang:module_loaded(Module), code:soft_purge(Module),
               Holder <- holder(Module, ?HOLD_TRIES)].

%% Where their owner dies first they go on, and soon end by themselves.
release(Holders) ->
    [exit(Holder, kill) || Holder <- Holders],
    ok.

holder(Module, Tries) ->
    Owner = self(),
    stand(spawn(fun() -> visit(Module, Owner) end), Module, Tries).

%% Each call of a process that has used up its reductions is a place where it waits for its turn.
%% The visits have no limit: on another scheduler, any number of them may pass before the owner runs again.
visit(Module, Owner) ->
    erlang:bump_reductions(1000000),
    _ = Module:module_info(),
    is_process_alive(Owner) andalso visit(Module, Owner).

stand(Holder, Module, Tries) ->
    try
        true = erlang:suspend_process(Holder),
        case erlang:process_info(Holder, current_function) of
            {current_function, {Module, module_info, 0}} ->
                [Holder];
            _Elsewhere when Tries > 0 ->
                erlang:resume_process(Holder),
                erlang:yield(),
                stand(Holder, Module, Tries - 1)
        end
    catch
        %% It has ended, or is never met there: then it is as without it.
        error:_ -> exit(Holder, kill), []
    end.

%% ---- for all of them

%% Asks each question in a process of its own, so many at one time, and gives up on those that are not answered in time.
side_by_side([], _Patience) ->
    [];
side_by_side(Questions, Patience) ->
    {Now, Later} = split(?AT_ONCE, Questions, []),
    at_once(Now, Patience) ++ side_by_side(Later, Patience).

split(Count, [First | Rest], Taken) when Count > 0 -> split(Count - 1, Rest, [First | Taken]);
split(_Count, Rest, Taken) -> {lists:reverse(Taken), Rest}.

at_once(Questions, Patience) ->
    Until = now_ms() + Patience,
    Asked = [spawn_monitor(fun() -> exit({answer, Question()}) end) || Question <- Questions],
    [receive
         {'DOWN', Monitor, process, Pid, {answer, Answer}} -> {ok, Answer};
         {'DOWN', Monitor, process, Pid, _Crashed} -> unknown
     after max(0, Until - now_ms()) ->
         erlang:demonitor(Monitor, [flush]),
         exit(Pid, kill),
         unknown
     end || {Pid, Monitor} <- Asked].

now_ms() ->
    erlang:monotonic_time(millisecond).

name(Pid) when is_pid(Pid) ->
    case erlang:process_info(Pid, registered_name) of
        {registered_name, Name} -> {Pid, Name};
        _NoNameOrGone -> Pid
    end;
name(Other) ->
    Other.

%% As text of bounded depth: a reason may hold the whole state of a process.
printed(Term) ->
    unicode:characters_to_binary(io_lib:format("~0tP", [Term, 20])).
