%% Tells from its stack whether a process is in the middle of work that could run two versions of the code.
-module(relupd_work).
-export([rules/2, refresh/3, working/1, describe/1, function/1, depth/0]).
-export_type([work/0, rules/0, look/0, looks/0]).

%% The VM reports no more frames than this without also printing the terms on the stack.
-define(DEPTH, 64).
%% A longer mailbox is not copied.
-define(MAX_MESSAGES, 100).

%% The daemon describes the first four as fields of `Work`.
-type work() :: #{functions := #{module() => [atom()]},
                  loops := [mfa()],
                  dispatchers := #{module() => [atom()]},
                  receivers := [module()],
                  %% The modules with a changed fun.
                  funs := [module()],
                  atom() => term()}.

-record(rules, {frames :: #{{module(), atom()} => work | dispatcher},
                loops :: #{mfa() => true},
                system_loops :: relupd_sys:loops(),
                receivers :: [module()],
                funs :: [module()]}).
-opaque rules() :: #rules{}.

-type state() :: {working, Frames :: [mfa()] | {closure, module()} | mail | unreadable}
                 %% It may be on its way from one callback to the next, or has not run yet.
               | passing
                 %% A server or a special process between two messages.
               | idle
                 %% A loop that may begin such work, between two rounds.
               | looping
               | accepting
               | unrelated.
-type look() :: #{state := state(),
                  %% Its initial call, which processes of one kind share.
                  origin := {module(), atom(), term()},
                  waits_for := relupd_sys:wait(),
                  %% A hash of its frames, with their lines.
                  position := integer(),
                  %% The look is valid while the process has no more reductions than this.
                  reductions := integer()}.
-type looks() :: #{pid() => look()}.

%% `backtrace_depth` must have this value during a refresh.
-spec depth() -> pos_integer().
depth() ->
    ?DEPTH.

-spec rules(work(), SystemLoops :: [mfa()]) -> rules().
rules(#{functions := Functions, loops := Loops, dispatchers := Dispatchers, receivers := Receivers, funs := Funs}, SystemLoops) ->
    #rules{frames = maps:merge(maps:from_keys(frames(Dispatchers), dispatcher), maps:from_keys(frames(Functions), work)),
           loops = maps:from_keys(Loops, true),
           system_loops = maps:from_keys(SystemLoops, true),
           receivers = Receivers,
           funs = Funs}.

frames(Functions) ->
    [{Module, Name} || {Module, Names} <- maps:to_list(Functions), Name <- Names ++ funs_in(Module, Names)].

funs_in(Module, Names) ->
    Prefixes = ["-" ++ atom_to_list(Name) ++ "/" || Name <- Names],
    [Name || erlang:module_loaded(Module), {Name, _Arity} <- erlang:get_module_info(Module, functions),
             "-" ++ _ = Text <- [atom_to_list(Name)], lists:any(fun(Prefix) -> lists:prefix(Prefix, Text) end, Prefixes)].

