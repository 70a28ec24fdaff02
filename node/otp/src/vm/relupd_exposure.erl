%% What only the VM can tell an audit: which of its ports are distribution, and what guards them. The cookie stays here.
-module(relupd_exposure).

-export([facts/0]).

%% As long as the cookie that OTP makes by itself.
-define(LONG_ENOUGH, 20).

facts() ->
    Protocols = case init:get_argument(proto_dist) of {ok, [Given | _]} -> Given; error -> ["inet_tcp"] end,
    IsAllTls = lists:all(fun(Protocol) -> string:find(Protocol, "tls") =/= nomatch end, Protocols),
    Ours = try maps:get(port, maps:get(node(), maps:get(peers, relupd_cluster:roster()))) catch error:_ -> none end,
    {Tls, Plain} = lists:partition(fun({Port}) -> IsAllTls orelse Port =:= Ours end, ports()),
    #{plain => Plain, tls => Tls, verifies => verifies(), cookie => cookie(atom_to_list(erlang:get_cookie()))}.

%% Each in a tuple, because a list of numbers would cross the link as a text.
ports() ->
    {links, Links} = case whereis(net_kernel) of undefined -> {links, []}; Kernel -> process_info(Kernel, links) end,
    [{Number} || Port <- Links, is_port(Port), {error, enotconn} <- [inet:peername(Port)], {ok, Number} <- [inet:port(Port)]].

verifies() ->
    IsStrict = list_to_integer(erlang:system_info(otp_release)) >= 26,
    option(server, verify, verify_none) =:= verify_peer
        andalso option(server, fail_if_no_peer_cert, IsStrict) =:= true
        andalso option(client, verify, if IsStrict -> verify_peer; true -> verify_none end) =:= verify_peer.

%% From -ssl_dist_optfile, else from -ssl_dist_opt, as OTP takes them.
option(Side, Key, Default) ->
    try proplists:get_value(Key, ets:lookup_element(ssl_dist_opts, Side, 2), Default)
    catch error:badarg ->
        Words = case init:get_argument(ssl_dist_opt) of {ok, Lists} -> lists:append(Lists); error -> [] end,
        case lists:dropwhile(fun(Word) -> Word =/= lists:concat([Side, "_", Key]) end, Words) of
            [_, Value | _] -> list_to_atom(Value);
            _ -> Default
        end
    end.

cookie(Cookie) ->
    {Release, _Version} = init:script_id(),
    Has = fun(Word) -> string:find(string:lowercase(Cookie), Word) =/= nomatch end,
    case Cookie =:= Release orelse lists:any(Has, ["cookie", "secret", "changeme", "change_me", "password", "${"]) of
        true -> template;
        false when length(Cookie) < ?LONG_ENOUGH -> short;
        false -> strong
    end.
