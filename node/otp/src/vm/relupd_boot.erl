%% Records what the app does while it starts: the functions that run, and the files and modules that it looks at.
%%
%% Call counters are on from the boot script until the VM comes to rest, so work that a process defers to itself is
%% included. A counter cannot tell a request from start-up work, so acceptors are paused meanwhile. A request that gets
%% through anyway can only cause a needless restart. Afterwards nothing is traced, and the record is a table.
-module(relupd_boot).
-export([start/1, finish/0, await/0, evidence/1, listers/1, knows/1, was_waiting_in/2, replaced/1, enclosing/1, in_application/1]).
-export([paths/0, has_registered/1]).
-export([init/2, idle/0]).
-export_type([fact/0]).

-define(POLL_MS, 5).
-define(QUIET_POLLS, 2).
%% After the boot script, for a VM that does not come to rest.
-define(LONGEST_MS, 1000).
%% The link, and so the health checks, wait for the record to end, unless something has gone wrong with it.
-define(LINK_WAITS_MS, 3000).
%% The boot script may wait for a request to the app itself, so until it ends, no socket is paused for longer.
-define(PAUSE_MS, 500).
-define(READ_MS, 10000).
%% Beyond either of these, the record is left incomplete, so that its memory stays bounded.
-define(MOST_FACTS, 200000).
-define(MOST_QUEUED, 100000).

%% If this function has lost its counter, another tracer has cleared them all, and there is no record.
-define(WITNESS, {?MODULE, finish, 0}).

-define(WATCHED, [{gen_tcp, accept}, {erlang, function_exported}, {erlang, get_module_info}, {code, ensure_loaded},
                  {file, open}, {file, read_file}, {file, read_file_info}, {file, list_dir}, {file, list_dir_all}]).
%% The record also has the callers of these.
-define(LISTING, [{code, all_loaded}, {code, all_available}, {application, get_key}, {application, get_all_key},
                  {'Elixir.Application', spec}]).

-type fact() :: {ran | probed, mfa()}
              | {attributes, module()}
              | {module, Application :: atom(), module()}
              | {file, Application :: atom(), Path :: binary()}.

-record(state, {platform :: [atom()],
                seen = #{} :: #{tuple() => true},
                is_complete = true :: boolean(),
                acceptors = #{} :: #{pid() => paused | resumed},
                %% When the pause of each listen socket ends.
                sockets = #{} :: #{term() => integer()},
                %% Set once the boot script has ended.
                until = infinity :: integer() | infinity,
                quiet_polls = 0 :: non_neg_integer()}).

%% Called by the boot script. The functions of these applications are left out.
-spec start(Platform :: [atom()]) -> ok.
start(Platform) ->
    case whereis(?MODULE) =:= undefined andalso os:getenv("RELUPD_BOOT_RECORD") =/= "off" of
        true ->
            {Recorder, Monitor} = spawn_monitor(?MODULE, init, [self(), Platform]),
            receive {Recorder, started} -> ok; {'DOWN', Monitor, _, _, _} -> ok end,
            true = erlang:demonitor(Monitor, [flush]),
            ok;
        false ->
            ok
    end.

%% Called when the boot script has ended.
-spec finish() -> ok.
finish() ->
    try ?MODULE ! finish of _ -> ok catch error:badarg -> ok end.

%% Waits for the counters to stop.
-spec await() -> ok.
await() ->
    ask(stopped, ?LINK_WAITS_MS).

ask(What, Timeout) ->
    Alias = erlang:monitor(process, ?MODULE, [{alias, reply_demonitor}]),
    try ?MODULE ! {What, Alias} catch error:badarg -> ok end,
    receive Alias -> ok; {'DOWN', Alias, _, _, _} -> ok after Timeout -> ok end,
    true = erlang:demonitor(Alias, [flush]),
    ok.

%% What the record says, as findings of an inspection. There are none without a record.
-spec evidence([{Id :: non_neg_integer(), fact()}]) -> [tuple()].
evidence(Facts) ->
    ask(read, ?READ_MS),
    case has(read) of
        true -> [{boot_record, has(complete)}]
                    ++ [{at_boot, Id} || {Id, Fact} <- Facts, is_true(Fact) orelse may_be_lost(Fact)]
                    ++ [{unfinished, Module} || [Module] <- ets:match(?MODULE, {{unfinished, '$1'}})];
        false -> []
    end.

%% No static rule covers what the boot has looked for. Only the counters never overflow.
may_be_lost(Fact) ->
    element(1, Fact) =/= ran andalso has(overflowed).

is_true({probed, {Module, _, _}} = Fact) ->
    has(Fact) orelse has({exports, Module});
