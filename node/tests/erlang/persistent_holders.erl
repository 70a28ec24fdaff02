%% Checks that an inspection names only a few persistent terms, and still counts all of them.
%%
%% erl -noshell -pa RELUPD_MODULES -run persistent_holders main TERMS
-module(persistent_holders).
-export([main/1]).

main([Terms]) ->
    Count = list_to_integer(Terms),
    Keys = [{shop, list_to_atom(integer_to_list(Number))} || Number <- lists:seq(2, Count)],
    [persistent_term:put(Key, {cart, []}) || Key <- [erlang:make_tuple(1000, shop) | Keys]],
    Shape = #{id => 0, pattern => {tuple, cart, 2}, modules => [], is_local => false},
    Found = relupd_inspect:observe(#{changed => [], watched => [], shapes => [Shape], loops => [], remounts => [],
                                     children => [], platform => [kernel, stdlib], boot => [], kept_funs => [],
                                     changed_funs => [], near => #{}, timed => []}),
    Named = [Key || {{shape, 0, {persistent_term, Key}}, 1} <- Found],
    {20, true} = {length(Named), lists:member('_', Named)},
    [Others] = [Number || {{shape, 0, persistent_term}, Number} <- Found],
    Count = 20 + Others,
    io:format("all terms are counted~n"),
    halt().
