%% Observes what a hot upgrade would run into: outdated values, funs of changed modules, and processes that stay in them.
%% This changes nothing, and the daemon draws the conclusions.
-module(relupd_inspect).
-export([observe/1, views/2]).

%% For one process to answer, and for the whole observation.
-define(PATIENCE_MS, 2000).
-define(TOTAL_MS, 10000).
%% A process loops in a module if it is there in each of these samples. One that only passes through soon drops out.
-define(SAMPLES, 12).
-define(SAMPLE_MS, 80).
%% So many processes in one place are no coincidence, and sampling them again would be expensive.
-define(CROWD, 5000).
%% Processes that are described at a time. Their dictionaries are in memory meanwhile.
-define(BATCH, 500).
-define(ROWS_AT_ONCE, 500).
%% The owner of a private table is blocked while it searches the table.
-define(MAX_PRIVATE_ROWS, 100000).
%% Collecting a heap of this size takes microseconds.
-define(SMALL_HEAP_WORDS, 10000).
%% Further persistent terms are counted without their keys, and a larger tuple is not shown as a key.
-define(MAX_NAMED_KEYS, 20).
-define(MAX_KEY_SIZE, 8).

-type request() :: #{changed := [module()],
                     %% The modules whose processes are counted.
                     watched := [module()],
                     shapes := [relupd_terms:shape()],
                     loops := [mfa()],
                     remounts := [module()],
                     children := [binary()],
                     platform := [atom()],
                     %% relupd 0.3.0 does not send this, and would take a named holder for a table.
                     names_holders => boolean()}.
%% What was found, and how often.
-type tally() :: #{tuple() => pos_integer()}.

-record(context, {changed :: #{module() => true},
                  watched :: #{module() => true},
                  %% The modules of all applications but those of OTP and Elixir.
                  own :: #{module() => true},
                  loops :: relupd_sys:loops(),
                  query :: relupd_terms:query(),
                  %% The processes that the upgrade replaces anyway.
                  replaced :: #{pid() => view | child},
                  private_tables :: #{pid() => [ets:table()]},
                  names_holders :: boolean(),
                  until :: integer()}).

