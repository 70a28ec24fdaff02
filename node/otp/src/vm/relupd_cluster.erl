%% The app's own Erlang cluster, in each of its VMs. This module stands in for epmd (erl_epmd(3)), gives TLS distribution its
%% certificates, and keeps the nodes connected.
%%
%% All that it knows comes from the roster, a file that the daemon replaces. So it works while no daemon runs.
%%
%% The process is a child of the kernel's net_sup, and its end would be the VM's: nothing in its loop may fail.
-module(relupd_cluster).

-export([boot_script/0, roster/0, verify/3, any_host/2, await_peers/0, connections/0, other_life/0]).
-export([start_link/0, init/0, register_node/2, register_node/3, listen_port_please/2, address_please/3,
         port_please/2, port_please/3, names/0, names/1]).

-define(TICK_MS, 250).
%% A node that does not answer is dialled after 1, 2, 4 ticks and so on. One that comes back dials by itself.
-define(LONGEST_PAUSE_TICKS, 8).
%% The incarnation of each node that was connected, and when it connected again without having restarted.
-define(MEETINGS, relupd_cluster_meetings).
%% For a host that does not answer. One whose VM is down refuses the connection at once.
-define(BOOT_WAITS_MS, 3000).
-define(RECENT_S, 3600).
-define(HOSTS_FILE, ".hosts.erlang").
-define(HOSTS_ARE_OURS, "%% Written by relupd.\n").
%% Of the distribution protocol, since OTP 23.
-define(VERSION, 6).
%% IP_FREEBIND, which IPv6 sockets have too. The app must start even if the host does not have its private address yet.
-define(FREEBIND, {raw, 0, 15, <<1:32/little>>}).

