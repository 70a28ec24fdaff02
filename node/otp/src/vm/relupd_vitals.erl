%% Reports how close the VM is to its limits, and finds processes that are blocked. It reads neither their state nor their
%% messages.
-module(relupd_vitals).
-export([limits/0, blocked/1]).

%% Of the processes with the longest mailboxes, only a few are watched.
-define(CANDIDATES, 100).
-define(WATCHED, 5).
%% A process that waits for more than this many others, directly or not, is not judged.
-define(LONGEST_CHAIN, 20).
-define(GLANCE_MS, 2).
%% A process that takes no message still uses a few reductions for each that arrives, and more if it searches its mailbox.
-define(PER_MESSAGE_IN_SLEEP, 4).
-define(PER_MESSAGE, 14).
-define(SPARE_REDUCTIONS, 20).

%% A process with one of these modules on its stack waits for a socket or a pool.
-define(OF_IO, ["prim_inet", "prim_socket", "inet", "gen_tcp", "gen_udp", "socket", "ssl", "tls_", "httpc", "erpc", "rpc",
                "poolboy", "hackney", "epgsql", "pgo", "mysql", "eredis", "Elixir.DBConnection", "Elixir.NimblePool",
                "Elixir.Finch", "Elixir.Mint", "Elixir.Redix"]).

-type reading() :: #{pid() => {Reductions :: integer(), Messages :: integer(), PerMessage :: pos_integer()}}.

-spec limits() -> [{atoms | processes | ports, Used :: non_neg_integer(), Limit :: pos_integer()}].
limits() ->
    [{atoms, erlang:system_info(atom_count), erlang:system_info(atom_limit)},
     {processes, erlang:system_info(process_count), erlang:system_info(process_limit)},
     {ports, erlang:system_info(port_count), erlang:system_info(port_limit)}].

