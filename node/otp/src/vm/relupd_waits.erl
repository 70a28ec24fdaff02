%% Finds the start-up work that is waiting for an answer. With a nearer database, it would be part of the record of the boot.
-module(relupd_waits).
-export([is_starting/1, functions/1]).

-define(OF_MESSAGES, [handle_info, handle_cast, handle_event]).

%% Whether the record should wait for this process.
-spec is_starting(pid()) -> boolean().
is_starting(Pid) ->
    relupd_sys:is_at_work(Pid) orelse callbacks(Pid) =/= [].

%% The functions in which the work of this process will go on.
-spec functions(pid()) -> [{module(), atom()}].
functions(Pid) ->
    Stack = case relupd_sys:is_between_messages(Pid) orelse relupd_stack:read(Pid) of
        true -> [];
        too_large -> [relupd_sys:initial_call(Pid, dictionary(Pid))];
        {Frames, _Closures} -> Frames
    end,
    [{Module, Name} || {Module, Name, _} <- Stack] ++ callbacks(Pid).

%% The stack is no guide here: a tail call takes a callback off it, and a query is deeper than the frames that the VM reports.
callbacks(Pid) ->
    case {server(Pid), relupd_sys:is_between_messages(Pid)} of
        {[Module], false} -> [{Module, Name} || Name <- [handle_continue | ?OF_MESSAGES]];
        {[Module], true} -> [{Module, Name} || has_unanswered_socket(Pid), Name <- ?OF_MESSAGES];
        {[], false} -> [{Module, Name} || Owner <- owner(Pid), Module <- server(Owner), Name <- ?OF_MESSAGES];
        {[], true} -> []
    end.

%% The callback module, if it is a generic server and no supervisor.
server(Pid) ->
    [Module || is_pid(Pid), node(Pid) =:= node(), {Module, init, 1} = Initial <- [relupd_sys:initial_call(Pid, dictionary(Pid))],
               relupd_sys:is_server(Initial)].

%% The process that has started this task, or this plain process that waits for a timer, a socket or a reply.
owner(Pid) ->
    case {erlang:process_info(Pid, [current_function, status, parent]), lists:keyfind('$callers', 1, dictionary(Pid))} of
        {[{_, {prim_inet, accept0, _}} | _], _} -> [];
        {_, {_, [Caller | _]}} -> [Caller];
        {[{_, Function}, {_, Status}, {_, Parent}], _} -> [Parent || relupd_sys:waits_for([Function], Status) =/= message];
        {undefined, _} -> []
    end.

has_unanswered_socket(Pid) ->
    lists:any(fun is_unanswered/1, [Port || {_, Links} <- [erlang:process_info(Pid, links)], Port <- Links, is_port(Port)]).

is_unanswered(Port) ->
    case erlang:port_info(Port, name) =:= {name, "tcp_inet"} andalso inet:getstat(Port, [recv_cnt, send_cnt]) of
        {ok, [{recv_cnt, 0}, {send_cnt, Sent}]} -> Sent > 0;
        _ -> false
    end.

dictionary(Pid) ->
    case erlang:process_info(Pid, dictionary) of {_, Dictionary} -> Dictionary; undefined -> [] end.