%% Looks at the processes that have run since their last look. Asking for reductions does not wake a process, and takes a
%% twentieth of the time.
-spec refresh([pid()], looks(), rules()) -> looks().
refresh(Pids, Looks, Rules) ->
    maps:from_list([{Pid, with_mail(Pid, Look, Rules)} || Pid <- Pids, #{} = Look <- [current(Pid, Looks, Rules)]]).

current(Pid, Looks, Rules) ->
    case {erlang:process_info(Pid, [reductions, status]), Looks} of
        {undefined, _} -> gone;
        {[{_, Reductions}, _], #{Pid := #{reductions := Valid} = Look}} when Reductions =< Valid -> Look;
        {[{_, Reductions}, {_, Status}], _} -> look(Pid, Reductions, Status, maps:get(Pid, Looks, none), Rules)
    end.

look(Pid, Reductions, Status, Previous, Rules) ->
    case erlang:process_info(Pid, [current_stacktrace, dictionary]) of
        [{_, Trace}, {_, Dictionary}] ->
            Frames = [{Module, Name, Arity} || {Module, Name, Arity, _Location} <- Trace],
            Origin = relupd_sys:initial_call(Pid, Dictionary),
            Position = erlang:phash2(Trace),
            Wait = case Previous of
                %% A suspension hides whether it waits, and any question about it counts as running.
                #{position := Position, waits_for := Before} when Status =:= suspended -> Before;
                _ -> relupd_sys:waits_for(Frames, Status)
            end,
            {State, Questions} = with_whole_stack(Pid, Frames, fun(All) -> state(All, Origin, Wait, Rules) end, Rules),
            %% Each question costs the process one reduction. One that seemed to run may only have been suspended.
            Valid = case Wait =:= nothing andalso State =/= idle of
                true -> -1;
                false -> Reductions + Questions
            end,
            #{state => State, origin => Origin, waits_for => Wait, position => Position, reductions => Valid};
        undefined ->
            gone
    end.

%% The whole stack is needed if it is deep, or if a changed fun may be waiting on it, as in a transaction.
with_whole_stack(Pid, Frames, StateOf, #rules{funs = Funs}) ->
    State = StateOf(Frames),
    IsCutOff = length(Frames) >= ?DEPTH,
    MayHoldFun = Funs =/= [] andalso length(Frames) > 1,
    case lists:member(State, [unrelated, passing]) andalso (IsCutOff orelse MayHoldFun) andalso relupd_stack:read(Pid) of
        false -> {State, 1};
        too_large when IsCutOff -> {{working, unreadable}, 1};
        too_large -> {State, 1};
        {All, Closures} ->
            case [Module || Module <- Closures, lists:member(Module, Funs)] of
                [Module | _] -> {{working, {closure, Module}}, 2};
                [] when IsCutOff -> {StateOf(Frames ++ All), 2};
                [] -> {State, 2}
            end
    end.

state(Frames, Origin, Wait, #rules{loops = Loops} = Rules) ->
    Marked = [Frame || Frame <- Frames, role(Frame, Rules) =:= work],
    IsInLoop = lists:all(fun(Frame) -> is_map_key(Frame, Loops) end, Marked),
    case is_idle(Frames, Origin, Wait, Rules) of
        true -> idle;
        false when Marked =:= [] -> outside_work(Frames, Wait, Rules);
        false ->
            case IsInLoop andalso is_between_rounds(Frames, hd(Marked), Wait) of
                true -> looping;
                false -> {working, Marked}
            end
    end.

role({Module, Name, _Arity}, #rules{frames = Frames}) ->
    maps:get({Module, Name}, Frames, none).

%% A hibernating process has no stack.
is_idle([], Origin, _Wait, _Rules) -> relupd_sys:is_server(Origin);
is_idle([{erlang, hibernate, _} | _], Origin, _Wait, _Rules) -> relupd_sys:is_server(Origin);
is_idle([Top | _], _Origin, message, #rules{system_loops = Loops}) when is_map_key(Top, Loops) -> true;
is_idle([Top | _], _Origin, _Wait, _Rules) -> relupd_sys:is_idle_in(Top).

outside_work([{prim_inet, accept0, _} | _], _Wait, _Rules) ->
    accepting;
%% It may have been spawned with a fun of the old code.
outside_work([{Module, Name, _}], nothing, _Rules) when {Module, Name} =:= {erlang, apply}; {Module, Name} =:= {proc_lib, init_p} ->
    passing;
outside_work(Frames, Wait, Rules) ->
    case Wait =:= nothing andalso lists:any(fun(Frame) -> role(Frame, Rules) =:= dispatcher end, Frames) of
        true -> passing;
        false -> unrelated
    end.

%% A wait inside a library, as for a query, is part of a round.
is_between_rounds(Frames, {Module, _, _} = Loop, Wait) ->
    Inner = lists:takewhile(fun(Frame) -> Frame =/= Loop end, Frames),
    case lists:dropwhile(fun({Other, _, _}) -> Other =:= Module end, lists:reverse(Inner)) of
        [] -> Wait =:= message;
        [{Called, _, _} | _] when Called =:= ssl_gen_statem; Called =:= tls_socket -> true;
        [{_, Name, _} | _] -> lists:any(fun(Prefix) -> lists:prefix(Prefix, atom_to_list(Name)) end, ["sleep", "accept", "recv"])
    end.

with_mail(Pid, #{origin := {Module, _, _}} = Look, #rules{receivers = Receivers}) ->
    case lists:member(Module, Receivers) andalso has_requests(Pid, Look) of
        true -> Look#{state := {working, mail}, reductions := -1};
        false -> Look
    end.

has_requests(Pid, #{state := State, waits_for := Wait}) ->
    case erlang:process_info(Pid, message_queue_len) of
        %% It may have taken one out of its mailbox, and not have called the callback yet.
        {_, 0} -> Wait =:= nothing andalso (State =:= unrelated orelse State =:= passing);
        {_, Length} when Length > ?MAX_MESSAGES -> true;
        _ -> [] =/= [Tag || {_, Messages} <- [erlang:process_info(Pid, messages)], Tag <- ['$gen_call', '$gen_cast'],
                            lists:keymember(Tag, 1, Messages)]
    end.

-spec working(looks()) -> looks().
working(Looks) ->
    maps:filter(fun(_Pid, #{state := State}) -> is_tuple(State) end, Looks).

%% Says what these processes are doing. It names functions, and never their arguments.
-spec describe([look(), ...]) -> unicode:chardata().
describe(Looks) ->
    Groups = maps:to_list(maps:groups_from_list(fun activity/1, Looks)),
    Largest = lists:sublist(lists:reverse(lists:sort([{length(Alike), Activity} || {Activity, Alike} <- Groups])), 2),
    lists:join(", and ", [[subject(Count), Activity] || {Count, Activity} <- Largest]).

subject(1) -> "1 process was ";
subject(Count) -> [integer_to_list(Count), " processes were "].

activity(#{state := {working, [Inner | _] = Frames}}) ->
    ["in " | lists:join(", called from ", lists:uniq([function(Inner), function(lists:last(Frames))]))];
activity(#{state := {working, {closure, Module}}}) ->
    ["holding a fun of ", relupd_sys:source_name(Module)];
activity(#{state := {working, mail}, origin := {Module, _, _}}) ->
    ["handling the messages that old code sent to ", relupd_sys:source_name(Module)];
activity(#{state := {working, unreadable}, origin := {Module, _, _}}) ->
    ["running ", relupd_sys:source_name(Module), " with a stack that is too large to read"];
activity(#{origin := {Module, _, _}}) ->
    ["running ", relupd_sys:source_name(Module)].

%% A function as the source names it.
-spec function(mfa()) -> unicode:chardata().
function(Frame) ->
    {Module, Name, Arity} = relupd_boot:enclosing(Frame),
    Separator = case atom_to_list(Module) of "Elixir." ++ _ -> "."; _ -> ":" end,
    [relupd_sys:source_name(Module), Separator, atom_to_list(Name), "/", integer_to_list(Arity)].
