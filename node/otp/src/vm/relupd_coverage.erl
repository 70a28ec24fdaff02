%% Knows which functions have never run, on this VM and on its peers.
%%
%% From OTP 27 on, the JIT can set a flag in each function when it is first entered. A load resets the flags of its module, so
%% a table keeps them. Whatever is uncertain counts as having run.
-module(relupd_coverage).
-export([enable/0, start/0, unrun/2, unrun_since_load/1, save/1, lose/0, lose_if_in_use/2]).
-export([start_link/0, init/1, report/2, inherit/2]).

%% The compiler of OTP 25 does not know these functions.
-dialyzer({no_missing_calls, [enable/0, flags/1]}).

%% For a peer to say which VM it is.
-define(IDENTIFY_MS, 5000).
%% For the VM that takes this one's place to accept its flags.
-define(HAND_OVER_MS, 2000).

%% A node, and the number that tells its VM from earlier ones with that name.
-type peer() :: {node(), Creation :: integer() | unknown}.

%% Called by the boot script before it loads the app's modules. This has the effect of `+JPcover function`, which would keep
%% a VM without the JIT from starting. An app that sets that flag itself keeps its mode.
-spec enable() -> ok.
enable() ->
    IsWanted = os:getenv("RELUPD_COVERAGE") =/= "off" andalso not lists:member("-JPcover", erlang:system_info(emu_args)),
    _ = IsWanted andalso erlang:function_exported(code, coverage_support, 0) andalso code:coverage_support()
        andalso code:set_coverage_mode(function),
    ok.

%% Called once the kernel runs.
-spec start() -> ok.
start() ->
    case whereis(?MODULE) =:= undefined andalso os:getenv("RELUPD_COVERAGE") =/= "off" andalso flags(?MODULE) =/= unsupported of
        true ->
            %% This supervisor stops after all applications, and before the distribution.
            Keeper = #{id => ?MODULE, start => {?MODULE, start_link, []}, restart => temporary,
                       shutdown => 2 * ?IDENTIFY_MS + ?HAND_OVER_MS},
            _ = supervisor:start_child(kernel_safe_sup, Keeper),
            ok;
        false ->
            ok
    end.

-spec start_link() -> {ok, pid()} | {error, term()}.
start_link() ->
    proc_lib:start_link(?MODULE, init, [self()]).

%% The table lives as long as this process, which notes every VM that has been connected.
-spec init(pid()) -> no_return().
init(Supervisor) ->
    process_flag(trap_exit, true),
    true = register(?MODULE, self()),
    ?MODULE = ets:new(?MODULE, [named_table, public, bag]),
    ok = net_kernel:monitor_nodes(true),
    proc_lib:init_ack({ok, self()}),
    lists:foreach(fun identify/1, nodes()),
    follow_peers(Supervisor).

follow_peers(Supervisor) ->
    receive
        {nodeup, Node} when Node =/= node() -> identify(Node);
        {'EXIT', Supervisor, Reason} -> hand_over(), exit(Reason);
        _Other -> ok
    end,
    follow_peers(Supervisor).

%% Gives the flags to the VM that replaces this one in an overlap, which would otherwise have a peer that is gone. The VMs of
%% other hosts get nothing. What this VM has inherited is not passed on: a value that comes through every overlap is not one
%% that a restart would remove.
-spec hand_over() -> ok.
hand_over() ->
    Successors = [Node || Node <- relupd_cluster:other_life(), lists:member(Node, nodes())],
    case Successors =/= [] andalso lookup(lost) =:= [] of
        true ->
            Modules = lists:usort(erlang:loaded() ++ lists:append(ets:match(?MODULE, {{saved, '$1'}, '_'}))),
            Flags = [{Module, version(Module), Ran} || Module <- Modules, Ran <- run_here(Module, version(Module)), Ran =/= []],
            _ = erpc:multicall(Successors, ?MODULE, inherit, [identity(), Flags], ?HAND_OVER_MS),
            ok;
        false ->
            ok
    end.

%% In a module that differs between the two VMs, a function may have taken the place of one that has run.
-spec inherit(peer(), [{module(), Version :: binary() | none, [mfa()] | unknown}]) -> ok.
inherit(Peer, Flags) ->
    Rows = [{{inherited, Module}, case version(Module) of Version -> Ran; _Other -> unknown end} || {Module, Version, Ran} <- Flags],
    insert([Row || is_kept(), Row <- [{replaced, Peer} | Rows]]).

-spec identity() -> peer().
identity() ->
    {node(), erlang:system_info(creation)}.

%% Until the peer has answered, it is a VM that no report comes from.
identify(Node) ->
    Pending = {peer, {Node, make_ref()}},
    true = ets:insert(?MODULE, Pending),
    Creation = try erpc:call(Node, erlang, system_info, [creation], ?IDENTIFY_MS) catch _:_ -> unknown end,
    true = ets:insert(?MODULE, {peer, {Node, Creation}}),
    true = ets:delete_object(?MODULE, Pending).

%% Those of these functions that have run on no VM of the Erlang cluster. There are none if a peer is silent, or gone
%% without a hand-over, because this VM may hold what that one has made.
-spec unrun([mfa()], Timeout :: pos_integer()) -> [mfa()].
unrun([], _Timeout) ->
    [];
