%% Keeps new connections in the kernel's backlog, on runtimes that cannot suspend the whole app for a load.
%%
%% This has a time limit of its own. Like the proxy's hold, it interrupts no work, so it does not count toward `max_suspend`.
-module(relupd_acceptors).
-export([start/1, suspend/2, resume/1]).
-export_type([acceptors/0]).

-opaque acceptors() :: pid() | none.

%% The limit is in milliseconds, from the first suspension.
-spec start(Limit :: pos_integer()) -> acceptors().
start(Limit) ->
    case relupd_pause:can_freeze() of
        true -> none;
        false -> relupd_pause:start(Limit)
    end.

%% Suspends the processes that wait for a connection. Returns whether any of them could accept one until now.
-spec suspend(acceptors(), relupd_work:looks()) -> boolean().
suspend(none, _Looks) ->
    false;
suspend(Pause, Looks) ->
    Pids = [Pid || {Pid, #{state := State}} <- maps:to_list(Looks), is_acceptor(Pid, State)],
    CouldAccept = lists:any(fun can_run/1, Pids),
    _ = relupd_pause:set(Pause, maps:from_keys(Pids, process)),
    CouldAccept.

%% An acceptor counts as a loop if it can reach the changed code itself.
is_acceptor(_Pid, accepting) -> true;
is_acceptor(Pid, looping) -> relupd_pause:is_accepting(Pid);
is_acceptor(_Pid, _State) -> false.

can_run(Pid) ->
    erlang:process_info(Pid, status) =/= {status, suspended}.

-spec resume(acceptors()) -> ok.
resume(none) ->
    ok;
resume(Pause) ->
    _ = relupd_pause:stop(Pause),
    ok.
