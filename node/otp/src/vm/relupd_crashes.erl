%% Recognizes crashes in events, and reduces each to a few atoms. This runs in the process that reports one, so it only
%% looks at a bounded part of the event. No message, argument or state is kept.
-module(relupd_crashes).
-export([from_event/1, from_bandit/1, from_job/2, from_response/2, http_status/1]).
-export_type([found/0]).

-define(FRAMES, 12).
-define(NESTING, 8).
-define(LINKS, 16).
-define(FIRST_EPHEMERAL, 32768).

%% code: the app's own fault. outage: something that it depends on did not respond. shutdown: a process that it called
%% was being stopped.
-type cause() :: code | outage | shutdown.
%% The last element is the initial call, for crashes whose stack shows only OTP.
-type crash() :: {Type :: atom(), cause(), Frames :: [mfa()], [mfa()]}.
%% A hash that tells remote clients apart.
-type client() :: non_neg_integer() | unknown.
%% The last element is the process that the crash ends, unless it only served a request.
-type found() :: {crash(), client(), pid() | none} | none.

%% A server that crashes is reported by itself, by proc_lib and by its supervisor. Only proc_lib's report counts.
-spec from_event(logger:log_event()) -> found().
from_event(#{msg := {report, #{label := {proc_lib, crash}, report := [Info | _]}}}) ->
    {_, {Class, Raised, Stack}} = lists:keyfind(error_info, 1, Info),
    Initial = frames([{M, F, A, []} || {initial_call, {M, F, A}} <- Info]),
    {Reason, Ended} = case {Initial, Raised} of
        %% Some versions of Cowboy add the stack to the reason of an exit.
        {[{cowboy_stream_h, _, _}], {Exit, Stack}} -> {Exit, none};
        {[{cowboy_stream_h, _, _}], _} -> {Raised, none};
        _ -> {Raised, self()}
    end,
    IsClientsFault = lists:keymember('Elixir.Bandit.DelegatingHandler', 1, Initial) andalso is_clients_fault(Reason),
    case {Class, Reason} of
        _ when IsClientsFault -> none;
        {exit, {request_error, _Why, _Text}} -> none;
        {exit, {Failure, {Plug, call, [#{'__struct__' := 'Elixir.Plug.Conn'} = Conn, _]}}} ->
            case Failure of
                {Inner, InnerStack} when is_list(InnerStack) -> in_request(Inner, InnerStack, Conn);
                _ -> in_request(Failure, [{Plug, call, 2, []}], Conn)
            end;
        {throw, _} -> {crash({nocatch, Reason}, Stack, Initial), linked_client(self(), 1), Ended};
        _ -> {crash(Reason, Stack, Initial), linked_client(self(), 1), Ended}
    end;
%% A process that is killed reports nothing itself. Who killed it is unknown, so it counts like an outage.
from_event(#{msg := {report, #{label := {supervisor, child_terminated}, report := Report}}}) ->
    Child = proplists:get_value(offender, Report, []),
    case {lists:keyfind(reason, 1, Report), lists:keyfind(mfargs, 1, Child)} of
        {{_, killed}, {_, {M, F, A}}} ->
            Frames = frames([{M, F, if is_list(A) -> A; true -> 0 end, []}]),
            {{killed, outage, Frames, []}, unknown, proplists:get_value(pid, Child, none)};
        _ ->
            none
    end;
from_event(#{msg := {report, #{label := {'Elixir.Task.Supervisor', terminating}, report := #{reason := Reason}}}}) ->
    case erlang:process_info(self(), initial_call) of
        {_, {proc_lib, _, _}} -> none;
        _ -> {crash(Reason, [], []), unknown, self()}
    end;
from_event(#{msg := {report, #{label := {gen_event, terminate}, reason := {'EXIT', Reason}}}}) ->
    {crash(Reason, [], []), unknown, none};
%% A process that was started with a plain spawn.
from_event(#{meta := #{error_logger := #{emulator := true}}, msg := {_Format, [Pid | Arguments]}}) when is_pid(Pid) ->
    {crash(lists:last(Arguments), [], []), unknown, Pid};
%% Bandit and others catch an exception, and log it with this key.
from_event(#{meta := #{crash_reason := {Reason, Stack}} = Meta}) when is_list(Stack) ->
    case {Meta, lists:member(bandit, maps:get(domain, Meta, []))} of
        {#{conn := Conn}, _} -> in_request(Reason, Stack, Conn);
        %% The client did not speak HTTP.
        {_, true} -> none;
        {_, false} -> {crash(Reason, Stack, []), unknown, none}
    end;
from_event(_Event) ->
    none.

%% Bandit's connection process ends with these when a client resets the connection, or breaks the WebSocket protocol.
is_clients_fault(#{'__struct__' := 'Elixir.Bandit.TransportError'}) -> true;
is_clients_fault({deserializing, _}) -> true;
is_clients_fault(Text) when is_binary(Text) -> Text =:= <<"Inflation error">> orelse binary:longest_common_prefix([Text, <<"Received ">>]) =:= 9;
is_clients_fault(_Reason) -> false.

%% Takes the metadata of Bandit's exception event. Later versions unwrap the exception themselves.
-spec from_bandit(map()) -> found().
from_bandit(#{exception := #{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason, stack := Stack}} = Metadata) ->
    in_request(elixir('Elixir.Exception', normalize, [error, Reason, Stack]), Stack, maps:get(conn, Metadata, none));
from_bandit(#{kind := Kind, exception := Reason, stacktrace := Stack} = Metadata) ->
    in_request(case Kind of throw -> {nocatch, Reason}; _ -> Reason end, Stack, maps:get(conn, Metadata, none)).

%% Takes what a library of queues has caught. Oban wraps an exit or a throw.
-spec from_job(Reason :: term(), Stack :: list()) -> found().
from_job(#{'__struct__' := 'Elixir.Oban.CrashError', reason := Reason}, Stack) ->
    from_job(Reason, Stack);
from_job(Reason, Stack) ->
    {crash(Reason, Stack, []), unknown, none}.

%% Takes a connection that gets an error response without a crash, as it does if its handler rescues an exception. The cause may
%% be a dependency or the client, so it counts like an outage.
-spec from_response(Type :: atom(), Conn :: map()) -> found().
from_response(Type, Conn) ->
    {{Type, outage, [], []}, client(Conn), none}.

in_request(Reason, Stack, Conn) ->
    case http_status(Reason) < 500 orelse lists:prefix("Elixir.Bandit.", atom_to_list(type(Reason, ?NESTING))) of
        true -> none;
        false -> {crash(Reason, Stack, []), client(Conn), none}
    end.

%% The status that Plug responds with.
-spec http_status(Reason :: term()) -> non_neg_integer().
http_status(#{'__exception__' := true} = Exception) ->
    try elixir('Elixir.Plug.Conn.Status', code, [elixir('Elixir.Plug.Exception', status, [Exception])]) catch _:_ -> 500 end;
http_status(_Reason) ->
    500.

%% Elixir and Plug are part of the app, if at all, so dialyzer cannot check these calls.
elixir(Module, Function, Arguments) ->
    apply(Module, Function, Arguments).

%% A private address is probably a proxy's, and says nothing about the client.
client(#{req_headers := Headers, remote_ip := Address}) ->
    Agent = lists:keyfind(<<"user-agent">>, 1, Headers),
    case {lists:keyfind(<<"x-forwarded-for">>, 1, Headers), is_private(Address)} of
        {{_, Forwarded}, _} -> erlang:phash2({hd(binary:split(Forwarded, <<",">>)), Agent});
        {false, false} -> erlang:phash2({Address, Agent});
        {false, true} -> unknown
    end;
client(_Conn) ->
    unknown.

%% The client whose connection this process owns, or the process that it serves, as with Cowboy. A connection that this
%% host opened has an ephemeral port on this side.
linked_client(Pid, Hops) ->
    case erlang:process_info(Pid, links) of
        {links, Links} when length(Links) =< ?LINKS ->
            Peers = [Address || Port <- Links, is_port(Port), erlang:port_info(Port, name) =:= {name, "tcp_inet"},
                                {ok, {_, Own}} <- [inet:sockname(Port)], Own < ?FIRST_EPHEMERAL,
                                {ok, {Address, _}} <- [inet:peername(Port)], not is_private(Address)],
            case {Peers, Links} of
                {[Address], _} -> erlang:phash2(Address);
                {[], [Parent]} when Hops > 0, is_pid(Parent), node(Parent) =:= node() -> linked_client(Parent, Hops - 1);
                _ -> unknown
            end;
        _ ->
            unknown
    end.

is_private({A, B, _, _}) ->
    A =:= 10 orelse A =:= 127 orelse {A, B bsr 4} =:= {172, 1} orelse {A, B} =:= {192, 168} orelse {A, B bsr 6} =:= {100, 1};
is_private({0, 0, 0, 0, 0, 16#ffff, High, _}) -> is_private({High bsr 8, High band 255, 0, 0});
is_private({First, _, _, _, _, _, _, _}) -> First bsr 13 =/= 1;
is_private(_Other) -> true.

crash({Reason, [{M, F, _, Location} | _] = Stack}, _Outer, Initial) when is_atom(M), is_atom(F), is_list(Location) ->
    {type(Reason, ?NESTING), cause(Reason, ?NESTING), frames(Stack), Initial};
crash(Reason, Stack, Initial) ->
    {type(Reason, ?NESTING), cause(Reason, ?NESTING), frames(Stack), Initial}.

frames(Stack) ->
    [{M, F, if is_list(A) -> length(A); true -> A end} || {M, F, A, _Location} <- lists:sublist(Stack, ?FRAMES),
                                                         is_atom(M), is_atom(F), is_list(A) orelse is_integer(A)].

type(Reason, _Depth) when is_atom(Reason) -> Reason;
type(#{'__struct__' := 'Elixir.ErlangError', original := Reason}, Depth) when Depth > 0 -> type(Reason, Depth - 1);
type(#{'__struct__' := Name}, _Depth) when is_atom(Name) -> Name;
type(Reason, Depth) when tuple_size(Reason) > 0, Depth > 0 -> type(element(1, Reason), Depth - 1);
type(_Reason, _Depth) -> exit.

cause(_Reason, 0) ->
    code;
%% The exit of a call.
cause({Reason, {M, F, Arguments}}, Depth) when is_atom(M), is_atom(F), is_list(Arguments) ->
    case {type(Reason, 1), Arguments} of
        {Type, _} when Type =:= normal; Type =:= shutdown; Type =:= nodedown; Type =:= noconnection -> shutdown;
        %% The process may have been on another node.
        {noproc, [Name | _]} when is_tuple(Name); node(Name) =/= node() -> outage;
        _ -> cause(Reason, Depth - 1)
    end;
cause({erpc, noconnection}, _Depth) ->
    shutdown;
cause({Reason, [{_, _, _, _} | _]}, Depth) ->
    cause(Reason, Depth - 1);
%% Clients add their own details to an error, as in `{failed_connect, Details}` and `{shutdown, econnrefused}`.
cause({error, Reason}, Depth) when is_tuple(Reason) ->
    Parts = lists:sublist(tuple_to_list(Reason), 4),
    case lists:any(fun(Part) -> cause(Part, Depth - 1) =:= outage end, Parts) of true -> outage; false -> code end;
cause({Tag, Reason}, Depth) when Tag =:= badmatch; Tag =:= case_clause; Tag =:= with_clause; Tag =:= try_clause ->
    unmatched(Reason, Depth - 1);
cause({Tag, Reason}, Depth) when Tag =:= error; Tag =:= badrpc; Tag =:= erpc ->
    cause(Reason, Depth - 1);
cause(#{'__struct__' := 'Elixir.KeyError'}, _Depth) ->
    code;
cause(#{'__struct__' := Name} = Exception, Depth) when is_atom(Name) ->
    IsTransport = lists:any(fun(End) -> lists:suffix(End, atom_to_list(Name)) end, ["ConnectionError", "TransportError"]),
    case Exception of
        _ when IsTransport -> outage;
        #{postgres := #{code := Code}} -> cause(Code, Depth - 1);
        #{term := Reason} -> unmatched(Reason, Depth - 1);
        #{original := Reason} -> cause(Reason, Depth - 1);
        #{reason := Reason} -> cause(Reason, Depth - 1);
        #{} -> code
    end;
cause(Reason, _Depth) when is_atom(Reason) ->
    Outages = [timeout, closed, econnrefused, econnreset, etimedout, ehostunreach, enetunreach, nxdomain, nodedown,
               econnaborted, enotconn, epipe, failed_connect, socket_closed_remotely, no_connection, connect_timeout,
               checkout_timeout, sock_closed, sock_error, tcp_closed, disconnected,
               admin_shutdown, crash_shutdown, cannot_connect_now, too_many_connections, query_canceled,
               read_only_sql_transaction],
    case lists:member(Reason, Outages) of true -> outage; false -> code end;
cause(_Reason, _Depth) ->
    code.

%% The cause of a failed match on this value.
unmatched(Value, Depth) ->
    case upstream_status(case Value of {Tag, Response} when Tag =:= ok; Tag =:= error -> Response; _ -> Value end) of
        Status when is_integer(Status), Status >= 500, Status < 600; Status =:= 429 -> outage;
        _ -> cause(Value, Depth)
    end.

%% A connection holds the app's own response. The tuples are those of httpc and hackney.
upstream_status(#{'__struct__' := 'Elixir.Plug.Conn'}) -> none;
upstream_status(#{status_code := Status}) -> Status;
upstream_status(#{status := Status}) -> Status;
upstream_status({{_Version, Status, _Phrase}, _Headers, _Body}) -> Status;
upstream_status({ok, Status, _Headers, _Body}) -> Status;
upstream_status(_Value) -> none.
