%% Ends a graceful stop as soon as the VM has nothing left to do.
%%
%% Before OTP 29, `user_sup` sleeps for a second so that buffered output gets written. By then every application and
%% the logger's handlers have stopped, and the app's clients are waiting for the next VM. This module takes the place
%% of that sleep. It waits for what the second was good for, and never for longer.
-module(relupd_stop).
-export([install/0, terminate/2, is_quiet/0]).

-define(LONGEST_MS, 1000).
-define(POLL_MS, 10).

%% `user_sup` is the callback module of a supervisor bridge, which calls only its terminate/2 after the start. The
%% bridge's state is private to OTP, so a state of any other shape stays as it is, and the VM stops as usual.
-spec install() -> ok.
install() ->
    Replace = fun({state, user_sup, User, User, Name}) -> {state, ?MODULE, User, User, Name};
                 (Other) -> Other
              end,
    try [sys:replace_state(Bridge, Replace) || not erlang:function_exported(user_drv, flush, 0),
                                               {user, Bridge, _, [user_sup]} <- supervisor:which_children(kernel_sup)] of
        _ -> ok
    catch
        _:_Stopping -> ok
    end.

-spec terminate(term(), pid()) -> ok.
terminate(_Reason, User) ->
    %% A write blocks for as long as nothing reads the output.
    {Waiter, Monitor} = spawn_monitor(fun() -> flush(User), flush(standard_error), wait_until_quiet() end),
    receive {'DOWN', Monitor, process, Waiter, _} -> true after ?LONGEST_MS -> exit(Waiter, kill) end,
    exit(User, kill),
    ok.

%% A device replies in order, so it has then written all earlier output, or queued it in its port.
flush(Device) ->
    try io:put_chars(Device, <<>>) catch error:_Closed -> ok end.

wait_until_quiet() ->
    receive after ?POLL_MS -> ok end,
    is_quiet() orelse wait_until_quiet().

%% Whether no other process runs, no port or socket has data to send, and no program is still exiting.
-spec is_quiet() -> boolean().
is_quiet() ->
    Ports = erlang:ports(),
    lists:all(fun is_waiting/1, erlang:processes() -- [self()])
        %% A closed port that is still sending is listed, but has no information.
        andalso lists:all(fun(Port) -> erlang:port_info(Port, queue_size) =:= {queue_size, 0} end, Ports)
        andalso has_only_programs_of(Ports).

is_waiting(Pid) ->
    lists:member(erlang:process_info(Pid, status), [{status, waiting}, {status, suspended}, undefined]).

%% A program whose port has closed may be cleaning up, and it is killed once the VM has exited. Programs are the
%% children of erl_child_setup, which is a child of the VM. If they cannot be listed, the whole second passes.
has_only_programs_of(Ports) ->
    Open = [integer_to_list(OsPid) || Port <- Ports, {os_pid, OsPid} <- [erlang:port_info(Port, os_pid)], is_integer(OsPid)],
    try lists:flatmap(fun children/1, children(os:getpid())) -- Open =:= [] catch error:_Unreadable -> false end.

children(OsPid) ->
    Threads = "/proc/" ++ OsPid ++ "/task/",
    {ok, Ids} = prim_file:list_dir(Threads),
    lists:flatmap(fun(Id) ->
                      {ok, Listed} = prim_file:read_file(Threads ++ Id ++ "/children"),
                      string:lexemes(binary_to_list(Listed), " \n")
                  end, Ids).