%% Prepares distribution from the roster. It runs in net_sup, which owns OTP's table of TLS options, before net_kernel starts.
%% Plain is the release's own protocol in the mode `both`, else none.
prepare() ->
    %% A failed insertion would put the VM's key into the log.
    ets:info(ssl_dist_opts, owner) =:= self() orelse exit({net_sup_does_not_own_the_table, ssl_dist_opts}),
    {ok, [[Path, Plain]]} = init:get_argument(relupd_peer_list),
    {ok, [[Script | _] | _]} = init:get_argument(boot),
    Roster = #{address := Address} = read(Path),
    persistent_term:put(?MODULE, #{path => Path, roster => Roster, boot_script => Script}),
    %% The process of each TLS connection, and the seat of the certificate that it has accepted.
    ?MODULE = ets:new(?MODULE, [named_table, public]),
    relupd_plain_dist:prepare(list_to_atom(Plain)),
    ok = application:set_env(kernel, inet_dist_use_interface, Address),
    Listen = application:get_env(kernel, inet_dist_listen_options, []),
    ok = application:set_env(kernel, inet_dist_listen_options, [?FREEBIND | Listen]),
    ets:insert(ssl_dist_opts, options(Roster)).

%% The script that has loaded this module, or none if relupd does not manage the VM's distribution.
boot_script() ->
    maps:get(boot_script, persistent_term:get(?MODULE, #{}), none).

read(Path) ->
    {ok, Bytes} = prim_file:read_file(Path),
    binary_to_term(Bytes).

roster() ->
    maps:get(roster, persistent_term:get(?MODULE)).

%% ---- TLS

options(Roster = #{authority := Authority, certificate := Certificate, key := Key}) ->
    Trusted = [Authority | maps:get(other_authorities, Roster, [])],
    Both = [{cacerts, Trusted}, {cert, Certificate}, {key, {'PrivateKeyInfo', Key}}, {versions, ['tlsv1.3']},
            {verify, verify_peer}, {verify_fun, {fun ?MODULE:verify/3, []}}, {log_level, warning}],
    [{server, [{fail_if_no_peer_cert, true} | Both]},
     {client, [{customize_hostname_check, [{match_fun, fun ?MODULE:any_host/2}]} | Both]}].

%% A node's name is no host's name. Its certificate is bound to its seat instead.
any_host(_Wanted, _Presented) ->
    true.

%% The serial number ends in the seat, so a certificate is revoked as soon as its host has left the roster.
verify(_Certificate, {bad_cert, _} = Reason, _State) ->
    {fail, Reason};
verify(_Certificate, {extension, _}, State) ->
    {unknown, State};
verify(_Certificate, valid, State) ->
    {valid, State};
verify({'OTPCertificate', Signed, _Algorithm, _Signature}, valid_peer, State) ->
    Seat = element(3, Signed) band (1 bsl 64 - 1),
    case [Node || {Node, #{seat := Own}} <- maps:to_list(maps:get(peers, roster())), Own =:= Seat] of
        [] -> {fail, {bad_cert, {revoked, cessationOfOperation}}};
        Nodes -> ets:insert(?MODULE, {self(), Seat}), relupd_plain_dist:meets_by_tls(Nodes), {valid, State}
    end.

%% ---- in place of epmd

start_link() ->
    prepare(),
    {ok, proc_lib:spawn_link(?MODULE, init, [])}.

register_node(Name, Port) ->
    register_node(Name, Port, inet_tcp).

register_node(Name, Port, Driver) ->
    case relupd_plain_dist:is_opening() of
        true -> erl_epmd:register_node(Name, Port, Driver);
        %% net_kernel draws the creation.
        false -> {ok, -1}
    end.

listen_port_please(Name, Host) ->
    case relupd_plain_dist:is_opening() of
        true -> erl_epmd:listen_port_please(Name, Host);
        false -> {ok, maps:get(port, maps:get(node_name(Name, Host), maps:get(peers, roster())))}
    end.

address_please(Name, Host, Family) ->
    Node = node_name(Name, Host),
    case {relupd_plain_dist:is_chosen(Node), roster()} of
        {true, _} -> erl_epmd:address_please(Name, Host, Family);
        {false, #{peers := #{Node := #{address := Address, port := Port}}}} -> {ok, Address, Port, ?VERSION};
        {false, _} -> {error, nxdomain}
    end.

%% Asked only about the nodes that address_please/3 has no port for.
port_please(Name, Host) -> erl_epmd:port_please(Name, Host).
port_please(Name, Host, Timeout) -> erl_epmd:port_please(Name, Host, Timeout).

names() ->
    names(host(node())).

%% For net_adm:world/0 and libcluster.
names(Host) when is_atom(Host) ->
    names(atom_to_list(Host));
names(Host) ->
    {ok, [{hd(string:split(atom_to_list(Node), "@")), Port}
          || {Node, #{port := Port, address := Address}} <- expected(), Host =:= host(Node) orelse Host =:= Address]}.

node_name(Name, Host) ->
    list_to_atom(lists:concat([Name, "@", Host])).

host(Node) ->
    lists:last(string:split(atom_to_list(Node), "@")).

%% Without the names that are only reserved.
possible() ->
    [Peer || {_Node, #{is_expected := true}} = Peer <- maps:to_list(maps:get(peers, roster()))].

%% A host has one life most of the time. So its other name is left out while one is connected: a second life dials by itself.
expected() ->
    Connected = nodes([this, connected]),
    Taken = [Seat || {Node, #{seat := Seat}} <- possible(), lists:member(Node, Connected)],
    [Peer || {Node, #{seat := Seat}} = Peer <- possible(), lists:member(Node, Connected) orelse not lists:member(Seat, Taken)].

%% ---- staying connected

init() ->
    process_flag(priority, high),
    %% Applications wait for the kernel, and the kernel loads crypto's native code last.
    await(fun erlang:is_alive/0),
    true = relupd_plain_dist:is_on() orelse erlang:set_cookie(node(), maps:get(cookie, roster())),
    _ = (catch write_hosts()),
    await(fun() -> lists:keymember(kernel, 1, application:which_applications(infinity)) end),
    _ = (catch ets:new(?MEETINGS, [named_table, protected])),
    _ = (catch net_kernel:monitor_nodes(true)),
    _ = (catch lists:foreach(fun ask_incarnation/1, nodes())),
    _ = (catch meet_other_life()),
    loop(none, #{}).

%% Called by the boot script. An application that looks for its peers when it starts must not race the first connections:
%% Mnesia would create a database of its own.
await_peers() ->
    case persistent_term:get(?MODULE, none) =/= none andalso put(relupd_has_waited, true) of
        undefined ->
            Attempts = [spawn_monitor(net_kernel, connect_node, [Node]) || {Node, _} <- expected(), Node =/= node()],
            Until = erlang:monotonic_time(millisecond) + ?BOOT_WAITS_MS,
            lists:foreach(fun({_Pid, Monitor}) -> await_attempt(Monitor, Until) end, Attempts);
        _UnmanagedOrAgain ->
            ok
    end.

await_attempt(Monitor, Until) ->
    receive {'DOWN', Monitor, _, _, _} -> ok
    after max(0, Until - erlang:monotonic_time(millisecond)) -> erlang:demonitor(Monitor, [flush])
    end.

meet_other_life() ->
    [spawn(net_kernel, connect_node, [Node]) || Node <- other_life()].

%% The name of the VM that runs beside this one during an overlap. There is none if relupd does not manage the distribution.
-spec other_life() -> [node()].
other_life() ->
    [Node || boot_script() =/= none,
             #{seat := Own} <- [maps:get(node(), maps:get(peers, roster()), none)],
             {Node, #{seat := Seat}} <- possible(), Seat =:= Own, Node =/= node()].

await(Condition) ->
    Condition() orelse receive after 1 -> await(Condition) end.

loop(Stamp, Missing) ->
    {Now, Still} = try Followed = follow(Stamp), expel(), {Followed, dial(Missing)} catch _:_ -> {Stamp, Missing} end,
    rest(erlang:monotonic_time(millisecond) + ?TICK_MS),
    loop(Now, Still).

rest(Until) ->
    receive Message -> _ = (catch note(Message)), rest(Until)
    after max(0, Until - erlang:monotonic_time(millisecond)) -> ok
    end.

note({nodeup, Node}) ->
    ask_incarnation(Node);
note({incarnation, Node, Creation}) ->
    Times = case ets:lookup(?MEETINGS, Node) of
        [{_, Creation, Earlier}] -> [erlang:monotonic_time(second) | recent(Earlier)];
        _FirstOrRestarted -> []
    end,
    ets:insert(?MEETINGS, {Node, Creation, Times});
note(_Stray) ->
    ok.

ask_incarnation(Node) ->
    Keeper = self(),
    spawn(fun() -> catch Keeper ! {incarnation, Node, erpc:call(Node, erlang, system_info, [creation], 5000)} end).

recent(Times) ->
    [At || At <- Times, At > erlang:monotonic_time(second) - ?RECENT_S].

%% A roster that cannot be read leaves the last one in force.
follow(Stamp) ->
    Known = #{path := Path, roster := Before} = persistent_term:get(?MODULE),
    try
        {ok, Info} = prim_file:read_file_info(Path, [{time, posix}]),
        Now = {element(2, Info), element(6, Info), element(12, Info)},
        %% Size, time and inode can be the same for two writes within a second.
        case Now =:= Stamp andalso element(6, Info) < os:system_time(second) - 1 orelse read(Path) of
            true -> ok;
            Before -> ok;
            Roster -> take(Known#{roster := Roster}, Before)
        end,
        Now
    catch
        _:_ -> Stamp
    end.

take(Known = #{roster := Roster = #{peers := Peers}}, #{peers := Before}) ->
    %% OTP reads this table for each connection, and only its owner may write it.
    Renew = fun(State) -> ets:insert(ssl_dist_opts, options(Roster)), State end,
    _ = sys:replace_state(ets:info(ssl_dist_opts, owner), Renew),
    persistent_term:put(?MODULE, Known),
    Where = fun(Node, In) -> maps:with([seat, address], maps:get(Node, In, #{})) end,
    [erlang:disconnect_node(Node)
     || Node <- nodes(connected), is_map_key(Node, Before), Where(Node, Before) =/= Where(Node, Peers)],
    maps:get(expects_forgeries, Roster, false) andalso expel_strangers(Peers),
    write_hosts().

%% A stolen CA key can forge any peer's certificate. Connections from the peers' own addresses stay, to avoid a netsplit.
expel_strangers(Peers) ->
    Known = [Address || #{address := Address} <- maps:values(Peers)],
    [erlang:disconnect_node(Node)
     || Node <- nodes(connected), {ok, {net_address, {Address, _Port}, _Host, tls, _Family}} <- [net_kernel:node_info(Node, address)],
        not lists:member(Address, Known)].

%% By certificate, because a node may give any name. At each tick, because a handshake may outlast its seat.
expel() ->
    Seats = maps:from_keys([Seat || #{seat := Seat} <- maps:values(maps:get(peers, roster()))], taken),
    [begin exit(Connection, kill), ets:delete(?MODULE, Connection) end
     || {Connection, Seat} <- ets:tab2list(?MODULE), not (is_map_key(Seat, Seats) andalso is_process_alive(Connection))].

dial(Missing) ->
    IsStopping = element(1, init:get_status()) =:= stopping,
    Nodes = [Node || not IsStopping, {Node, _} <- expected()] -- nodes([this, connected]),
    maps:from_list([{Node, dial(Node, maps:get(Node, Missing, {0, 1}))} || Node <- Nodes]).

dial(Node, {0, Pause}) ->
    spawn(net_kernel, connect_node, [Node]),
    {Pause - 1, min(2 * Pause, ?LONGEST_PAUSE_TICKS)};
dial(_Node, {Left, Pause}) ->
    {Left - 1, Pause}.

%% A file of the app's own stays as it is.
write_hosts() ->
    Hosts = lists:usort([["'", host(Node), "'.\n"] || {Node, _} <- expected()]),
    Write = fun() ->
        ok = prim_file:write_file(?HOSTS_FILE ".new", [?HOSTS_ARE_OURS | Hosts]),
        prim_file:rename(?HOSTS_FILE ".new", ?HOSTS_FILE)
    end,
    case prim_file:read_file(?HOSTS_FILE) of
        {ok, Text} when Text =/= <<>> -> lists:prefix(?HOSTS_ARE_OURS, binary_to_list(Text)) andalso Write();
        _NoneOrCutOff -> Write()
    end.

%% ---- for the daemon, in every mode

%% This node, whom it is connected to and by which protocol, and the end of the certificate that it shows.
connections() ->
    Protocol = fun(Node) ->
        case net_kernel:node_info(Node, address) of
            {ok, {net_address, _Address, _Host, Name, _Family}} -> [{Node, Name}];
            _GoneMeanwhile -> []
        end
    end,
    #{node => node(),
      peers => lists:flatmap(Protocol, lists:sort(nodes(connected))),
      reconnects => try [{Node, length(Recent)} || {Node, _, Times} <- ets:tab2list(?MEETINGS), [_ | _] = Recent <- [recent(Times)]]
                    catch error:badarg -> []
                    end,
      mnesia_apart => relupd_mnesia:apart(),
      until => try maps:get(until, roster()) catch error:badarg -> none end}.
