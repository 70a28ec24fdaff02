%% Replaces all changed modules in one step, and converts the state of their servers.
-module(relupd_load).
-export([load/1, renew_connections/2, remove/1, md5/1, may_have_old_funs/1]).
-export_type([job/0, outcome/0]).

%% For the last process to leave old code.
-define(LEAVE_MS, 2000).
-define(POLL_MS, 10).
-define(PATIENCE_MS, 5000).
%% For the peers to say what they have run, while requests wait.
-define(PEERS_MS, 1000).

-type job() :: #{%% Each module with its new file, and its old one if it has any.
                 loads := [{module(), file:filename(), file:filename() | none}],
                 %% Modules that stay loaded, each with the file that it stands in for.
                 kept := [{module(), file:filename()}],
                 removes := [module()],
                 %% The new ebin directories of the changed applications.
                 paths := [{atom(), file:filename()}],
                 conversions := [module()],
                 shapes := [relupd_terms:shape()],
                 loops := [mfa()],
                 remounts := [module()],
                 %% Those of `remounts` that must handle no further event.
                 urgent := [module()],
                 has_new_assets := boolean(),
                 is_downgrade := boolean(),
                 timeout := pos_integer(),
                 %% The modules whose funs nothing can keep.
                 without_funs := [module()],
                 boot := [{relupd_boot:fact(), [mfa()]}] | unknown,
                 %% The functions that must never have run.
                 unrun => [mfa()],
                 %% The calls of the boot to repeat before and after the load.
                 checks => [relupd_checks:call()],
                 %% Whether anything may outlive the load that the old code has made.
                 keeps_state => boolean(),
                 %% Without this, the code is loaded at once.
                 work => relupd_work:work(),
                 atom() => term()}.
%% restart and failed: the VM is as it was. stuck: it is neither as it was nor upgraded.
-type outcome() :: {ok, Measurements :: map()} | {restart | failed | stuck, Reason :: unicode:chardata()}.

