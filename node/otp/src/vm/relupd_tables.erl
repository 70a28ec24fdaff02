%% Searches what the VM stores outside its processes: ETS and DETS tables, persistent terms and the environment.
%%
%% Rows are copied in small slices, and a table that would exceed the budget is not read at all.
-module(relupd_tables).
-export([search/3, stored/2]).

-define(SLICE_WORDS, 32768).
-define(SLICE_ROWS, 500).
-define(MAX_ROW_WORDS, 1000000).
%% For all tables together.
-define(BUDGET_WORDS, 64 bsl 20).
%% Reading a word from disk costs about as much as copying this many.
-define(DETS_COST, 10).
-define(PATIENCE_MS, 2000).
%% An owner that is inside a callback could take a system message for its own, so it gets this long to return.
-define(BUSY_POLLS, 50).
-define(BUSY_POLL_MS, 10).
%% Further persistent terms are counted without their keys, and a larger tuple is not shown as a key.
-define(MAX_NAMED_KEYS, 20).
-define(MAX_KEY_SIZE, 8).

%% A holder, the names that it goes by, and what was found in it.
-type result() :: {Holder :: term(), Names :: [atom()], [relupd_terms:finding()]}.

%% Owners has the names of each table's owner, and its kind. If that is `other`, its private tables are left out: like
%% its state, they are part of a process that cannot be inspected.
-spec search(relupd_terms:search(), Owners :: fun((pid()) -> {[atom()], relupd_sys:kind()} | ignored),
             Until :: integer()) -> [result()].
search(Search, Owners, Until) ->
    %% The tables of the code server and the application controller list every module and directory.
    Tables = [{Words, Rows, Kind, Table, Name, Names, Query}
              || {Access, Table, Name, Owner, Words, Rows} <- tables(), Rows > 0, not is_own(Name),
                 Owner =/= whereis(code_server), Owner =/= whereis(application_controller),
                 {OwnerNames, OwnerKind} <- [Owners(Owner)], Access =/= private orelse OwnerKind =/= other,
                 Kind <- [case Access of private -> {private, Owner, OwnerKind}; _ -> Access end],
                 Names <- [[Name | OwnerNames]],
                 Query <- [relupd_terms:query([{rows, Name} | Names], Search)], Query =/= none],
    %% The small ones come first, so that only large ones are left out.
    {Results, _Left} = lists:mapfoldl(fun(Table, Left) -> in_table(Table, Left, Until) end, ?BUDGET_WORDS, lists:keysort(1, Tables)),
    Results ++ in_environment(Search) ++ in_persistent_terms(Search, Until).

