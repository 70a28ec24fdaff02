%% Finds the other nodes that belong to this node's Mnesia database.
-module(relupd_mnesia).
-export([apart/0, has_copies/0]).

%% Those that are connected, but do not run it together with this node.
%%
%% Returns none unless Mnesia is running. Only then does system_info/1 answer from memory, without loading the
%% application or reading its files.
-spec apart() -> none | [node()].
apart() ->
    try
        true = is_pid(whereis(mnesia_controller)),
        yes = info(is_running),
        Missing = lists:usort(info(db_nodes)) -- info(running_db_nodes),
        [Node || Node <- Missing, lists:member(Node, nodes())]
    catch
        _:_StoppedOrStarting -> none
    end.

%% Whether other nodes belong to the database. That is unknown unless Mnesia is running.
-spec has_copies() -> boolean() | unknown.
has_copies() ->
    try
        true = is_pid(whereis(mnesia_controller)),
        yes = info(is_running),
        lists:usort(info(db_nodes) ++ info(extra_db_nodes)) -- [node()] =/= []
    catch
        _:_StoppedOrStarting -> unknown
    end.

%% Most releases lack Mnesia, so this module must not depend on it.
-spec info(atom()) -> term().
info(Item) ->
    apply(list_to_existing_atom("mnesia"), system_info, [Item]).
