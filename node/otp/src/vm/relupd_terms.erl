%% Searches a term for funs and for outdated values. The search runs where the term is, so nothing is copied.
-module(relupd_terms).
-export([search/3, query/2, for_states/1, needles/1, find/3, find_in_state/3, find_in_rows/3]).
-export_type([shape/0, search/0, query/0, finding/0]).

%% A search of this many terms occupies the searched process for about ten milliseconds.
-define(STATE_BUDGET, 400000).
%% The same for terms that no process of the app waits for.
-define(BUDGET, 5000000).
%% The keys and values of a larger map are not listed all at once.
-define(SMALL_MAP, 32).
-define(MAX_PATH, 4096).
-define(MAX_KEYWORDS, 256).
%% Marks a map iterator, which the tail of an improper list must not be taken for.
-define(PAIRS, '$relupd_pairs').
%% Most servers call their state one of these.
-define(USUAL_TAGS, [data, s, st, state]).

-type kind() :: number | binary | list | map | {tuple, non_neg_integer()} | {struct, module()}.
%% Each is described in the daemon, as a variant of `Shape`.
-type pattern() :: {struct, module(), Keys :: [atom()]}
                 | {tuple, Tag :: atom(), Size :: pos_integer()}
                 | {plain, Size :: pos_integer(), Tables :: [atom()]}
                 | {map, Has :: [term()], Lacks :: term()}
                 | {keywords, HasAny :: [atom()], Lacks :: atom()}
                 | {atom, atom(), CountsAsKey :: boolean()}
                 | {field, Struct :: module() | none, Key :: term(), kind()}
                 | {values, Size :: non_neg_integer(), FixedKeys :: [term()]}
                 | {function, mfa(), IsScheduled :: boolean()}
                 | {path, Application :: binary(), Files :: [binary()]}
                 | {stored, persistent_term | environment | table, Names :: [atom()]}
                 %% This module derives these two from `map` and `plain`.
                 | {exact_map, Has :: [term()]}
                 | {rows, Size :: pos_integer()}.
%% A local shape counts only in holders that belong to its modules, or are near them.
-type shape() :: #{id := non_neg_integer(), pattern := pattern(), modules := [module()], is_local := boolean()}.
-type finding() :: {shape, non_neg_integer()}
                 | {function, module(), Name :: atom() | [], ModuleMd5 :: binary()}
                 | too_large
                 | unknown_term.

-record(query, {shapes :: [shape()],
                %% The modules whose funs are wanted.
                funs :: #{module() => true},
                structs :: #{module() => [shape()]},
                tuples :: #{{atom(), pos_integer()} => [shape()]},
                plain :: [shape()],
                maps :: [shape()],
                keywords :: [shape()],
                atoms :: #{atom() => [shape()]},
                functions :: #{{module(), atom()} => [shape()]},
                paths :: [shape()]}).
-opaque query() :: #query{}.

