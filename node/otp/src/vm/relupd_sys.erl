%% Finds out which processes take system messages, and sends them to many processes at once.
%%
%% Any other process would treat a system message as one of its own, so a process is only asked while it is seen in a
%% loop that is known to handle them.
-module(relupd_sys).
-export([describe/2, is_idle/1, is_between_messages/1, is_at_work/1, is_large/1, is_server/1, ask/3, inside/1, received/1, now_ms/0]).
-export([initial_call/2, is_idle_in/1, waits_for/2, send/2, source_name/1]).
-export_type([process/0, kind/0, loops/0, wait/0]).

%% More would fill the run queues, and delay the app's own work.
-define(AT_ONCE, 500).
%% An idle server replies within this time.
-define(PROMPT_MS, 2).
%% Collecting a larger heap takes more than about 20 ms, and doubles its memory meanwhile.
-define(LARGE_HEAP_WORDS, 1000000).

%% server: a generic server. special: in one of the given loops. busy: a generic server that waits inside a callback.
-type kind() :: server | special | busy | other.
-type process() :: #{pid := pid(),
                     kind := kind(),
                     %% The callback module, or the module of the function that it was spawned with.
                     module := module(),
                     started_in := atom(),
                     name := atom() | [],
                     is_idle := boolean(),
                     is_large := boolean(),
                     %% The modules on its stack, except the loop of a special process.
                     stack := [module()],
                     dictionary := [{term(), term()}]}.
-type loops() :: #{mfa() => true}.
%% reply: to a call. event: a timer or a socket. resume: it is a suspended server. message: in any other receive.
-type wait() :: reply | event | resume | message | nothing.

%% Each process_info/2 wakes the process, which costs more than the answer, so one call asks for everything.
-spec describe(pid(), loops()) -> process() | gone.
describe(Pid, Loops) ->
    case erlang:process_info(Pid, [current_function, dictionary, registered_name, total_heap_size]) of
        [{_, Function}, {_, Dictionary}, {_, Name}, {_, Words}] ->
            Initial = initial_call(Pid, Dictionary),
            {Kind, Stack} = case is_idle_in(Function) of
                true -> {server, []};
                false -> classify(erlang:process_info(Pid, [current_stacktrace, status]), Function, Initial, Loops)
            end,
            {Module, StartedIn} = case Initial of {supervisor, Callback, _} -> {Callback, supervisor}; {M, F, _} -> {M, F} end,
            #{pid => Pid, kind => Kind, module => Module, started_in => StartedIn, name => Name, stack => Stack,
              dictionary => Dictionary, is_idle => is_idle_in(Function), is_large => Words > ?LARGE_HEAP_WORDS};
        undefined ->
            gone
    end.

-spec initial_call(pid(), [{term(), term()}]) -> {module(), atom(), term()}.
initial_call(Pid, Dictionary) ->
    case lists:keyfind('$initial_call', 1, Dictionary) of
        {_, {Module, Function, _} = Call} when is_atom(Module), is_atom(Function) ->
            Call;
        _ ->
            case erlang:process_info(Pid, initial_call) of {_, Call} -> Call; undefined -> {erlang, apply, 2} end
    end.

%% Whether it is a generic server that waits for its next message.
-spec is_idle(pid()) -> boolean().
is_idle(Pid) ->
    case erlang:process_info(Pid, current_function) of {_, Function} -> is_idle_in(Function); undefined -> false end.

%% The same for a process that is known to be a generic server, which may also hibernate.
-spec is_between_messages(pid()) -> boolean().
is_between_messages(Pid) ->
    case erlang:process_info(Pid, current_function) of
        {_, {erlang, hibernate, _}} -> true;
        {_, Function} -> is_idle_in(Function);
        undefined -> true
    end.

%% Whether it runs, waits for a reply, or is a generic server inside a callback.
-spec is_at_work(pid()) -> boolean().
is_at_work(Pid) ->
    case erlang:process_info(Pid, [status, current_function]) of
        [{_, waiting}, {_, Function}] -> not is_idle_in(Function) andalso waits_within_work(erlang:process_info(Pid, current_stacktrace));
        [{_, Status}, _] -> Status =/= suspended;
        undefined -> false
    end.

