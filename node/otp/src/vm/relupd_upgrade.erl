%% Runs a derived relup through OTP's release handler. The relup calls step/1 twice, and the process that asked for the
%% installation does the work.
%%
%% The handler starts by rebuilding the environment of every application in the boot file. That drops the values from
%% application:set_env, and for a moment all others too. So for this one installation it is pointed at a directory with an
%% empty boot file, and this module updates what has actually changed.
-module(relupd_upgrade).
-export([install/1, follow_up/2, is_incomplete/0, forget_failures/0]).
-export([install_release/2, step/1]).

-type job() :: #{version := string(),
                 options := [term()],
                 %% Holds the relup and the empty boot file, in a subdirectory named after the version.
                 directory := file:filename(),
                 %% The modules that appups replace.
                 by_appup := [module()],
                 %% The old and the new release's configuration file, and directory of consolidated protocols.
                 configurations := [file:filename()],
                 protocols := [file:filename()],
                 children := [binary()],
                 jobs => relupd_jobs:description(),
                 after_load => relupd_reload:expression(),
                 atom() => term()}.

%% The job also has the keys of relupd_load:job().
-spec install(job()) -> relupd_load:outcome().
install(#{jobs := Jobs} = Job) ->
    relupd_jobs:end_for(Jobs, fun() -> install(maps:remove(jobs, Job)) end);
install(#{version := Version, options := Options, directory := Directory, by_appup := ByAppup} = Job) ->
    true = register(?MODULE, self()),
    Began = erlang:monotonic_time(microsecond),
    Holders = relupd_processes:hold(ByAppup),
    Releases = swap_directory(Directory),
    try
        {_Pid, Monitor} = spawn_monitor(?MODULE, install_release, [Version, Options]),
        case serve(Monitor, Job, not_loaded) of
            {ok, #{errors := [Error | _]}} -> set_incomplete(true), {failed, Error};
            {ok, Measured} -> {ok, Measured#{took => erlang:monotonic_time(microsecond) - Began, passed_over => []}};
            Failure -> Failure
        end
    after
        relupd_processes:release(Holders),
        unregister(?MODULE),
        swap_directory(Releases)
    end.

%% The steps that follow a load. Returns a message for each failure.
-spec follow_up(Children :: [binary()], relupd_reload:expression()) -> [binary()].
follow_up([], none) ->
    [];
follow_up(Children, Expression) ->
    set_incomplete(true),
    Errors = relupd_children:restart(Children) ++ relupd_reload:run(Expression),
    set_incomplete(Errors =/= []),
    Errors.

%% Until those steps succeed, the VM has the code of its release and may lack its state. No other observation shows that.
-spec is_incomplete() -> boolean().
is_incomplete() ->
    persistent_term:get({?MODULE, is_incomplete}, false).

%% The next installation repeats those steps.
-spec forget_failures() -> ok.
forget_failures() ->
    set_incomplete(false).

set_incomplete(Value) ->
    persistent_term:put({?MODULE, is_incomplete}, Value).

-spec install_release(string(), [term()]) -> no_return().
install_release(Version, Options) ->
    exit(release_handler:install_release(Version, Options)).

%% Runs in the release handler. Before the point of no return, an error ends the installation without a restart.
-spec step(load | finish) -> ok.
step(Name) ->
    case gen:call(?MODULE, ?MODULE, Name, infinity) of
        {ok, ok} -> ok;
        {ok, error} -> throw({error, {?MODULE, Name}})
    end.

serve(Monitor, Job, Outcome) ->
    receive
        {?MODULE, From, load} ->
            Loaded = relupd_load:load(Job),
            gen:reply(From, case Loaded of {ok, _} -> ok; _ -> error end),
            serve(Monitor, Job, Loaded);
        {?MODULE, From, finish} ->
            OfFinish = errors_of(fun() -> finish(Job) end),
            {ok, #{errors := Errors} = Measured} = relupd_load:renew_connections(Outcome, Job),
            OfRemoval = errors_of(fun() -> relupd_load:remove(Job), [] end),
            gen:reply(From, ok),
            serve(Monitor, Job, {ok, Measured#{errors := Errors ++ OfFinish ++ OfRemoval}});
        {'DOWN', Monitor, process, _Pid, {ok, _OtherVersion, _Description}} ->
            Outcome;
        {'DOWN', Monitor, process, _Pid, {error, {?MODULE, load}}} ->
            Outcome;
        {'DOWN', Monitor, process, _Pid, Error} ->
            %% An instruction from an appup has failed, possibly after the other modules were loaded.
            {case relupd_load:renew_connections(Outcome, Job) of not_loaded -> failed; _ -> stuck end, relupd_processes:printed(Error)}
    end.

errors_of(Step) ->
    try Step() catch Class:Reason -> [relupd_processes:printed({Class, Reason})] end.

finish(#{configurations := [Old, New], protocols := [OldProtocols, NewProtocols], children := Children} = Job) ->
    _ = code:del_path(OldProtocols) andalso code:add_patha(NewProtocols),
    lists:foreach(fun update_resource/1, application:loaded_applications()),
    update_environment(parameters(Old), parameters(New)),
    _ = [relupd_boot:replaced(unknown) || map_get(by_appup, Job) =/= []],
    follow_up(Children, maps:get(after_load, Job, none)).

%% Returns the previous directory. The handler has no call for this, and restarting it would make it forget a trial.
swap_directory(Directory) ->
    Asker = self(),
    Tag = make_ref(),
    _ = sys:replace_state(release_handler, fun(State) ->
        {state, _Unpurged, _Root, Previous} = list_to_tuple(lists:sublist(tuple_to_list(State), 4)),
        Asker ! {Tag, Previous},
        setelement(4, State, Directory)
    end, infinity),
    receive {Tag, Previous} -> Previous end.

%% Makes application:get_key/2 report the version and the modules of the new release. OTP's own call for that also
%% rebuilds the environment.
update_resource({Application, _Description, Version}) ->
    case code:lib_dir(Application) of
        {error, bad_name} -> ok;
        Directory -> update_resource(Application, Version, file:consult(filename:join([Directory, "ebin", atom_to_list(Application) ++ ".app"])))
    end.

update_resource(Application, Version, {ok, [{application, Application, Properties}]}) ->
    {ok, Modules} = application:get_key(Application, modules),
    [{Key, Record}] = ets:lookup(ac_tab, {loaded, Application}),
    Data = replace_last(element(3, Record), Modules, proplists:get_value(modules, Properties, Modules)),
    true = ets:insert(ac_tab, {Key, replace_last(setelement(3, Record, Data), Version, proplists:get_value(vsn, Properties, Version))}),
    ok;
update_resource(_Application, _Version, _Unreadable) ->
    ok.

%% The positions in these records differ between versions of OTP.
replace_last(Tuple, Same, Same) ->
    Tuple;
replace_last(Tuple, Old, New) ->
    {After, [Old | Before]} = lists:splitwith(fun(Field) -> Field =/= Old end, lists:reverse(tuple_to_list(Tuple))),
    list_to_tuple(lists:reverse(Before, [New | lists:reverse(After)])).

%% The same configuration may evaluate to other values, such as the release's version or a path within it. A value that
%% the app has set itself stays.
update_environment(Old, New) ->
    maps:foreach(fun({Application, Key} = Parameter, Value) ->
        Before = maps:find(Parameter, Old),
        Before =/= {ok, Value} andalso Before =/= error andalso Application =/= elixir
            andalso application:get_env(Application, Key) =:= Before andalso application:set_env(Application, Key, Value)
    end, New).

parameters(File) ->
    Entries = case file:consult(File) of {ok, [Terms]} -> Terms; _ -> [] end,
    maps:from_list([{{Application, Key}, Value} || {Application, Parameters} <- Entries, {Key, Value} <- Parameters]).