%% If this succeeds, some connections stay suspended until renew_connections/2.
-spec load(job()) -> outcome().
load(#{loads := Loads, removes := Removes, loops := Loops} = Job) ->
    try
        Prepared = prepare([{Module, File} || {Module, File, _Old} <- Loads]),
        [throw({restart, ["a process still runs an earlier version of ", name(Module)]})
         || Module <- modules(Job) ++ Removes, not code:soft_purge(Module)],
        Checked = case relupd_checks:results(maps:get(checks, Job, [])) of
            {ok, Results} -> Job#{results => Results};
            {error, Function} -> throw({restart, ["cannot repeat the call to ", relupd_work:function(Function), " that the boot has made"]})
        end,
        Connections = urgent_connections(Job),
        Load = fun(Point) -> load_at(Point, Prepared, Connections, Checked) end,
        case Job of
            #{work := Work} -> relupd_safe_point:reach(Work, Loops, Load);
            #{} -> Load(none)
        end
    catch
        throw:{restart, _Reason} = Refusal -> Refusal
    end.

prepare(Files) ->
    Read = fun(File) -> case file:read_file(File) of {ok, Code} -> Code; {error, _} -> throw({restart, ["cannot read ", File]}) end end,
    case code:prepare_loading([{Module, File, Read(File)} || {Module, File} <- Files]) of
        {ok, Prepared} -> Prepared;
        {error, [{Module, Why} | _]} -> throw({restart, ["cannot load ", name(Module), ": ", atom_to_list(Why)]})
    end.

urgent_connections(#{urgent := Modules} = Job) ->
    connections(Job#{remounts := Modules}).

connections(Job) ->
    [Pid || {Pid, _Kind} <- relupd_connections:find(Job)].

load_at(Point, Prepared, Connections, #{conversions := Conversions} = Job) ->
    case relupd_convert:suspend(Conversions, Connections) of
        {ok, Suspended} ->
            Path = code:get_path(),
            Finish = fun() -> finish(Point, Prepared, Job) end,
            case relupd_safe_point:take_over(Point, relupd_convert:processes(Suspended))
                     andalso repeat_checks(switch(Finish, Suspended, Job), Job) of
                {loaded, {ok, Measured}} -> {ok, follow_up(Suspended, Connections, Measured, Job)};
                {_, {stuck, Module}} -> {stuck, ["code_change of ", name(Module), " did not return in time"]};
                {Reached, Problem} -> go_back(Reached, Suspended, Path, Job, describe(Problem, map_get(is_downgrade, Job)));
                false -> go_back(not_loaded, Suspended, Path, Job, {missed, Point})
            end;
        {busy, Pid} ->
            {restart, [relupd_processes:printed(relupd_processes:name(Pid)), " is too busy to be suspended"]}
    end.

%% As in OTP, the newer code converts in both directions: after it is loaded, or before it is replaced.
switch(Finish, Suspended, #{is_downgrade := false} = Job) ->
    Conversion = conversion(Job),
    case Finish() of
        {ok, Paused} -> {loaded, measured(Paused, relupd_convert:convert(Suspended, Conversion))};
        Error -> {not_loaded, Error}
    end;
switch(Finish, Suspended, #{is_downgrade := true} = Job) ->
    case relupd_convert:convert(Suspended, conversion(Job)) of
        {ok, _Took} = Converted ->
            case Finish() of
                {ok, Paused} -> {loaded, measured(Paused, Converted)};
                Error -> {converted, Error}
            end;
        Failure ->
            {converted, Failure}
    end.

repeat_checks({loaded, {ok, _}} = Loaded, #{results := Results}) ->
    case relupd_checks:first_difference(Results) of
        none -> Loaded;
        Function -> {loaded, {error, {differs, Function}}}
    end;
repeat_checks(Failure, _Job) ->
    Failure.

measured(Paused, {ok, Took}) -> {ok, Paused#{code_change_time => Took, longest_code_change => Took}};
measured(_Paused, Failure) -> Failure.

finish(Point, Prepared, Job) ->
    Unrun = maps:get(unrun, Job, []),
    relupd_safe_point:enter(Point, fun() ->
        case Unrun -- relupd_coverage:unrun(Unrun, ?PEERS_MS) of
            [] -> replace(Prepared, Job);
            [Function | _] -> {error, {has_run, Function}}
        end
    end).

replace(Prepared, #{paths := Paths} = Job) ->
    _ = [persistent_term:put({?MODULE, without_old_funs, Module}, false) || Module <- modules(Job)],
    lists:foreach(fun({Application, Directory}) -> code:replace_path(Application, Directory) end, Paths),
    relupd_coverage:save(modules(Job)),
    code:finish_loading(Prepared).

go_back(Reached, Suspended, Path, Job, {_Kind, Reason} = Outcome) ->
    _ = code:get_path() =:= Path orelse code:set_path(Path),
    case Reached =/= loaded orelse reload_old(Job) of
        true ->
            [relupd_convert:undo(Suspended) || Reached =/= not_loaded],
            _ = relupd_convert:resume(Suspended, []),
            Outcome;
        false ->
            {stuck, [Reason, ", and the old code could not be loaded again"]}
    end.

reload_old(#{loads := Loads} = Job) ->
    relupd_coverage:lose(),
    Previous = [{Module, Old} || {Module, _New, Old} <- Loads, Old =/= none],
    try prepare(Previous) of
        Prepared ->
            IsPurged = fun() -> move(Job), lists:all(fun({Module, _}) -> code:soft_purge(Module) end, Previous) end,
            IsLoaded = wait(IsPurged) andalso code:finish_loading(Prepared) =:= ok,
            move(Job),
            [code:delete(Module) || {Module, _New, none} <- Loads, IsLoaded],
            IsLoaded
    catch
        throw:{restart, _Reason} -> false
    end.

%% A conversion up that fails is a bug in the release. In every other case a restart still reaches the goal.
describe({failed, Module, Reason}, IsDowngrade) ->
    Cause = case Reason of {'EXIT', {Exception, [_ | _]}} -> Exception; _ -> Reason end,
    {case IsDowngrade of true -> restart; false -> failed end,
     ["code_change of ", name(Module), " failed with ", io_lib:format("~0tP", [Cause, 8])]};
describe({missed, _Point} = Missed, _IsDowngrade) ->
    Missed;
describe({unconverted, Module}, _IsDowngrade) ->
    {restart, ["code_change of ", name(Module), " did not convert the state"]};
describe({error, {has_run, Function}}, _IsDowngrade) ->
    {restart, [relupd_work:function(Function), " may have run since the VM was inspected"]};
describe({error, {differs, Function}}, _IsDowngrade) ->
    {restart, [relupd_work:function(Function), " no longer returns what it did while the app started"]};
describe({error, [{Module, Why} | _]}, _IsDowngrade) ->
    {restart, ["cannot load ", name(Module), ": ", atom_to_list(Why)]}.

%% The first argument of code_change names the older version, as in a relup.
conversion(#{loads := Loads, conversions := Modules, is_downgrade := IsDowngrade} = Job) ->
    Versions = [{Module, case IsDowngrade of true -> {down, version(New)}; false -> version(Old) end}
                || {Module, New, Old} <- Loads, lists:member(Module, Modules)],
    (maps:with([is_downgrade, shapes, timeout], Job))#{versions => maps:from_list(Versions)}.

version(File) ->
    case beam_lib:version(File) of
        {ok, {_Module, [Version]}} when not is_integer(Version); Version > 255 -> Version;
        {ok, {_Module, Version}} -> Version;
        {error, beam_lib, _Stripped} -> undefined
    end.

%% What has to follow the load at once. Returns the measurements, with what went wrong.
follow_up(Suspended, Connections, Measured, #{kept := Kept, has_new_assets := HasNewAssets,
                                              without_funs := WithoutFuns, boot := Boot} = Job) ->
    _ = [persistent_term:put({?MODULE, without_old_funs, Module}, loaded_version(Module)) || Module <- WithoutFuns],
    relupd_boot:replaced(Boot),
    Errors = [Error || HasNewAssets, Name <- erlang:registered(), is_endpoint(Name), Error <- reload_assets(Name)],
    Late = ["loading took so long that the app had to be resumed, so a request may have run both versions" || is_map_key(is_late, Measured)],
    Slipped = [["work began during the load, and may have run both versions: ", Work] || #{slipped := Work} <- [Measured]],
    lists:foreach(fun stand_in/1, Kept),
    Guard = relupd_pause:on_exit(fun() -> relupd_renewal:renew(Connections ++ urgent_connections(Job), []) end),
    Resumed = relupd_convert:resume(Suspended, Connections),
    %% More connections may have opened since the first search.
    Connecting = relupd_connections:connecting(Job),
    Urgent = Connections ++ urgent_connections(Job),
    relupd_renewal:suspend(Urgent),
    relupd_renewal:renew_when_connected(Connecting, Job),
    case maps:get(keeps_state, Job, true) of
        true -> relupd_coverage:lose();
        false -> relupd_coverage:lose_if_in_use(modules(Job), WithoutFuns)
    end,
    All = maps:merge_with(fun(_Key, One, Other) -> max(One, Other) end, Measured#{errors => Errors ++ Late ++ Slipped}, Resumed),
    All#{suspended_connections => {Urgent, Guard}}.

%% Clients mount again at once, so this has to wait until the state that they read is renewed too.
-spec renew_connections(outcome() | not_loaded, job()) -> outcome() | not_loaded.
renew_connections({ok, #{suspended_connections := {Urgent, Guard}} = Measured}, Job) ->
    relupd_renewal:renew(Urgent, connections(Job)),
    relupd_pause:cancel(Guard),
    {ok, maps:remove(suspended_connections, Measured)};
renew_connections(Outcome, _Job) ->
    Outcome.

is_endpoint(Name) ->
    erlang:function_exported(Name, config_change, 2) andalso erlang:function_exported(Name, '__sockets__', 0).

%% Phoenix only logs it if it cannot read the manifest, so the result is checked.
-spec reload_assets(module()) -> Errors :: [unicode:chardata()].
reload_assets(Endpoint) ->
    Failed = fun(Reason) -> [[name(Endpoint), " cannot reload its asset manifest: ", Reason]] end,
    try
        HadManifest = forget_assets(Endpoint),
        _ = Endpoint:config_change([], []),
        HadManifest andalso not ets:member(Endpoint, cache_static_manifest_latest)
    of
        true -> Failed("it is missing or invalid");
        false -> []
    catch
        _:Reason -> Failed(io_lib:format("~0tP", [Reason, 8]))
    end.

%% Before 1.7.13, Phoenix keeps the entries that it has. Until it has read the new ones, pages link assets without a digest.
-spec forget_assets(module()) -> HadManifest :: boolean().
forget_assets(Endpoint) ->
    ets:whereis(Endpoint) =/= undefined
        andalso ets:match_delete(Endpoint, {{'__phoenix_static__', '_'}, cache, '_'})
        andalso ets:take(Endpoint, cache_static_manifest_latest) =/= [].

%% Deletes the removed modules, once no process runs old code that could still call them.
-spec remove(job()) -> ok.
remove(#{removes := Removes} = Job) ->
    _ = wait(fun() -> move(Job) =:= [] end),
    _ = Removes =/= [] andalso wait(fun() -> relupd_processes:lingering(modules(Job)) =:= [] end),
    relupd_coverage:save(Removes),
    lists:foreach(fun code:delete/1, Removes),
    relupd_coverage:lose_if_in_use(Removes, []).

%% After a system message, a special process continues in the current code. Returns the processes that were in old code.
move(#{loops := Loops} = Job) ->
    Modules = [Module || Module <- modules(Job), lists:keymember(Module, 1, Loops)],
    Runners = [Pid || {_Module, Pids} <- relupd_processes:lingering(Modules), Pid <- Pids],
    Known = maps:from_keys(Loops, true),
    Requests = [{Pid, {debug, {statistics, get}}} || Pid <- Runners, #{kind := special} <- [relupd_sys:describe(Pid, Known)]],
    _ = relupd_sys:ask(Requests, ?LEAVE_MS, relupd_sys:now_ms() + ?PATIENCE_MS),
    Runners.

wait(Condition) ->
    wait(Condition, relupd_sys:now_ms() + ?LEAVE_MS).

wait(Condition, Until) ->
    Condition() orelse (relupd_sys:now_ms() < Until andalso timer:sleep(?POLL_MS) =:= ok andalso wait(Condition, Until)).

%% The md5 of the file that the loaded module corresponds to. A module that was kept stands in for its rebuilt file.
-spec md5(module()) -> binary().
md5(Module) ->
    Loaded = erlang:get_module_info(Module, md5),
    case persistent_term:get({?MODULE, Module}, none) of {Loaded, OfFile} -> OfFile; _ -> Loaded end.

%% Whether the next load of the module would purge code whose funs something may still hold.
-spec may_have_old_funs(module()) -> boolean().
may_have_old_funs(Module) ->
    erlang:check_old_code(Module) andalso persistent_term:get({?MODULE, without_old_funs, Module}, false) =/= loaded_version(Module).

%% Replacing a small integer in a persistent term makes no process collect its heap.
loaded_version(Module) ->
    erlang:phash2(erlang:module_loaded(Module) andalso erlang:get_module_info(Module, md5)).

stand_in({Module, File}) ->
    case erlang:module_loaded(Module) andalso beam_lib:md5(File) of
        {ok, {Module, Md5}} -> persistent_term:put({?MODULE, Module}, {erlang:get_module_info(Module, md5), Md5});
        _NotLoaded -> ok
    end.

modules(#{loads := Loads}) ->
    [Module || {Module, _New, _Old} <- Loads].

name(Module) ->
    relupd_sys:source_name(Module).