tables() ->
    [{case Protection of private -> private; _ -> ets end, Table, Name, Owner, Words, Rows}
     || Table <- ets:all(), Info <- [ets:info(Table)], Info =/= undefined,
        #{protection := Protection, name := Name, owner := Owner, memory := Words, size := Rows} <- [maps:from_list(Info)]]
        ++ [{dets, Name, Name, Owner, ?DETS_COST * Bytes div 8, Rows}
            || whereis(dets) =/= undefined, Name <- dets:all(),
               [Owner, Bytes, Rows] <- [[dets:info(Name, Item) || Item <- [pid, file_size, size]]], is_pid(Owner), is_integer(Bytes), is_integer(Rows)].

is_own(Name) ->
    is_atom(Name) andalso lists:prefix("relupd_", atom_to_list(Name)).

in_table({Words, Rows, Kind, Table, Name, Names, Query}, Left, Until) ->
    Holder = {case Kind of dets -> dets; _ -> table end, masked(Name)},
    case relupd_sys:now_ms() < Until andalso Words =< Left andalso Words div Rows =< ?MAX_ROW_WORDS of
        true ->
            Limit = max(1, min(?SLICE_ROWS, ?SLICE_WORDS div max(1, Words div Rows))),
            {{Holder, Names, in_rows(Kind, Table, Limit, Query, Until)}, Left - Words};
        false ->
            {{Holder, Names, [too_large]}, Left}
    end.

in_rows(Kind, Table, Limit, Query, Until) ->
    Module = case Kind of dets -> dets; _ -> ets end,
    First = fun() -> Module:select(Table, [{'_', [], ['$_']}], Limit) end,
    try
        %% Otherwise a table that is resized meanwhile could hide rows. Only its owner could fix a private one, and nothing
        %% would release it if this process were killed.
        _ = is_atom(Kind) andalso Module:safe_fixtable(Table, true),
        try slices(read(Kind, First), fun(Rest) -> read(Kind, fun() -> Module:select(Rest) end) end, Query, Until, [])
        after is_atom(Kind) andalso Module:safe_fixtable(Table, false)
        end
    catch
        %% The table may have been deleted.
        error:_ -> [too_large || Module:info(Table, size) =/= undefined]
    end.

slices('$end_of_table', _Next, _Query, _Until, Found) ->
    Found;
slices({Rows, Rest}, Next, Query, Until, Found) when is_list(Rows) ->
    More = relupd_terms:find_in_rows(Rows, Found, Query),
    case relupd_sys:now_ms() < Until of
        true -> slices(Next(Rest), Next, Query, Until, More);
        false -> [too_large | More]
    end.

%% The owner of a private table only copies each slice, and handles its other messages in between.
read({private, Owner, OwnerKind}, Select) ->
    false = relupd_sys:is_large(Owner) orelse (OwnerKind =/= special andalso stays_busy(Owner, ?BUSY_POLLS)),
    {Asker, Tag} = {self(), make_ref()},
    Request = relupd_sys:inside(fun(_State) -> Asker ! {Tag, Select()} end),
    _ = relupd_sys:ask([{Owner, Request}], ?PATIENCE_MS, relupd_sys:now_ms() + ?PATIENCE_MS),
    [Slice] = relupd_sys:received(Tag),
    Slice;
read(_Kind, Select) ->
    Select().

stays_busy(Owner, Polls) ->
    not relupd_sys:is_between_messages(Owner)
        andalso (Polls =:= 0 orelse (timer:sleep(?BUSY_POLL_MS) =:= ok andalso stays_busy(Owner, Polls - 1))).

in_environment(Search) ->
    [{{environment, ac_tab}, [], relupd_terms:find(environment('$2'), shared, Query)}
     || Query <- [relupd_terms:query([], Search)], Query =/= none].

environment(Part) ->
    ets:select(ac_tab, [{{{env, '_', '$1'}, '$2'}, [], [Part]}]).

in_persistent_terms(Search, Until) ->
    Found = [{masked(Key), Names, Findings}
             || {Key, _} = Term <- persistent_terms(), Names <- [atoms(Key)],
                Query <- [relupd_terms:query(Names, Search)], Query =/= none,
                [_ | _] = Findings <- [case relupd_sys:now_ms() < Until of true -> relupd_terms:find(Term, shared, Query); false -> [too_large] end]],
    Named = lists:sublist(lists:usort([Key || {Key, _, _} <- Found]), ?MAX_NAMED_KEYS),
    [{case lists:member(Key, Named) of true -> {persistent_term, Key}; false -> persistent_term end, Names, Findings}
     || {Key, Names, Findings} <- Found].

persistent_terms() ->
    IsIgnored = fun(Owner) -> Owner =:= code_server orelse Owner =:= logger_config orelse is_own(Owner) end,
    [Term || {Key, _} = Term <- persistent_term:get(), not lists:any(IsIgnored, lists:sublist(atoms(Key), 1))].

atoms(Key) when is_atom(Key) -> [Key];
atoms(Key) when tuple_size(Key) =< ?MAX_KEY_SIZE -> [Part || Part <- tuple_to_list(Key), is_atom(Part)];
atoms(_Key) -> [].

%% A key may contain a secret, such as a token, so only its atoms leave the VM.
masked(Key) when is_atom(Key) -> Key;
masked(Key) when tuple_size(Key) =< ?MAX_KEY_SIZE ->
    list_to_tuple([if is_atom(Part) -> Part; true -> '_' end || Part <- tuple_to_list(Key)]);
masked(_Key) -> '_'.

%% The holders of the shapes that need no search: a store that has an entry, or a timer server that has a job.
-spec stored([relupd_terms:shape()], Platform :: [atom()]) -> [{shape, non_neg_integer(), Holder :: term()}].
stored(Shapes, Platform) ->
    [{shape, Id, Holder} || #{id := Id, pattern := Pattern} <- Shapes, Holder <- lists:sublist(holders(Pattern, Platform), 1)].

holders({stored, persistent_term, Names}, _Platform) ->
    [{persistent_term, masked(Key)} || {Key, _} <- persistent_terms(), atoms(Key) -- Names =/= atoms(Key)];
holders({stored, environment, Names}, _Platform) ->
    [{environment, ac_tab} || Key <- environment('$1'), lists:member(Key, Names)];
holders({stored, table, Names}, Platform) ->
    [{table, Name} || Name <- Names, has_rows(Name), Owner <- [ets:info(Name, owner)], is_pid(Owner),
                      not lists:member(application:get_application(Owner), [{ok, Application} || Application <- Platform])];
holders({function, _Function, true}, _Platform) ->
    [{timer, timer_tab} || Table <- ets:all(), ets:info(Table, owner) =:= whereis(timer_server), has_rows(Table)];
holders(_Pattern, _Platform) ->
    [].

has_rows(Table) ->
    not lists:member(ets:info(Table, size), [undefined, 0]).
