%% Searches a term for funs and for values of an outdated shape. The search runs where the term is, so nothing is copied.
-module(relupd_terms).
-export([query/2, find/3, find_in_state/3, find_in_rows/3]).
-export_type([shape/0, query/0, finding/0]).

%% A search of this many terms occupies the searched process for some tens of milliseconds.
-define(BUDGET, 5000000).

-type pattern() :: {struct, module(), Keys :: [atom()]}
                 | {tuple, Tag :: atom(), Size :: pos_integer()}
                 | {plain, Size :: pos_integer(), Tables :: [atom()]}
                 | {map, Has :: [atom()], Lacks :: atom()}.
%% A local shape counts only in the processes of its modules.
-type shape() :: #{id := non_neg_integer(), pattern := pattern(), modules := [module()], is_local := boolean()}.
-type finding() :: {shape, non_neg_integer()}
                 | {function, module(), Name :: atom() | [], ModuleMd5 :: binary()}
                 | {atom, atom()}
                 | too_large.

-record(query, {structs :: #{module() => {non_neg_integer(), [atom()]}},
                tuples :: #{{atom(), pos_integer()} => shape()},
                plain :: [shape()],
                maps :: [shape()],
                atoms :: #{atom() => true},
                %% The callback module of the process that holds the term.
                holder = undefined :: module()}).
-opaque query() :: #query{}.

