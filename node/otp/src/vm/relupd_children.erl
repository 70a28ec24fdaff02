%% Finds and restarts the children that an app's spec lists in `restart_children`.
-module(relupd_children).
-export([find/1, processes/1, restart/1]).
-export_type([child/0]).

-define(PATIENCE_MS, 5000).

-type child() :: #{name := binary(), supervisor := pid(), id := atom(), pid := pid() | restarting | undefined}.

%% Names are child ids as written in the source. Only supervisors are asked: any other process may crash on the question.
-spec find([binary()]) -> [child()].
find([]) ->
    [];
find(Names) ->
    [#{name => Name, supervisor => Supervisor, id => Id, pid => Pid}
     || Supervisor <- erlang:processes(), is_supervisor(Supervisor),
        {Id, Pid, _Type, _Modules} <- children(Supervisor), is_atom(Id),
        Name <- Names, lists:member(atom_to_binary(Id), [Name, iolist_to_binary(["Elixir.", Name])])].

%% The processes that a restart of the child replaces.
-spec processes(child()) -> [pid()].
processes(#{pid := Pid}) ->
    below(Pid).

below(Pid) when is_pid(Pid), node(Pid) =:= node() ->
    [Pid | [Below || is_supervisor(Pid), {_, Child, _, _} <- children(Pid), Below <- below(Child)]];
below(_NotRunning) ->
    [].

%% Returns a message for each child that did not start again.
-spec restart([binary()]) -> [binary()].
restart(Names) ->
    [iolist_to_binary(["cannot restart the child ", Name, ": ", relupd_processes:printed(Reason)])
     || #{name := Name} = Child <- find(Names), {error, Reason} <- [restart_child(Child)]].

restart_child(#{supervisor := Supervisor, id := Id}) ->
    try
        _ = supervisor:terminate_child(Supervisor, Id),
        supervisor:restart_child(Supervisor, Id)
    catch
        %% It was below another listed child, and has been restarted with it.
        exit:{noproc, _} -> ok
    end.

is_supervisor(Pid) ->
    case proc_lib:translate_initial_call(Pid) of {supervisor, _, 1} -> true; _ -> false end.

children(Supervisor) ->
    try gen_server:call(Supervisor, which_children, ?PATIENCE_MS) catch exit:_Gone -> [] end.
