%% Asks supervisors for their children, and restarts those that an app's spec lists in `restart_children`.
-module(relupd_children).
-export([find/1, idle/1, supervisors/0, processes/1, restart/1]).
-export_type([child/0]).

-define(PATIENCE_MS, 5000).

-type child() :: #{name := binary(), supervisor := pid(), id := atom(), pid := pid() | restarting | undefined}.

%% Names are child ids as written in the source. Only supervisors are asked: any other process may crash on the question.
-spec find([binary()]) -> [child()].
find([]) ->
    [];
find(Names) ->
    [#{name => Name, supervisor => Supervisor, id => Id, pid => Pid}
     || Supervisor <- supervisors(),
        {Id, Pid, _Type, _Modules} <- children(Supervisor), is_atom(Id),
        Name <- Names, lists:member(atom_to_binary(Id), [Name, iolist_to_binary(["Elixir.", Name])]),
        can_restart(Supervisor, Id)].

%% The modules of the children that have no process, apart from the listed ones. Their start function has still run.
%% A large supervisor has dynamic children, which it forgets when they exit.
-spec idle([binary()]) -> [module()].
idle(Listed) ->
    Restarted = [{Supervisor, Id} || #{supervisor := Supervisor, id := Id} <- find(Listed)],
    lists:usort([Module || Supervisor <- supervisors(), not relupd_sys:is_large(Supervisor),
                           {Id, Pid, _Type, [_ | _] = Modules} <- children(Supervisor), not is_pid(Pid),
                           not lists:member({Supervisor, Id}, Restarted), Module <- Modules]).

-spec supervisors() -> [pid()].
supervisors() ->
    lists:filter(fun is_supervisor/1, erlang:processes()).

%% A supervisor does not keep the arguments of a temporary child.
can_restart(Supervisor, Id) ->
    case unless_gone(fun() -> supervisor:get_childspec(Supervisor, Id) end) of
        {ok, #{restart := Restart}} -> Restart =/= temporary;
        _Gone -> false
    end.

%% The processes that a restart of the child replaces.
-spec processes(child()) -> [pid()].
processes(#{pid := Pid}) ->
    below(Pid).

below(Pid) when is_pid(Pid), node(Pid) =:= node() ->
    [Pid | [Below || is_supervisor(Pid), {_, Child, _, _} <- children(Pid), Below <- below(Child)]];
below(_NotRunning) ->
    [].

%% Stops the children, then starts them in their original order. Returns a message for each that did not start again.
-spec restart([binary()]) -> [binary()].
restart(Names) ->
    %% A supervisor lists its newest child first.
    Stopped = [Child || Child <- find(Names), control(terminate_child, Child) =:= ok],
    [iolist_to_binary(["cannot restart the child ", Name, ": ", relupd_processes:printed(Reason)])
     || #{name := Name} = Child <- lists:reverse(Stopped), {error, Reason} <- [control(restart_child, Child)]].

control(Function, #{supervisor := Supervisor, id := Id}) ->
    unless_gone(fun() -> supervisor:Function(Supervisor, Id) end).

%% A child below another listed child is restarted with it.
unless_gone(Fun) ->
    try Fun() catch exit:{noproc, _} -> gone end.

%% The flag is read without waking the process, and it rules out most processes.
is_supervisor(Pid) ->
    erlang:process_info(Pid, trap_exit) =:= {trap_exit, true}
        andalso case proc_lib:translate_initial_call(Pid) of {supervisor, _, 1} -> true; _ -> false end.

children(Supervisor) ->
    try gen_server:call(Supervisor, which_children, ?PATIENCE_MS) catch exit:_Gone -> [] end.