-spec query([shape()], Atoms :: [atom()]) -> query().
query(Shapes, Atoms) ->
    #query{structs = maps:from_list([{Module, {Id, Keys}} || #{id := Id, pattern := {struct, Module, Keys}} <- Shapes]),
           tuples = maps:from_list([{{Tag, Size}, Shape} || #{pattern := {tuple, Tag, Size}} = Shape <- Shapes]),
           plain = [Shape || #{pattern := {plain, _, _}} = Shape <- Shapes],
           maps = [Shape || #{pattern := {map, _, _}} = Shape <- Shapes],
           atoms = maps:from_keys(Atoms, true)}.

-spec find(term(), Holder :: module(), query()) -> [finding()].
find(Term, Holder, Query) ->
    maps:keys(walk([Term], [], ?BUDGET, Query#query{holder = Holder}, #{})).

%% The first element of a row is its key, even if that is an atom.
-spec find_in_rows([tuple()], Table :: atom(), query()) -> [finding()].
find_in_rows(Rows, Table, #query{plain = Plain} = Query) ->
    [{shape, Id} || #{id := Id, pattern := {plain, Size, Tables}} <- Plain, lists:member(Table, Tables),
                    lists:any(fun(Row) -> tuple_size(Row) =:= Size end, Rows)]
        ++ find(Rows, undefined, Query).

%% Every other server has a record named `state`, so a whole state is only compared with its own module's records.
-spec find_in_state(term(), Holder :: module(), query()) -> [finding()].
find_in_state(State, Holder, Query) ->
    find(unwrapped(State, Holder, Query), Holder, Query).

unwrapped(State, Holder, #query{tuples = Tuples} = Query) when tuple_size(State) > 0 ->
    case {maps:find({element(1, State), tuple_size(State)}, Tuples), State} of
        {{ok, #{modules := Modules}}, _} ->
            case lists:member(Holder, Modules) of true -> State; false -> tuple_to_list(State) end;
        %% A gen_statem, whose data is the second element.
        {error, {Name, Data}} when tuple_size(Data) > 2 ->
            [Name, unwrapped(Data, Holder, Query)];
        {error, _} ->
            State
    end;
unwrapped(State, _Holder, _Query) ->
    State.

%% Later is a stack of lists, so that the depth of a term costs no call stack.
walk(_Terms, _Later, 0, _Query, Found) ->
    Found#{too_large => true};
walk([Term | Rest], Later, Budget, Query, Found) when is_atom(Term), is_map_key(Term, Query#query.atoms) ->
    walk(Rest, Later, Budget - 1, Query, Found#{{atom, Term} => true});
walk([Term | Rest], Later, Budget, Query, Found) when is_list(Term), Term =/= [] ->
    walk(Term, [Rest | Later], Budget - 1, Query, Found);
walk([Term | Rest], Later, Budget, Query, Found) when tuple_size(Term) > 0 ->
    walk(tuple_to_list(Term), [Rest | Later], Budget - 1, Query, in_tuple(Term, Query, Found));
walk([Term | Rest], Later, Budget, Query, Found) when map_size(Term) > 0 ->
    walk(maps:values(Term), [maps:keys(Term), Rest | Later], Budget - 1, Query, in_map(Term, Query, Found));
walk([Term | Rest], Later, Budget, Query, Found) when is_function(Term) ->
    {env, Captured} = erlang:fun_info(Term, env),
    walk(Captured, [Rest | Later], Budget - 1, Query, in_fun(Term, Found));
walk([_Leaf | Rest], Later, Budget, Query, Found) ->
    walk(Rest, Later, Budget - 1, Query, Found);
walk([], [Terms | Later], Budget, Query, Found) ->
    walk(Terms, Later, Budget, Query, Found);
walk([], [], _Budget, _Query, Found) ->
    Found;
walk(ImproperTail, Later, Budget, Query, Found) ->
    walk([ImproperTail], Later, Budget, Query, Found).

in_tuple(Tuple, #query{tuples = Tuples} = Query, Found) when map_size(Tuples) > 0, is_atom(element(1, Tuple)) ->
    case maps:find({element(1, Tuple), tuple_size(Tuple)}, Tuples) of
        {ok, Shape} -> matched(Shape, Query, Found);
        error -> Found
    end;
in_tuple(Tuple, #query{plain = [_ | _] = Plain} = Query, Found) when not is_atom(element(1, Tuple)) ->
    Outdated = [Shape || #{pattern := {plain, Size, _}} = Shape <- Plain, Size =:= tuple_size(Tuple)],
    lists:foldl(fun(Shape, Acc) -> matched(Shape, Query, Acc) end, Found, Outdated);
in_tuple(_Tuple, _Query, Found) ->
    Found.

in_map(#{'__struct__' := Module} = Struct, #query{structs = Structs}, Found) ->
    case Structs of
        #{Module := {Id, Keys}} ->
            case map_size(Struct) =:= length(Keys) andalso has_all(Keys, Struct) of
                true -> Found;
                false -> Found#{{shape, Id} => true}
            end;
        #{} ->
            Found
    end;
in_map(_Map, #query{maps = []}, Found) ->
    Found;
in_map(Map, #query{maps = Shapes} = Query, Found) ->
    %% Unrelated maps often share a few keys, but rarely all of them.
    Outdated = [Shape#{is_local := IsLocal andalso (map_size(Map) < 2 orelse map_size(Map) > length(Has))}
                || #{pattern := {map, Has, Lacks}, is_local := IsLocal} = Shape <- Shapes,
                   has_all(Has, Map), not is_map_key(Lacks, Map)],
    lists:foldl(fun(Shape, Acc) -> matched(Shape, Query, Acc) end, Found, Outdated).

has_all(Keys, Map) ->
    lists:all(fun(Key) -> is_map_key(Key, Map) end, Keys).

matched(#{id := Id, is_local := IsLocal, modules := Modules}, #query{holder = Holder}, Found) ->
    case not IsLocal orelse lists:member(Holder, Modules) of
        true -> Found#{{shape, Id} => true};
        false -> Found
    end.

in_fun(Fun, Found) ->
    case erlang:fun_info(Fun, type) of
        {type, local} ->
            [Module, Name, Md5] = [element(2, erlang:fun_info(Fun, Item)) || Item <- [module, name, new_uniq]],
            Found#{{function, Module, Name, Md5} => true};
        {type, external} ->
            Found
    end.