waits_within_work({_, Trace}) ->
    lists:any(fun({M, F, A, _}) -> is_dispatch({M, F, A}) orelse lists:member(F, [do_call, init_it, start_it_old]) end, Trace);
waits_within_work(undefined) ->
    false.

-spec is_large(pid()) -> boolean().
is_large(Pid) ->
    case erlang:process_info(Pid, total_heap_size) of {_, Words} -> Words > ?LARGE_HEAP_WORDS; undefined -> false end.

-spec waits_for(Frames :: [mfa()], Status :: atom()) -> wait().
waits_for([{gen, do_call, _} | _], _Status) -> reply;
waits_for([{sys, suspend_loop, _} | _], _Status) -> resume;
waits_for([{Module, sleep, 1} | _], _Status) when Module =:= timer; Module =:= 'Elixir.Process' -> event;
waits_for([{prim_inet, _, _} | _], _Status) -> event;
waits_for(_Frames, waiting) -> message;
waits_for(_Frames, _Status) -> nothing.

-spec is_idle_in(mfa() | undefined) -> boolean().
is_idle_in({gen_server, Function, _}) -> Function =:= loop orelse Function =:= loop_hibernate;
is_idle_in({gen_statem, _, _} = Function) -> is_dispatch(Function);
is_idle_in({gen_event, _, _} = Function) -> is_dispatch(Function);
is_idle_in({gen_fsm, loop, _}) -> true;
is_idle_in({sys, suspend_loop, _}) -> true;
is_idle_in(_Function) -> false.

classify(undefined, _Function, _Initial, _Loops) ->
    {other, []};
%% A hibernating process has no stack, so only its origin shows what it is.
classify(_Info, {erlang, hibernate, 3}, Initial, _Loops) ->
    {case is_server(Initial) of true -> server; false -> other end, []};
classify([{_, Trace}, {_, Status}], Function, Initial, Loops) ->
    Frames = [{M, F, A} || {M, F, A, _Location} <- Trace],
    Modules = fun(Calls) -> lists:usort([M || {M, _, _} <- Calls]) end,
    IsServer = lists:any(fun is_dispatch/1, Frames),
    %% The VM reports only the innermost frames. The outer ones are likely to be in the module that it started in.
    Hidden = [Initial || length(Frames) >= 8, element(1, lists:last(Frames)) =/= proc_lib],
    case Frames of
        [Function | Outer] when is_map_key(Function, Loops) -> {special, Modules(Outer)};
        %% A receive in a callback could take the message. One that waits for the reply to a call does not.
        [{Top, _, _} | _] when IsServer, Status =:= waiting, Top =/= gen, Function =/= {erlang, hibernate, 0} ->
            {busy, Modules(Frames)};
        _ when IsServer -> {server, []};
        _ -> {other, Modules(Hidden ++ Frames)}
    end.

%% Clients run in these modules too, but never in these functions.
is_dispatch({gen_server, Function, _}) ->
    lists:member(Function, [loop, loop_hibernate, decode_msg, handle_msg, try_dispatch, try_handle_call, try_handle_cast,
                            try_handle_info, try_handle_continue]);
is_dispatch({gen_statem, Function, _}) ->
    lists:prefix("loop", atom_to_list(Function));
is_dispatch({gen_event, Function, _}) ->
    lists:member(Function, [fetch_msg, loop, loop_hibernate, decode_msg, handle_msg, server_update, server_call_update]);
is_dispatch(_Frame) ->
    false.

%% Whether a process with this initial call is a generic server.
-spec is_server({module(), atom(), term()}) -> boolean().
is_server({supervisor, _, _}) -> true;
is_server({gen_event, init_it, _}) -> true;
is_server({Module, init, 1}) -> exports_any(Module, [{handle_call, 3}, {handle_cast, 2}, {handle_info, 2}, {callback_mode, 0}]);
%% Phoenix gives the servers of LiveViews and channels these initial calls.
is_server({Module, mount, 3}) -> exports_any(Module, [{'__live__', 0}]);
is_server({Module, join, 3}) -> exports_any(Module, [{'__intercepts__', 0}]);
is_server(_Initial) -> false.

