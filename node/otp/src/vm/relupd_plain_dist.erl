%% The mode `both`: beside TLS the VM speaks its release's own distribution, with epmd and the release's cookie. So a cluster
%% stays whole while its nodes go over to TLS one by one, or back.
%%
%% OTP asks each protocol of -proto_dist whether it takes a node. This one takes those that have no port for TLS open.
-module(relupd_plain_dist).

-export([prepare/1, is_on/0, is_opening/0, is_chosen/1, meets_by_tls/1]).
-export([listen/2, select/1, setup/5, accept/1, accept_connection/5, close/1, address/0]).

%% net_kernel waits meanwhile. A host on the same network refuses or accepts far sooner.
-define(KNOCK_MS, 200).

prepare(none) ->
    ok;
prepare(Module) ->
    Interface = application:get_env(kernel, inet_dist_use_interface),
    ?MODULE = ets:new(?MODULE, [named_table, public]),
    ets:insert(?MODULE, [{module, Module}, {interface, Interface}]).

is_on() ->
    ets:whereis(?MODULE) =/= undefined.

%% Whether the calling process is opening the plain port.
is_opening() ->
    get(?MODULE) =:= opening.

is_chosen(Node) ->
    is_on() andalso ets:lookup(?MODULE, Node) =/= [{Node, tls}].

%% Over TLS the cookie is the cluster's.
meets_by_tls(Nodes) ->
    [erlang:set_cookie(Node, maps:get(cookie, relupd_cluster:roster())) || is_on(), Node <- Nodes, Node =/= node()].

plain() ->
    ets:lookup_element(?MODULE, module, 2).

listen(Name, Host) ->
    %% OTP starts only the -epmd_module, which is relupd's.
    _ = erl_epmd:start_link(),
    OfTls = application:get_env(kernel, inet_dist_use_interface),
    use_interface(ets:lookup_element(?MODULE, interface, 2)),
    put(?MODULE, opening),
    try (plain()):listen(Name, Host)
    after
        erase(?MODULE),
        use_interface(OfTls)
    end.

use_interface({ok, Address}) -> application:set_env(kernel, inet_dist_use_interface, Address);
use_interface(undefined) -> application:unset_env(kernel, inet_dist_use_interface).

select(Node) ->
    case speaks_tls(maps:find(Node, maps:get(peers, relupd_cluster:roster()))) of
        true ->
            ets:insert(?MODULE, {Node, tls}),
            false;
        false ->
            ets:delete(?MODULE, Node),
            is_map_key(Node, maps:get(peers, relupd_cluster:roster())) andalso erlang:set_cookie(Node, erlang:get_cookie()),
            (plain()):select(Node)
    end.

speaks_tls(error) ->
    false;
speaks_tls({ok, #{address := Address, port := Port}}) ->
    case gen_tcp:connect(Address, Port, [{active, false}], ?KNOCK_MS) of
        {ok, Socket} -> gen_tcp:close(Socket), true;
        {error, _} -> false
    end.

setup(Node, Type, Own, Names, Time) -> (plain()):setup(Node, Type, Own, Names, Time).
accept(Listener) -> (plain()):accept(Listener).
accept_connection(Acceptor, Socket, Own, Allowed, Time) -> (plain()):accept_connection(Acceptor, Socket, Own, Allowed, Time).
close(Listener) -> (plain()):close(Listener).
address() -> (plain()):address().