%% The processes that have a caller waiting, take no message for this long, and wait for nothing outside the VM.
-spec blocked(Milliseconds :: pos_integer()) -> [{Name :: binary(), Messages :: non_neg_integer()}].
blocked(Milliseconds) ->
    case [{Pid, Reading} || Pid <- longest_mailboxes(), #{} = Reading <- [read(Pid)]] of
        [] ->
            [];
        Before ->
            timer:sleep(Milliseconds * 3 div 4),
            Still = [{Pid, messages(Pid)} || {Pid, Reading} <- Before, stood_still(Reading, read(Pid))],
            [{name(Pid), Messages} || {Pid, Messages} <- never_shorter(Still, relupd_sys:now_ms() + Milliseconds div 4)]
    end.

-spec longest_mailboxes() -> [pid()].
longest_mailboxes() ->
    Lengths = [{-Messages, Pid} || Pid <- erlang:processes(), Messages <- [messages(Pid)], Messages > 0],
    lists:sublist([Pid || {_, Pid} <- lists:sublist(lists:sort(Lengths), ?CANDIDATES), has_caller(Pid)], ?WATCHED).

%% A process that never reads its mailbox, and that nobody waits for, is not why the health checks fail.
-spec has_caller(pid()) -> boolean().
has_caller(Pid) ->
    case erlang:process_info(Pid, monitored_by) of
        {_, Watchers} -> lists:any(fun is_calling/1, Watchers);
        undefined -> false
    end.

-spec is_calling(term()) -> boolean().
is_calling(Pid) ->
    is_pid(Pid) andalso node(Pid) =:= node() andalso erlang:process_info(Pid, current_function) =:= {current_function, {gen, do_call, 4}}.

-spec messages(pid()) -> non_neg_integer().
messages(Pid) ->
    case erlang:process_info(Pid, message_queue_len) of {_, Messages} -> Messages; undefined -> 0 end.

%% Reads the process and all that it waits for, unless one of them works, or waits for something outside the VM.
-spec read(pid()) -> reading() | excused.
read(Pid) ->
    follow([Pid], #{}).

-spec follow([term()], reading()) -> reading() | excused.
follow([], Reading) ->
    Reading;
follow([Pid | Others], Reading) when is_map_key(Pid, Reading) ->
    follow(Others, Reading);
follow([Pid | Others], Reading) when is_pid(Pid), node(Pid) =:= node(), map_size(Reading) < ?LONGEST_CHAIN ->
    case erlang:process_info(Pid, [status, current_stacktrace, reductions, message_queue_len]) of
        [{_, waiting}, {_, Trace}, {_, Reductions}, {_, Messages}] ->
            case awaited(Pid, [{M, F, A} || {M, F, A, _Location} <- Trace], map_size(Reading) =:= 0) of
                outside -> excused;
                timer -> follow(Others, Reading#{Pid => {Reductions, Messages, ?PER_MESSAGE_IN_SLEEP}});
                Awaited -> follow(Awaited ++ Others, Reading#{Pid => {Reductions, Messages, ?PER_MESSAGE}})
            end;
        _WorkingOrGone ->
            excused
    end;
follow(_RemoteOrTooMany, _Reading) ->
    excused.

%% A caller monitors the process that it waits for. If that is an idle server, it has put its reply off until something
%% else happens, as a pool and the client of a database do.
-spec awaited(pid(), [mfa()], IsFirst :: boolean()) -> outside | timer | [term()].
awaited(Pid, Frames, IsFirst) ->
    IsIdle = not IsFirst andalso relupd_sys:is_between_messages(Pid),
    case {IsIdle orelse lists:any(fun is_io/1, Frames), Frames} of
        {true, _} -> outside;
        {false, [{Module, sleep, 1} | _]} when Module =:= timer; Module =:= 'Elixir.Process' -> timer;
        {false, _} -> monitored(erlang:process_info(Pid, [links, monitored_by, monitors]))
    end.

%% The owner of a socket or a port may wait for its messages. A socket of the module `socket` monitors its owner.
-spec monitored([{atom(), [term()]}] | undefined) -> outside | [term()].
monitored([{_, Links}, {_, Watchers}, {_, Monitors}]) ->
    case lists:all(fun erlang:is_pid/1, Links ++ Watchers) of
        true -> [resolve(Target) || {_Kind, Target} <- Monitors];
        false -> outside
    end;
monitored(undefined) ->
    outside.

-spec resolve(term()) -> term().
resolve({Name, Node}) when is_atom(Name), Node =:= node() -> whereis(Name);
resolve(Target) -> Target.

-spec is_io(mfa()) -> boolean().
is_io({Module, _Function, _Arity}) ->
    lists:any(fun(Prefix) -> lists:prefix(Prefix, atom_to_list(Module)) end, ?OF_IO).

-spec stood_still(reading(), reading() | excused) -> boolean().
stood_still(_Before, excused) ->
    false;
stood_still(Before, After) ->
    IsStill = fun({Pid, {Reductions, Messages, PerMessage}}) ->
        case Before of
            #{Pid := {Used, Had, _}} -> Messages >= Had andalso Reductions - Used =< PerMessage * (Messages - Had) + ?SPARE_REDUCTIONS;
            #{} -> false
        end
    end,
    lists:all(IsStill, maps:to_list(After)).

%% A flood of messages can hide the few reductions of a slow process, but its mailbox still shrinks now and then.
-spec never_shorter([{pid(), non_neg_integer()}], Until :: integer()) -> [{pid(), non_neg_integer()}].
never_shorter(Mailboxes, Until) ->
    case Mailboxes =/= [] andalso relupd_sys:now_ms() < Until of
        true ->
            timer:sleep(?GLANCE_MS),
            never_shorter([{Pid, Now} || {Pid, Had} <- Mailboxes, Now <- [messages(Pid)], Now >= Had], Until);
        false ->
            Mailboxes
    end.

-spec name(pid()) -> binary().
name(Pid) ->
    case erlang:process_info(Pid, registered_name) of
        {_, Name} -> atom_to_binary(Name);
        _Unnamed -> list_to_binary(pid_to_list(Pid))
    end.