unrun(Functions, Timeout) ->
    Versions = maps:from_list([{Module, version(Module)} || {Module, _, _} <- Functions]),
    OfPeers = [Reply || is_kept(), Reply <- erpc:multicall(nodes(), ?MODULE, report, [Functions, Versions], Timeout)],
    %% This VM comes last, so that nothing it runs during the wait is missed.
    in_all([{ok, report(Functions, Versions)} | OfPeers]).

%% Those of these functions that this VM has not entered since it loaded their modules. A module that it has not loaded, as in
%% interactive mode, has run nothing.
-spec unrun_since_load([mfa()]) -> [mfa()] | unknown.
unrun_since_load(Functions) ->
    Flags = [{Module, flags(Module)} || Module <- lists:usort([Module || {Module, _, _} <- Functions]), erlang:module_loaded(Module)],
    case is_kept() andalso lists:all(fun({_Module, Its}) -> is_list(Its) end, Flags) of
        true -> Functions -- [{Module, Name, Arity} || {Module, Its} <- Flags, {{Name, Arity}, Flag} <- Its, Flag =/= false, Flag =/= 0];
        false -> unknown
    end.

in_all(Replies) ->
    Reports = [Report || {ok, {_, _, _} = Report} <- Replies],
    Expected = lists:usort([Peer || {_, Peers, _} <- Reports, Peer <- Peers]),
    case length(Reports) =:= length(Replies) andalso Expected -- [Self || {Self, _, _} <- Reports] =:= [] of
        true -> ordsets:intersection([lists:usort(Unrun) || {_, _, Unrun} <- Reports]);
        false -> []
    end.

%% Says which VM this is, which others it has met, and which of these functions it has not run. Versions has the modules as the
%% asking VM runs them. If this one has replaced such a version already, what it has run since is new code.
-spec report([mfa()], Versions :: #{module() => binary() | none}) -> {peer(), [peer()], [mfa()]} | unavailable.
report(Functions, Versions) ->
    case is_kept() andalso lookup(lost) =:= [] of
        false ->
            unavailable;
        true ->
            Ran = maps:map(fun ran/2, Versions),
            IsUnrun = fun({Module, _, _} = Function) ->
                map_get(Module, Ran) =/= unknown andalso not is_map_key(Function, map_get(Module, Ran))
            end,
            {identity(), lookup(peer) -- lookup(replaced), lists:filter(IsUnrun, Functions)}
    end.

-spec ran(module(), AskersVersion :: binary() | none) -> #{mfa() => true} | unknown.
ran(Module, AskersVersion) ->
    All = run_here(Module, AskersVersion) ++ lookup({inherited, Module}),
    case lists:member(unknown, All) of
        true -> unknown;
        false -> maps:from_keys(lists:append(All), true)
    end.

%% What each version of a module has run in this VM.
-spec run_here(module(), AskersVersion :: binary() | none) -> [[mfa()] | unknown].
run_here(Module, AskersVersion) ->
    Saved = lookup({saved, Module}),
    IsAhead = version(Module) =/= AskersVersion andalso lists:keymember(AskersVersion, 1, Saved),
    %% Old code without saved flags comes from a load that relupd did not make.
    [unknown || Saved =:= [], erlang:check_old_code(Module)]
        ++ [current(Module) || not IsAhead] ++ [Functions || {_Version, Functions} <- Saved].

%% The functions that the loaded version has run. A fun counts as the function that it is in.
-spec current(module()) -> [mfa()] | unknown.
current(Module) ->
    case erlang:module_loaded(Module) andalso flags(Module) of
        false -> [];
        Flags when is_list(Flags) ->
            lists:usort([relupd_boot:enclosing({Module, Name, Arity}) || {{Name, Arity}, Flag} <- Flags, Flag =/= false, Flag =/= 0]);
        _Missing -> unknown
    end.

flags(Module) ->
    try code:get_coverage(function, Module) catch error:undef -> unsupported; error:badarg -> missing end.

version(Module) ->
    try erlang:get_module_info(Module, md5) catch error:badarg -> none end.

%% Call this just before the modules are replaced or deleted.
-spec save([module()]) -> ok.
save(Modules) ->
    insert([{{saved, Module}, {version(Module), current(Module)}} || is_kept(), Module <- Modules]).

%% From now on, every function counts as having run. Call this if the VM keeps values of an earlier version, because a function
%% that has never run may have taken the place of the one that made them.
-spec lose() -> ok.
lose() ->
    insert([{lost, true} || is_kept()]).

%% Call this after a load. Old code sets flags that cannot be read, and it goes on running in a process or through a fun.
-spec lose_if_in_use([module()], WithoutFuns :: [module()]) -> ok.
lose_if_in_use(Modules, WithoutFuns) ->
    Used = [Module || is_kept(), Module <- Modules, lists:any(fun({_, Ran}) -> Ran =/= [] end, lookup({saved, Module}))],
    {Plain, WithFuns} = lists:partition(fun(Module) -> lists:member(Module, WithoutFuns) end, Used),
    InUse = WithFuns ++ [Module || {Module, _Runners} <- relupd_processes:lingering(Plain)],
    insert([{{saved, Module}, {unknown, unknown}} || Module <- InUse]).

is_kept() ->
    ets:whereis(?MODULE) =/= undefined.

insert(Rows) ->
    _ = Rows =:= [] orelse ets:insert(?MODULE, Rows),
    ok.

lookup(Key) ->
    [Value || {_Key, Value} <- ets:lookup(?MODULE, Key)].