is_true({module, Application, Module}) ->
    was_looked_up(Application, Module) orelse has({modules, Application}) orelse has({modules, all});
is_true({file, Application, Path}) ->
    {Name, Parts} = {atom_to_binary(Application), filename:split(Path)},
    has({file, Name, Parts})
        orelse lists:any(fun(Length) -> has({listed, Name, lists:sublist(Parts, Length)}) end, lists:seq(1, length(Parts)));
is_true(Fact) ->
    has(Fact).

was_looked_up(Application, Module) ->
    has({module, Module}) orelse has({listed, atom_to_binary(Application), [<<"ebin">>]}).

%% For the modules that the boot has only seen in a list: the modules that asked for that list, if all of them are known.
-spec listers([{Id :: non_neg_integer(), fact()}]) -> [{listed_by, non_neg_integer(), module()}].
listers(Facts) ->
    Listed = [{Id, Application} || has(read), not has(overflowed), {Id, {module, Application, Module}} <- Facts,
                                   not was_looked_up(Application, Module)],
    All = [{Of, Caller} || Listed =/= [], [Of, Caller] <- ets:match(?MODULE, {{lister, '$1', '$2'}})],
    [{listed_by, Id, Caller} || {Id, Application} <- Listed,
                                Callers <- [[Caller || {Of, Caller} <- All, Of =:= Application orelse Of =:= all]],
                                not lists:member(unknown, Callers), Caller <- Callers].

has(Key) ->
    try ets:member(?MODULE, Key) catch error:badarg -> false end.

%% Whether the process was alive when the record ended.
-spec knows(pid()) -> boolean().
knows(Pid) ->
    has({process, Pid}).

%% Whether a process had yet to go on in this function when the record ended.
-spec was_waiting_in(module(), atom()) -> boolean().
was_waiting_in(Module, Name) ->
    has({waiting, {Module, Name}}).

%% When the record ended, in microseconds, and the paths that the boot has read, listed or looked for.
-spec paths() -> {integer(), [{read | listed | looked, binary()}]} | none.
paths() ->
    ask(read, ?LINK_WAITS_MS),
    try
        {ets:lookup_element(?MODULE, ended_at, 2), [{Access, Path} || [Access, Path] <- ets:match(?MODULE, {{path, '$1', '$2'}})]}
    catch
        error:badarg -> none
    end.

%% Whether a process on this node had this global name when the record ended.
-spec has_registered(term()) -> boolean().
has_registered(Name) ->
    has({global, Name}).

%% Keeps the record valid after a hot upgrade. If something that the boot used was replaced anyway, a boot of the new
%% release would also run these callees, and may take other branches. After appups, nothing is known about that.
-spec replaced([{fact(), NewCallees :: [mfa()]}] | unknown) -> ok.
replaced(unknown) ->
    _ = has(complete) andalso ets:delete(?MODULE, complete),
    ok;
replaced(Changes) ->
    _ = [ets:delete(?MODULE, complete) andalso ets:insert(?MODULE, [{{ran, Callee}} || Callee <- Callees])
         || {Fact, Callees} <- Changes, is_true(Fact)],
    ok.

%% ---- the recorder