-record(search, {local :: #{atom() | {rows, atom()} => [shape()]}, everywhere :: #query{}}).
-opaque search() :: #search{}.

-spec search([shape()], Funs :: [module()], Near :: #{module() => [atom()]}) -> search().
search(Shapes, Funs, Near) ->
    {Local, Global} = lists:partition(fun(#{is_local := IsLocal}) -> IsLocal end,
                                      [Shape || #{pattern := Pattern} = Shape <- Shapes, element(1, Pattern) =/= stored]),
    %% Unrelated maps often share a few keys, but rarely all of them.
    Exact = [Shape#{pattern := {exact_map, Has}} || #{pattern := {map, [_, _ | _] = Has, Lacks}} = Shape <- Local, Lacks =/= '__struct__'],
    Scopes = [{Name, Shape} || Shape <- Local, Name <- scope(Shape, Near)],
    #search{local = maps:groups_from_list(fun({Name, _}) -> Name end, fun({_, Shape}) -> Shape end, Scopes),
            everywhere = indexed(Global ++ Exact, maps:from_keys(Funs, true))}.

scope(#{pattern := {plain, _, Tables}, modules := Modules}, _Near) -> Modules ++ [{rows, Table} || Table <- Tables];
scope(#{modules := Modules}, Near) -> Modules ++ [Name || Module <- Modules, Name <- maps:get(Module, Near, [])].

%% What to look for in a holder with these names. A table also goes by `{rows, Name}`.
-spec query(Names :: [atom() | {rows, atom()}], search()) -> query() | none.
query(Names, #search{local = Local, everywhere = #query{shapes = Global, funs = Funs} = Everywhere}) ->
    Own = [One || Name <- Names, #{pattern := Pattern} = Shape <- maps:get(Name, Local, []),
                  One <- [Shape | [Shape#{pattern := {rows, element(2, Pattern)}} || is_tuple(Name)]]],
    case Own of
        [] when Global =:= [], map_size(Funs) =:= 0 -> none;
        [] -> Everywhere;
        _ -> indexed(lists:usort(Own) ++ Global, Funs)
    end.

indexed(Shapes, Funs) ->
    Of = fun(Kinds) -> [Shape || #{pattern := Pattern} = Shape <- Shapes, lists:member(element(1, Pattern), Kinds)] end,
    By = fun(Kind, Key) -> maps:groups_from_list(fun(#{pattern := Pattern}) -> Key(Pattern) end, Of([Kind])) end,
    Second = fun(Pattern) -> element(2, Pattern) end,
    #query{shapes = Shapes, funs = Funs,
           structs = By(struct, Second), tuples = By(tuple, fun({tuple, Tag, Size}) -> {Tag, Size} end),
           plain = Of([plain]), keywords = Of([keywords]), maps = Of([map, exact_map, field, values]),
           atoms = By(atom, Second), paths = Of([path]),
           functions = By(function, fun({function, {Module, Name, _}, _}) -> {Module, Name} end)}.

%% Without what only `needles/1` and `find_in_rows/3` need. A message would hold a second copy of each shape.
-spec for_states(query()) -> query().
for_states(Query) ->
    Query#query{shapes = []}.

%% A term has nothing to find if its printed form contains none of these. `none` if no text shows that.
-spec needles(query()) -> [binary()] | none.
needles(#query{shapes = Shapes}) ->
    Needles = [Needle || #{pattern := Pattern} <- Shapes, Needle <- needles_of(Pattern)],
    %% A closure does not print what it has captured.
    case lists:member(none, Needles) of true -> none; false -> [<<"#Fun<">> | Needles] end.

needles_of({function, {Module, _, _}, _}) -> [needle(Module)];
needles_of({field, _, Key, _}) -> [needle(Key)];
needles_of({path, _, _}) -> [<<"/lib/">>, <<"47,108,105,98,47">>];
needles_of({Kind, Name, _}) when Kind =:= struct; Kind =:= tuple; Kind =:= atom -> [needle(Name)];
needles_of({keywords, Keys, _}) -> lists:map(fun needle/1, Keys);
needles_of({map, [Key | _], _}) -> [needle(Key)];
needles_of({exact_map, [Key | _]}) -> [needle(Key)];
needles_of(_Pattern) -> [none].

needle(Atom) when is_atom(Atom) ->
    Text = atom_to_binary(Atom),
    case re:run(Text, "^[A-Za-z0-9_.@]+$", [{capture, none}]) of match -> Text; nomatch -> none end;
needle(_Other) ->
    none.

-spec find(term(), state | shared, query()) -> [finding()].
find(Term, Place, Query) ->
    %% Inside a process, an exception would pass for a search that has found nothing.
    try maps:keys(walk([Term], [], case Place of state -> ?STATE_BUDGET; shared -> ?BUDGET end, Query, #{}))
    catch error:_ -> [too_large]
    end.

%% The first element of a row is its key, even if that is an atom.
-spec find_in_rows([tuple()], Found :: [finding()], query()) -> [finding()].
find_in_rows(Rows, Found, #query{shapes = Shapes} = Query) ->
    Sized = [{shape, Id} || #{id := Id, pattern := {rows, Size}} <- Shapes, lists:any(fun(Row) -> tuple_size(Row) =:= Size end, Rows)],
    lists:usort(Sized ++ find(Rows, shared, Query) ++ Found).

%% A whole state with a usual tag is only compared with the records of the related modules.
-spec find_in_state(term(), Related :: [module()], query()) -> [finding()].
find_in_state(State, Related, Query) ->
    find(unwrapped(State, Related, Query), state, Query).

unwrapped(State, Related, #query{tuples = Tuples} = Query) when tuple_size(State) > 0 ->
    Tag = element(1, State),
    case {maps:find({Tag, tuple_size(State)}, Tuples), State} of
        {{ok, Shapes}, _} ->
            Counts = not lists:member(Tag, ?USUAL_TAGS) orelse lists:any(fun(#{modules := Modules}) -> Modules -- Related =/= Modules end, Shapes),
            case Counts of true -> State; false -> tuple_to_list(State) end;
        %% A gen_statem, whose data is the second element.
        {error, {Name, Data}} when tuple_size(Data) > 2 ->
            [Name, unwrapped(Data, Related, Query)];
        {error, _} ->
            State
    end;
unwrapped(State, _Related, _Query) ->
    State.

%% Later is a stack of lists and map iterators, so that the depth of a term costs no call stack.
walk(_Terms, _Later, 0, _Query, Found) ->
    Found#{too_large => true};
walk([Term | Rest], Later, Budget, Query, Found) when is_atom(Term), is_map_key(Term, Query#query.atoms) ->
    walk(Rest, Later, Budget - 1, Query, matched(map_get(Term, Query#query.atoms), Found));
%% Most terms are leaves. A guard that fails by raising is slow, so they do not get as far as those below.
walk([Term | Rest], Later, Budget, Query, Found) when is_atom(Term); is_number(Term); is_pid(Term); Term =:= [] ->
    walk(Rest, Later, Budget - 1, Query, Found);
walk([Term | Rest], Later, Budget, Query, Found) when is_list(Term) ->
    walk(Term, [Rest | Later], Budget - 1, Query, in_list(Term, Query, Found));
walk([Term | Rest], Later, Budget, Query, Found) when is_binary(Term) ->
    walk(Rest, Later, Budget - 1, Query, in_text(Term, Query, Found));
walk([Term | Rest], Later, Budget, Query, Found) when tuple_size(Term) > 0 ->
    walk(tuple_to_list(Term), [Rest | Later], Budget - 1, Query, in_tuple(Term, Query, Found));
walk([Term | Rest], Later, Budget, Query, Found) when map_size(Term) =< ?SMALL_MAP, map_size(Query#query.atoms) =:= 0 ->
    walk(maps:values(Term), [maps:keys(Term), Rest | Later], Budget - 1, Query, in_map(Term, Query, Found));
walk([Term | Rest], Later, Budget, Query, Found) when is_map(Term) ->
    walk([], [{?PAIRS, maps:iterator(Term)}, Rest | Later], Budget - 1, Query, in_map(Term, Query, Found));
walk([Term | Rest], Later, Budget, Query, Found) when is_function(Term) ->
    {env, Captured} = erlang:fun_info(Term, env),
    walk(Captured, [Rest | Later], Budget - 1, Query, in_fun(Term, Query, Found));
walk([Term | Rest], Later, Budget, Query, Found) when is_reference(Term); is_port(Term); is_bitstring(Term); Term =:= {} ->
    walk(Rest, Later, Budget - 1, Query, Found);
walk([Term | Rest], Later, Budget, Query, Found) ->
    case fields_of_native_record(Term) of
        {ok, Values} -> walk(Values, [Rest | Later], Budget - 1, Query, Found);
        error -> walk(Rest, Later, Budget - 1, Query, Found#{unknown_term => true})
    end;
walk([], [{?PAIRS, Iterator} | Later], Budget, Query, Found) ->
    case maps:next(Iterator) of
        {Key, Value, Next} when is_atom(Key) ->
            Shapes = [Shape || #{pattern := {atom, _, true}} = Shape <- maps:get(Key, Query#query.atoms, [])],
            walk([Value], [{?PAIRS, Next} | Later], Budget, Query, matched(Shapes, Found));
        {Key, Value, Next} ->
            walk([Key, Value], [{?PAIRS, Next} | Later], Budget, Query, Found);
        none ->
            walk([], Later, Budget, Query, Found)
    end;
walk([], [Terms | Later], Budget, Query, Found) when is_list(Terms) ->
    walk(Terms, Later, Budget, Query, Found);
walk([], [], _Budget, _Query, Found) ->
    Found;
walk([], [ImproperTail | Later], Budget, Query, Found) ->
    walk([ImproperTail], Later, Budget, Query, Found);
walk(ImproperTail, Later, Budget, Query, Found) ->
    walk([ImproperTail], Later, Budget, Query, Found).

%% OTP 29 has added these records and their module. A term of any later type raises an error here.
fields_of_native_record(Term) ->
    try {ok, [apply(records, get, [Name, Term]) || Name <- apply(records, get_field_names, [Term])]}
    catch error:_ -> error
    end.

in_tuple(Tuple, #query{functions = Functions} = Query, Found)
  when is_atom(element(1, Tuple)), is_atom(element(2, Tuple)), is_map_key({element(1, Tuple), element(2, Tuple)}, Functions) ->
    Gone = map_get({element(1, Tuple), element(2, Tuple)}, Functions),
    Exact = case Tuple of {_, _, Arguments} when length(Arguments) >= 0 -> with_arity(length(Arguments), Gone); _ -> [] end,
    %% Its user may add arguments, so any arity counts once the name itself is gone.
    Shapes = case Exact of [] -> [Shape || Shape <- Gone, is_only_arity(Shape, Gone)]; _ -> Exact end,
    in_tuple(Tuple, Query#query{functions = #{}}, matched(Shapes, Found));
in_tuple(Tuple, #query{tuples = Tuples}, Found) when map_size(Tuples) > 0, is_atom(element(1, Tuple)) ->
    matched(maps:get({element(1, Tuple), tuple_size(Tuple)}, Tuples, []), Found);
in_tuple(Tuple, #query{plain = [_ | _] = Plain}, Found) when not is_atom(element(1, Tuple)) ->
    matched([Shape || #{pattern := {plain, Size, _}} = Shape <- Plain, Size =:= tuple_size(Tuple)], Found);
in_tuple(_Tuple, _Query, Found) ->
    Found.

with_arity(Arity, Shapes) ->
    [Shape || #{pattern := {function, {_, _, Own}, _}} = Shape <- Shapes, Own =:= Arity].

%% Whether the loaded module has no other function of this name that stays.
is_only_arity(#{pattern := {function, {Module, Name, _}, _}}, Gone) ->
    Exports = case erlang:module_loaded(Module) of true -> erlang:get_module_info(Module, exports); false -> [] end,
    length([Arity || {Other, Arity} <- Exports, Other =:= Name]) =< length(Gone).

in_map(Map, #query{structs = Structs, maps = Shapes}, Found) ->
    OfStruct = case Map of #{'__struct__' := Module} -> maps:get(Module, Structs, []); #{} -> [] end,
    case {OfStruct, Shapes} of
        {[], []} -> Found;
        _ -> matched([Shape || #{pattern := Pattern} = Shape <- OfStruct ++ Shapes, is_outdated(Pattern, Map)], Found)
    end.

is_outdated({struct, _, Keys}, Struct) ->
    map_size(Struct) =/= length(Keys) orelse not has_all(Keys, Struct);
is_outdated({field, Struct, Key, Kind}, Map) ->
    Struct =:= maps:get('__struct__', Map, none) andalso is_map_key(Key, Map) andalso not fits(map_get(Key, Map), Kind);
is_outdated(_Pattern, #{'__struct__' := _}) ->
    false;
is_outdated({map, Has, Lacks}, Map) ->
    has_all(Has, Map) andalso not is_map_key(Lacks, Map);
is_outdated({exact_map, Has}, Map) ->
    map_size(Map) =:= length(Has) andalso has_all(Has, Map);
is_outdated({values, Size, FixedKeys}, Map) ->
    case maps:next(maps:iterator(Map)) of
        {_Key, Value, _Next} -> not fits(Value, {tuple, Size}) andalso not lists:any(fun(Key) -> is_map_key(Key, Map) end, FixedKeys);
        none -> false
    end.

fits(Value, _Kind) when is_atom(Value) -> true;
fits(Value, number) -> is_number(Value);
fits(Value, binary) -> is_bitstring(Value);
fits(Value, list) -> is_list(Value);
fits(Value, map) -> is_map(Value);
fits(Value, {tuple, Size}) -> is_tuple(Value) andalso tuple_size(Value) =:= Size;
fits(Value, {struct, Module}) -> is_map(Value) andalso maps:get('__struct__', Value, none) =:= Module.

has_all(Keys, Map) ->
    lists:all(fun(Key) -> is_map_key(Key, Map) end, Keys).

in_list([{Key, _} | _] = List, #query{keywords = [_ | _] = Shapes}, Found) when is_atom(Key), length(List) =< ?MAX_KEYWORDS ->
    Has = fun(One) -> lists:keymember(One, 1, List) end,
    matched([Shape || #{pattern := {keywords, Keys, Lacks}} = Shape <- Shapes, lists:any(Has, Keys), not Has(Lacks)], Found);
in_list(List, Query, Found) ->
    in_text(List, Query, Found).

in_text(_Text, #query{paths = []}, Found) ->
    Found;
in_text([$/ | _] = Text, Query, Found) ->
    in_path(try lists:sublist(Text, ?MAX_PATH) catch error:function_clause -> [] end, Query, Found);
in_text(Text, Query, Found) when byte_size(Text) < ?MAX_PATH, binary_part(Text, 0, 1) =:= <<"/">> ->
    in_path(Text, Query, Found);
in_text(_Text, _Query, Found) ->
    Found.

in_path(Path, #query{paths = Shapes}, Found) ->
    matched([Shape || {Name, Parts} <- relupd_boot:in_application(Path),
                      #{pattern := {path, Application, Files}} = Shape <- Shapes, Application =:= Name,
                      lists:any(fun(File) -> lists:prefix(Parts, filename:split(File)) end, Files)], Found).

in_fun(Fun, #query{funs = Funs, functions = Functions, atoms = Atoms}, Found) ->
    Info = fun(Item) -> element(2, erlang:fun_info(Fun, Item)) end,
    Module = Info(module),
    case Info(type) of
        local when is_map_key(Module, Funs) -> Found#{{function, Module, Info(name), Info(new_uniq)} => true};
        local -> Found;
        external ->
            matched(with_arity(Info(arity), maps:get({Module, Info(name)}, Functions, [])) ++ maps:get(Module, Atoms, []), Found)
    end.

matched(Shapes, Found) ->
    lists:foldl(fun(#{id := Id}, Acc) -> Acc#{{shape, Id} => true} end, Found, Shapes).
