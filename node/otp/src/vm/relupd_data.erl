%% What only the VM can tell about its state: the files that its boot has looked at, who shares its Mnesia database, and
%% the global names that it owns. Everything here reads tables, and calls no process of the app.
-module(relupd_data).

-export([facts/0, own_names/0, boot_names/0, missing_names/1]).

%% The daemon looks at each of these paths.
-define(MOST_PATHS, 5000).

-spec facts() -> #{boot := none | {integer(), [{atom(), binary()}]}, mnesia_copies := boolean() | unknown}.
facts() ->
    Boot = case relupd_boot:paths() of
               {EndedAt, Paths} -> {EndedAt, lists:sublist(Paths, ?MOST_PATHS)};
               none -> none
           end,
    #{boot => Boot, mnesia_copies => relupd_mnesia:has_copies()}.

%% The global names of processes on this node.
-spec own_names() -> [term()].
own_names() ->
    try [Name || is_alive(), Name <- global:registered_names(), owner(Name) =:= node()]
    catch error:_GlobalIsNotRunning -> []
    end.

%% Those that the boot has registered. A name that contains this node's is not meant for any other node.
-spec boot_names() -> [binary()].
boot_names() ->
    IsForThisNode = fun(Name) -> binary:match(term_to_binary(Name), atom_to_binary(node())) =/= nomatch end,
    [term_to_binary({node(), Name}) || Name <- own_names(), relupd_boot:has_registered(Name), not IsForThisNode(Name)].

%% Takes the result of boot_names/0 on a node that has stopped. Returns the names that have no other owner, as text.
-spec missing_names([binary()]) -> [binary()].
missing_names(Encoded) ->
    [unicode:characters_to_binary(io_lib:format("~0tp", [Name], [{chars_limit, 200}]))
     || {Stopped, Name} <- lists:map(fun erlang:binary_to_term/1, Encoded), lists:member(owner(Name), [none, Stopped])].

-spec owner(term()) -> node() | none.
owner(Name) ->
    case global:whereis_name(Name) of
        undefined -> none;
        Pid -> node(Pid)
    end.