exports_any(Module, Functions) ->
    lists:any(fun({Name, Arity}) -> erlang:function_exported(Module, Name, Arity) end, Functions).

%% Sends a request without waiting for it. The alias is not active, so the reply is dropped.
-spec send(pid(), Request :: term()) -> ok.
-dialyzer({no_improper_lists, send/2}).
send(Pid, Request) ->
    Pid ! {system, {self(), [alias | make_ref()]}, Request},
    ok.

%% Takes at most one request for each process.
%% Returns the replies, and the processes that did not reply in time. A process that has exited is in neither list.
-spec ask([{pid(), Request :: term()}], Patience :: non_neg_integer(), Until :: integer()) -> {[{pid(), term()}], [pid()]}.
ask(Requests, Patience, Until) ->
    ask(Requests, {make_ref(), Patience, Until}, #{}, [], []).

%% A monitor wakes its process twice more, so only a process that is slow to reply gets one.
ask([{Pid, Request} | Requests], {Tag, _, _} = Round, Waiting, Replies, Late) when map_size(Waiting) < ?AT_ONCE ->
    Pid ! {system, {self(), {Tag, Pid}}, Request},
    ask(Requests, Round, Waiting#{Pid => unmonitored}, Replies, Late);
ask([], _Round, Waiting, Replies, Late) when map_size(Waiting) =:= 0 ->
    {Replies, Late};
ask(Requests, {Tag, Patience, Until} = Round, Waiting, Replies, Late) ->
    case next(Tag, Waiting, Patience, Until) of
        {{reply, Pid, Reply}, Others} -> ask(Requests, Round, Others, [{Pid, Reply} | Replies], Late);
        {exited, Others} -> ask(Requests, Round, Others, Replies, Late);
        {silence, Silent} ->
            lists:foreach(fun forget/1, maps:values(Silent)),
            case now_ms() < Until of
                true -> ask(Requests, Round, #{}, Replies, maps:keys(Silent) ++ Late);
                false -> {Replies, maps:keys(Silent) ++ [Pid || {Pid, _} <- Requests] ++ Late}
            end
    end.

next(Tag, Waiting, Patience, Until) ->
    case next(Tag, Waiting, ?PROMPT_MS) of
        {silence, _} ->
            Monitor = fun(Pid, unmonitored) -> erlang:monitor(process, Pid); (_Pid, Known) -> Known end,
            next(Tag, maps:map(Monitor, Waiting), max(0, min(Patience, Until - now_ms())));
        Prompt ->
            Prompt
    end.

next(Tag, Waiting, Timeout) ->
    receive
        {{Tag, Pid}, Reply} when is_map_key(Pid, Waiting) ->
            forget(map_get(Pid, Waiting)),
            {{reply, Pid, Reply}, maps:remove(Pid, Waiting)};
        {'DOWN', Monitor, process, Pid, _Reason} when map_get(Pid, Waiting) =:= Monitor ->
            {exited, maps:remove(Pid, Waiting)}
    after Timeout ->
        {silence, Waiting}
    end.

forget(unmonitored) -> true;
forget(Monitor) -> erlang:demonitor(Monitor, [flush]).

%% A request to call Fun with the state, in the process itself. The exception keeps the state as it is, and out of the
%% reply.
-spec inside(fun((State :: term()) -> term())) -> Request :: term().
-dialyzer({no_return, inside/1}).
inside(Fun) ->
    {replace_state, fun(State) -> _ = Fun(State), unchanged() end}.

-spec unchanged() -> no_return().
unchanged() ->
    throw(unchanged).

%% The values that such funs have sent back with this tag. They arrive before the replies.
-spec received(reference()) -> [term()].
received(Tag) ->
    receive {Tag, Value} -> [Value | received(Tag)] after 0 -> [] end.

-spec source_name(module()) -> string().
source_name(Module) ->
    case atom_to_list(Module) of "Elixir." ++ Name -> Name; Name -> Name end.

-spec now_ms() -> integer().
now_ms() ->
    erlang:monotonic_time(millisecond).