-spec observe(request()) -> [{tuple(), pos_integer()}].
observe(#{changed := Changed, children := Names} = Request) ->
    Children = relupd_children:find(Names),
    Context = context(Request, Children),
    Others = lists:delete(self(), erlang:processes()),
    Found = [{unknown_child, Name} || Name <- Names -- [Name || #{name := Name} <- Children]]
        ++ [{old_code, Module} || {Module, _Runners} <- relupd_processes:lingering(Changed)]
        ++ in_persistent_terms(Context),
    Tally = sample([{Pid, first} || Pid <- Others], 1, Context, add(Found, #{})),
    maps:to_list(lists:foldl(fun(Table, Acc) -> add(in_table(Table, Context), Acc) end, Tally, ets:all())).

context(#{changed := Changed, watched := Watched, shapes := Shapes, loops := Loops, remounts := Remounts,
          platform := Platform} = Request, Children) ->
    Own = [Module || {Application, _, _} <- application:loaded_applications(), not lists:member(Application, Platform),
                     {ok, Modules} <- [application:get_key(Application, modules)], Module <- Modules],
    Restarted = [{Pid, child} || Child <- Children, Pid <- relupd_children:processes(Child)],
    Private = [Table || Table <- ets:all(), ets:info(Table, protection) =:= private],
    #context{changed = maps:from_keys(Changed, true),
             watched = maps:from_keys(Watched, true),
             own = maps:from_keys(Own, true),
             loops = maps:from_keys(Loops, true),
             query = relupd_terms:query(Shapes, []),
             replaced = maps:from_list([{Pid, view} || Pid <- views(Remounts, ?PATIENCE_MS)] ++ Restarted),
             private_tables = maps:groups_from_list(fun(Table) -> ets:info(Table, owner) end, Private),
             names_holders = maps:get(names_holders, Request, false),
             until = relupd_sys:now_ms() + ?TOTAL_MS}.

%% The LiveViews that are one of these modules, or that use one of them as a component or a hook.
-spec views([module()], Patience :: non_neg_integer()) -> [pid()].
views([], _Patience) ->
    [];
views(Modules, Patience) ->
    All = [{Pid, Module} || Pid <- erlang:processes(),
                            {Module, mount, 3} = Initial <- [proc_lib:translate_initial_call(Pid)], relupd_sys:is_server(Initial)],
    {Own, Others} = lists:partition(fun({_Pid, Module}) -> lists:member(Module, Modules) end, All),
    [Pid || {Pid, _} <- Own] ++ users([Module || Module <- Modules, not erlang:function_exported(Module, mount, 3)], Others, Patience).

users([], _Views, _Patience) ->
    [];
users(Parts, Views, Patience) ->
    {Asker, Tag, Query} = {self(), make_ref(), relupd_terms:query([], Parts)},
    Search = fun(State) -> [Asker ! {Tag, self()} || {atom, _} <- relupd_terms:find(State, undefined, Query)] end,
    {_Replies, Late} = relupd_sys:ask([{Pid, relupd_sys:inside(Search)} || {Pid, _} <- Views], Patience,
                                      relupd_sys:now_ms() + ?TOTAL_MS),
    lists:usort(Late ++ relupd_sys:received(Tag)).

%% Pending are the processes that need another look, each with the changed modules that it has been in all along.
-spec sample([{pid(), first | [module()]}], pos_integer(), #context{}, tally()) -> tally().
sample(Pending, Number, Context, Tally) ->
    IsLast = Number >= ?SAMPLES orelse (Number >= 3 andalso length(Pending) > ?CROWD),
    case in_batches(Pending, IsLast, Context, [], Tally) of
        {[], Done} -> Done;
        {Again, Next} -> timer:sleep(?SAMPLE_MS), sample(Again, Number + 1, Context, Next)
    end.

in_batches([], _IsLast, _Context, Again, Tally) ->
    {Again, Tally};
in_batches(Pending, IsLast, Context, Again, Tally) ->
    {Now, Later} = try lists:split(?BATCH, Pending) catch error:badarg -> {Pending, []} end,
    Looks = [look(Process, Stayed, IsLast, Context)
             || {Pid, Stayed} <- Now, #{} = Process <- [relupd_sys:describe(Pid, Context#context.loops)]],
    Found = [One || {Some, _Next} <- Looks, One <- Some] ++ in_states([Process || {_, {ask, Process}} <- Looks], Context),
    in_batches(Later, IsLast, Context, [Next || {_, {again, Next}} <- Looks] ++ Again, add(Found, Tally)).

%% What one look at a process shows, and what to do with it next.
look(#{pid := Pid} = Process, _Stayed, _IsLast, #context{replaced = Replaced}) when is_map_key(Pid, Replaced) ->
    case map_get(Pid, Replaced) of
        view -> {[{view}], done};
        child -> {[{restarted, Module} || Module <- names(Process)], done}
    end;
look(#{stack := Stack, dictionary := Dictionary} = Process, first, IsLast, #context{changed = Changed} = Context) ->
    Watched = [Module || Module <- names(Process), is_map_key(Module, Context#context.watched)],
    Counted = [{process, Module} || Module <- Watched] ++ [{unconvertible, Module} || Module <- Watched, is_wrapped(Module, Process)],
    Held = held(relupd_terms:find(Dictionary, undefined, Context#context.query), other_holder(Process, Context), Context),
    {Found, Next} = case Process of
        %% Most of these handle one request, and are gone by the next look.
        #{kind := other, pid := Pid} -> {[], {again, {Pid, [Module || Module <- Stack, is_map_key(Module, Changed)]}}};
        #{} -> look(Process, [Module || Module <- Stack, is_map_key(Module, Changed)], IsLast, Context)
    end,
    {Counted ++ Held ++ Found, Next};
look(#{pid := Pid, kind := Kind, stack := Stack} = Process, Before, IsLast, Context) ->
    case {Kind, [Module || Module <- Before, lists:member(Module, Stack)]} of
        {server, _} -> {[], {ask, Process}};
        {special, []} -> {[], {ask, Process}};
        {other, []} -> {opaque(Process, Context), done};
        {_, Stayed} when IsLast -> {[{loop, Module} || Module <- Stayed] ++ opaque(Process, Context), done};
        {_, Stayed} -> {[], {again, {Pid, Stayed}}}
    end.

names(#{module := Module, name := Name}) ->
    [Module | [Name || is_atom(Name), Name =/= Module]].

%% Whether the process belongs to the module, but is not a generic server with it as the callback module.
is_wrapped(Module, #{module := Module, started_in := init, kind := Kind}) ->
    Kind =:= special orelse not relupd_sys:is_server({Module, init, 1});
is_wrapped(Module, #{name := Name}) ->
    Name =:= Module.

opaque(#{module := Module, stack := Stack}, #context{own = Own}) ->
    lists:sublist([{opaque, One} || One <- [Module | Stack], is_map_key(One, Own)], 1).

in_states(Processes, #context{query = Query, private_tables = Tables, until = Until} = Context) ->
    Tag = make_ref(),
    Requests = [{Pid, search(self(), Tag, Module, holder(Process, Context), maps:get(Pid, Tables, []), Query)}
                || #{pid := Pid, module := Module} = Process <- Processes],
    {_Replies, Late} = relupd_sys:ask(Requests, ?PATIENCE_MS, Until),
    [{late, relupd_processes:printed(relupd_processes:name(Pid))} || Pid <- Late]
        %% A server that never gets back to its messages loops in one of its callbacks.
        ++ [{loop, Module} || #{pid := Pid, module := Module} <- Processes, Late =/= [],
                              is_map_key(Module, Context#context.changed), lists:member(Pid, Late)]
        ++ [One || {Holder, Findings} <- relupd_sys:received(Tag), One <- held(Findings, Holder, Context)].

%% Only these have a code_change that could convert the state.
holder(#{kind := server, module := Module, started_in := init}, _Context) -> {state, Module};
holder(Process, Context) -> other_holder(Process, Context).

other_holder(#{module := Module}, #context{names_holders = true, own = Own}) when is_map_key(Module, Own) -> {process, Module};
other_holder(_Process, _Context) -> process.

%% All terms share one budget. They are searched again one by one only if they fit in it and hold something.
in_persistent_terms(#context{query = Query, names_holders = NamesHolders} = Context) ->
    Terms = persistent_term:get(),
    Found = held(relupd_terms:find(Terms, undefined, Query), persistent_term, Context),
    case NamesHolders andalso Found =/= [] andalso not lists:member({too_large, persistent_term}, Found) of
        true ->
            Holding = [{masked(Key), Findings} || {Key, _} = Term <- Terms, Findings <- [relupd_terms:find(Term, undefined, Query)],
                                                  held(Findings, persistent_term, Context) =/= []],
            Named = maps:from_list([{Key, {persistent_term, Key}} || {Key, _} <- lists:sublist(lists:ukeysort(1, Holding), ?MAX_NAMED_KEYS)]),
            [One || {Key, Findings} <- Holding, One <- held(Findings, maps:get(Key, Named, persistent_term), Context)];
        false -> Found
    end.

%% A key may contain a secret, such as a token, so only its atoms leave the VM.
masked(Key) when is_atom(Key) -> Key;
masked(Key) when tuple_size(Key) =< ?MAX_KEY_SIZE ->
    list_to_tuple([if is_atom(Part) -> Part; true -> '_' end || Part <- tuple_to_list(Key)]);
masked(_Key) -> '_'.

search(Asker, Tag, Module, Holder, Tables, Query) ->
    relupd_sys:inside(fun(State) ->
        InTables = [{table_name(Table), in_private_table(Table, Query)} || Table <- Tables],
        _ = [Asker ! {Tag, Found} || {_, [_ | _]} = Found <- [{Holder, relupd_terms:find_in_state(State, Module, Query)} | InTables]],
        %% An idle process would keep the heap that the search has grown, and a VM may have a million of them.
        {_, Words} = erlang:process_info(self(), total_heap_size),
        Words > ?SMALL_HEAP_WORDS orelse erlang:garbage_collect()
    end).

in_private_table(Table, Query) ->
    case ets:info(Table, size) =< ?MAX_PRIVATE_ROWS of
        true -> in_rows(Table, Query, relupd_sys:now_ms() + ?PATIENCE_MS);
        false -> [too_large]
    end.

in_table(Table, #context{query = Query, replaced = Replaced, until = Until} = Context) ->
    case ets:info(Table, protection) =:= private orelse is_map_key(ets:info(Table, owner), Replaced) of
        true -> [];
        false -> held(in_rows(Table, Query, Until), table_name(Table), Context)
    end.

table_name(Table) ->
    {table, ets:info(Table, name)}.

in_rows(Table, Query, Until) ->
    try
        %% Otherwise a table that is resized meanwhile could hide rows.
        ets:safe_fixtable(Table, true),
        try in_rows(ets:select(Table, [{'_', [], ['$_']}], ?ROWS_AT_ONCE), ets:info(Table, name), Query, Until, [])
        after ets:safe_fixtable(Table, false)
        end
    catch
        %% The table may have been deleted.
        error:badarg -> [too_large || ets:info(Table, size) =/= undefined]
    end.

in_rows('$end_of_table', _Name, _Query, _Until, Found) ->
    Found;
in_rows({Rows, Continuation}, Name, Query, Until, Found) ->
    case relupd_sys:now_ms() < Until of
        true -> in_rows(ets:select(Continuation), Name, Query, Until,
                        lists:usort(relupd_terms:find_in_rows(Rows, Name, Query) ++ Found));
        false -> [too_large | Found]
    end.

held(Findings, Holder, #context{changed = Changed}) ->
    lists:append([case Finding of
                      {shape, Id} -> [{shape, Id, Holder}];
                      {function, Module, Name, Md5} when is_map_key(Module, Changed) ->
                          [{function, Module, Name, Md5 =/= loaded_md5(Module), Holder}];
                      too_large -> [{too_large, Holder}];
                      _ -> []
                  end || Finding <- Findings]).

loaded_md5(Module) ->
    erlang:module_loaded(Module) andalso erlang:get_module_info(Module, md5).

add(Found, Tally) ->
    lists:foldl(fun(One, Acc) -> maps:update_with(One, fun(Count) -> Count + 1 end, 1, Acc) end, Tally, Found).