-spec init(pid(), [atom()]) -> no_return().
init(Starter, Platform) ->
    true = register(?MODULE, self()),
    _ = process_flag(priority, high),
    _ = process_flag(message_queue_data, off_heap),
    ?MODULE = ets:new(?MODULE, [named_table, public]),
    {State, IsIntact} = try
        _ = erlang:trace_pattern(?WITNESS, true, [call_count]),
        _ = [erlang:trace_pattern({Module, '_', '_'}, true, [call_count]) || Module <- own_modules(Platform)],
        %% In interactive mode, modules are loaded when they are first called.
        _ = erlang:trace_pattern(on_load, true, [call_count]),
        _ = [code:ensure_loaded(Module) || {Module, _} <- ?WATCHED ++ ?LISTING],
        _ = [erlang:trace_pattern({Module, Function, '_'}, true, [meta]) || {Module, Function} <- ?WATCHED],
        _ = [erlang:trace_pattern({Module, Function, '_'}, [{'_', [], [{message, {caller}}]}], [meta]) || {Module, Function} <- ?LISTING],
        Starter ! {self(), started},
        Recorded = record(#state{platform = Platform}),
        _ = erlang:trace_pattern({'_', '_', '_'}, pause, [call_count]),
        stop_watching(),
        Read = read(Recorded),
        {Read, erlang:trace_info(?WITNESS, call_count) =/= {call_count, false}}
    after
        _ = erlang:trace_pattern(on_load, false, [call_count]),
        _ = erlang:trace_pattern({'_', '_', '_'}, false, [call_count])
    end,
    Extent = case State#state.is_complete of true -> complete; false -> overflowed end,
    _ = IsIntact andalso ets:insert(?MODULE, [{read}, {Extent}]),
    idle().

stop_watching() ->
    lists:foreach(fun({Module, Function}) -> erlang:trace_pattern({Module, Function, '_'}, false, [meta]) end, ?WATCHED ++ ?LISTING).

record(#state{quiet_polls = ?QUIET_POLLS} = State) ->
    State;
record(#state{acceptors = Acceptors, until = Until} = State) ->
    receive
        {trace_ts, Pid, call, {gen_tcp, accept, [Socket | _]}, _} when not is_map_key(Pid, Acceptors) ->
            record(pause(Pid, Socket, State));
        {trace_ts, _Pid, call, Call, _} ->
            record(note(Call, State));
        {trace_ts, _Pid, call, Call, Caller, _} ->
            record(note({Call, Caller}, State));
        {resume, Pid} when Until =:= infinity ->
            resume(Pid),
            record(State#state{acceptors = Acceptors#{Pid := resumed}});
        {resume, _Pid} ->
            record(State);
        finish when Until =:= infinity ->
            self() ! poll,
            record(State#state{until = relupd_sys:now_ms() + ?LONGEST_MS});
        poll ->
            _ = erlang:send_after(?POLL_MS, self(), poll),
            record(State#state{quiet_polls = case relupd_sys:now_ms() < Until of
                                                 true -> quiet_polls(State);
                                                 false -> ?QUIET_POLLS
                                             end})
    end.

quiet_polls(#state{quiet_polls = Polls} = State) ->
    case lists:any(fun relupd_waits:is_starting/1, others(State)) of true -> 0; false -> Polls + 1 end.

others(#state{acceptors = Acceptors}) ->
    [Pid || Pid <- erlang:processes(), Pid =/= self(), not is_map_key(Pid, Acceptors)].

pause(Pid, Socket, #state{acceptors = Acceptors, sockets = Sockets} = State) ->
    Now = relupd_sys:now_ms(),
    case maps:get(Socket, Sockets, Now + ?PAUSE_MS) of
        End when End > Now ->
            _ = try erlang:suspend_process(Pid, [asynchronous]) catch error:_Gone -> false end,
            _ = erlang:send_after(End - Now, self(), {resume, Pid}),
            State#state{acceptors = Acceptors#{Pid => paused}, sockets = Sockets#{Socket => End}};
        _Over ->
            State
    end.

resume(Pid) ->
    _ = try erlang:resume_process(Pid) catch error:_Gone -> false end,
    ok.

note(_Call, #state{is_complete = false} = State) ->
    State;
note(Call, #state{seen = Seen} = State) ->
    {_, Queued} = erlang:process_info(self(), message_queue_len),
    case map_size(Seen) < ?MOST_FACTS andalso Queued < ?MOST_QUEUED of
        true -> State#state{seen = maps:merge(Seen, maps:from_keys(facts(Call), true))};
        false -> stop_watching(), State#state{is_complete = false}
    end.

facts({{application, _, _}, {'Elixir.Application', spec, _}}) -> [];
facts({Call, Caller}) -> [Fact || {modules, Of} <- facts(Call), Fact <- [{modules, Of}, {lister, Of, Caller}]];
facts({'Elixir.Application', spec, [Application | Key]}) when Key =:= []; Key =:= [modules] -> [{modules, Application}];
facts({erlang, function_exported, [Module, Function, Arity]}) -> [{probed, {Module, Function, Arity}}];
facts({erlang, get_module_info, [Module]}) -> [{exports, Module}, {attributes, Module}];
facts({erlang, get_module_info, [Module, Item]}) when Item =:= exports; Item =:= attributes -> [{Item, Module}];
facts({code, ensure_loaded, [Module]}) -> [{module, Module}];
facts({code, _All, []}) -> [{modules, all}];
facts({application, get_key, [Application, modules | _]}) -> [{modules, Application}];
facts({application, get_all_key, [Application]}) -> [{modules, Application}];
facts({file, Function, [Path | Options]}) ->
    Kind = case Function of list_dir -> listed; list_dir_all -> listed; _ -> file end,
    [{Kind, Application, Parts} || {Application, Parts} <- in_application(Path)]
        ++ [{path, Access, Name} || Access <- access(Function, Options), Name <- name(Path)];
facts(_Call) -> [].

%% A file that is only opened for writing tells the boot nothing.
access(open, [Modes]) when is_list(Modes) ->
    Has = fun(Mode) -> lists:member(Mode, Modes) end,
    [read || not Has(ram), Has(read) orelse not lists:any(Has, [write, append, exclusive])];
access(open, Modes) -> access(open, [Modes]);
access(read_file, _Options) -> [read];
access(read_file_info, _Options) -> [looked];
access(_ListDir, _Options) -> [listed].

name(Path) ->
    try [Name || Name <- [unicode:characters_to_binary(filename:flatten(Path))], is_binary(Name)] catch error:_NoPath -> [] end.

%% Lets the app go on before it reads the counters.
read(#state{acceptors = Acceptors, platform = Platform} = Recorded) ->
    Delivered = erlang:trace_delivered(all),
    State = drain(Delivered, Recorded),
    Unfinished = [Module || Pid <- others(State), not relupd_sys:is_idle(Pid),
                            #{stack := Stack, module := Initial} <- [relupd_sys:describe(Pid, #{})],
                            %% The stack of a server that is computing is not described.
                            Module <- Stack ++ [Initial || relupd_sys:is_at_work(Pid)]],
    true = ets:insert(?MODULE, [{{process, Pid}} || Pid <- erlang:processes()] ++ [{{unfinished, Module}} || Module <- Unfinished]),
    true = ets:insert(?MODULE, [{{waiting, Function}} || Pid <- others(State), Function <- relupd_waits:functions(Pid)]),
    true = ets:insert(?MODULE, [{ended_at, os:system_time(microsecond)} | [{{global, Name}} || Name <- relupd_data:own_names()]]),
    _ = [resume(Pid) || {Pid, paused} <- maps:to_list(Acceptors)],
    receive {stopped, Alias} -> Alias ! Alias after 0 -> ok end,
    _ = process_flag(priority, normal),
    Own = own_modules(Platform),
    Ran = [{ran, enclosing({Module, Name, Arity})}
           || Module <- Own, {Name, Arity} <- erlang:get_module_info(Module, functions),
              {call_count, Count} <- [erlang:trace_info({Module, Name, Arity}, call_count)], is_integer(Count), Count > 0],
    true = ets:insert(?MODULE, [{with_lister(Fact, Own)} || Fact <- Ran ++ maps:keys(State#state.seen)]),
    State.

%% After a tail call, the VM reports a caller such as lists:map/2, which stands for no library.
with_lister({lister, Of, Caller}, Own) ->
    case is_tuple(Caller) andalso lists:member(element(1, Caller), Own) of
        true -> {lister, Of, element(1, Caller)};
        false -> {lister, Of, unknown}
    end;
with_lister(Fact, _Own) ->
    Fact.

drain(Delivered, State) ->
    receive
        {trace_ts, _Pid, call, Call, _} -> drain(Delivered, note(Call, State));
        {trace_ts, _Pid, call, Call, Caller, _} -> drain(Delivered, note({Call, Caller}, State));
        {trace_delivered, all, Delivered} -> State
    end.

%% The table lives as long as this process.
-spec idle() -> no_return().
idle() ->
    receive
        {Question, Alias} when Question =:= stopped; Question =:= read -> Alias ! Alias, idle();
        _Stray -> idle()
    after 0 ->
        erlang:hibernate(?MODULE, idle, [])
    end.

own_modules(Platform) ->
    Names = maps:from_keys([atom_to_binary(Name) || Name <- Platform], true),
    [Module || {Module, File} <- code:all_loaded(), {Application, _} <- in_application(File), not is_map_key(Application, Names)].

%% The application that a path is in, and the parts of the path below its directory. Empty for any other path.
-spec in_application(term()) -> [{binary(), [binary()]}].
in_application(Path) ->
    try string:split(unicode:characters_to_binary(filename:flatten(Path)), "/lib/", all) of
        [_Root | Below] ->
            [{Name, Parts} || Length <- lists:seq(1, length(Below)),
                              Rest <- [iolist_to_binary(lists:join("/lib/", lists:nthtail(Length - 1, Below)))],
                              [Directory | Parts] <- [binary:split(Rest, <<"/">>, [global, trim_all])],
                              Parts =:= [] orelse hd(Parts) =:= <<"priv">> orelse hd(Parts) =:= <<"ebin">>,
                              [Name, _Version] <- [binary:split(Directory, <<"-">>)]]
    catch
        error:_NoPath -> []
    end.

%% The compiler names a fun or a comprehension in f/2 like this: '-f/2-fun-0-'.
-spec enclosing(mfa()) -> mfa().
enclosing({Module, Name, _Arity} = Function) ->
    case re:run(atom_to_binary(Name), "^-(.+)/([0-9]+)-", [{capture, all_but_first, binary}, ungreedy]) of
        {match, [Outer, Arity]} -> {Module, binary_to_atom(Outer), binary_to_integer(Arity)};
        nomatch -> Function
    end.
