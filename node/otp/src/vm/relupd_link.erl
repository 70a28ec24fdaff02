%% The VM's end of the link between an app and relupd's daemon.
%%
%% The VM dials: it connects to the daemon's Unix socket, says who it is, and answers requests until
%% the connection ends; then it dials again, for ever. Needs no distribution, no cookie and nothing
%% of the release but kernel, stdlib and, for upgrades, sasl.
%%
%% Two processes, linked to nothing, so that neither can take the app down:
%%   - the keeper holds what must outlive a connection: the boot nonce, new in every life of the VM,
%%     the book of operations, every version that it began to install, and which install has not succeeded;
%%   - the dialler owns the connection and is started again whenever it ends, for whatever reason.
%%
%% Frames have a length of four bytes in front and hold one external term:
%%   VM -> daemon   {hello, ?PROTOCOL, Facts}
%%   daemon -> VM   {tagged_request, Number, Request}
%%   VM -> daemon   {reply, Number, {ok, Answer} | {error, Text, Tag}}
%% Reasons cross as printed text of bounded depth: a crash reason may hold the whole state of a process.
%% Requests are carried out side by side: one that waits for the release handler holds up nobody.
%% The requests of the previous release stay as they are: after a downgrade, its daemon asks this VM.
-module(relupd_link).
-export([start/1]).
-export([keeper/2, dialler/3]).

-import(relupd_processes, [printed/1]).

-define(PROTOCOL, 1).
%% Rises when the link learns something that a daemon has to know of. A daemon restarts a VM below 8 for every upgrade.
-define(REVISION, 8).
-define(FIRST_PAUSE_MS, 50).
-define(LONGEST_PAUSE_MS, 1000).
%% After a connection ended: short, because the daemon may just have restarted, but not so short
%% that a daemon that turns us away is kept busy.
-define(AGAIN_PAUSE_MS, 200).
%% Finished operations that are remembered. A daemon asks for the result of its latest one only.
-define(REMEMBERED, 64).
%% Processes that are named: a server may have thousands at work.
-define(LISTED, 10).

%% Starts the link once; a second call changes nothing.
start(SocketPath) ->
    case whereis(?MODULE) of
        undefined ->
            relupd_collector:booted(),
            relupd_boot:finish(),
            relupd_stop:install(),
            Starter = self(),
            Keeper = spawn(?MODULE, keeper, [Starter, SocketPath]),
            receive {Keeper, started} -> ok after 5000 -> {error, timeout} end;
        _Running ->
            ok
    end.

%% ---- keeper: boot nonce and operations

keeper(Starter, SocketPath) ->
    true = register(?MODULE, self()),
    process_flag(priority, high),
    Starter ! {self(), started},
    Nonce = boot_nonce(),
    keep(#{path => SocketPath, nonce => Nonce, operations => #{}, finished => [], readings => #{},
           unfinished => none, installed => [], dialler => spawn_dialler(SocketPath, Nonce, 0)}).

keep(State = #{path := Path, nonce := Nonce, dialler := Dialler}) ->
    receive
        {run, Operation, Fun, Client} ->
            keep(run(Operation, Fun, Client, State));
        {result, Operation, Client} ->
            tell(Client, result(Operation, State)),
            keep(State);
        {measured, Operation, Reading} ->
            #{readings := Readings} = State,
            keep(State#{readings := Readings#{Operation => Reading}});
        {reading, Operation, Client} ->
            tell(Client, {ok, maps:get(Operation, maps:get(readings, State), unknown)}),
            keep(State);
        {unfinished, Version} ->
            keep(State#{unfinished := Version});
        {tell_unfinished, Client} ->
            tell(Client, maps:get(unfinished, State)),
            keep(State);
        {installing, Version} ->
            keep(State#{installed := ordsets:add_element(Version, maps:get(installed, State))});
        {tell_installed, Client} ->
            tell(Client, maps:get(installed, State)),
            keep(State);
        {finished, Operation, Result} ->
            keep(finish(Operation, Result, State));
        {'DOWN', _Monitor, process, Dialler, _ConnectionEnded} ->
            keep(State#{dialler := spawn_dialler(Path, Nonce, ?AGAIN_PAUSE_MS)});
        {'DOWN', _Monitor, process, Worker, Reason} ->
            keep(worker_down(Worker, Reason, State));
        _Stray ->
            keep(State)
    end.

%% An operation runs once under its id; whoever asks for it again gets the same result.
run(Operation, Fun, Client, State = #{operations := Operations}) ->
    case Operations of
        #{Operation := {running, Worker, Clients}} ->
            State#{operations := Operations#{Operation := {running, Worker, [Client | Clients]}}};
        #{Operation := {done, Result}} ->
            tell(Client, Result),
            State;
        #{} ->
            Keeper = self(),
            {Worker, _Monitor} = spawn_monitor(fun() -> Keeper ! {finished, Operation, guarded(Fun)} end),
            State#{operations := Operations#{Operation => {running, Worker, [Client]}}}
    end.

finish(Operation, Result, State = #{operations := Operations, finished := Finished, readings := Readings}) ->
    case Operations of
        #{Operation := {running, _Worker, Clients}} ->
            [tell(Client, Result) || Client <- Clients],
            {Kept, Forgotten} = lists:split(min(?REMEMBERED, length(Finished) + 1), [Operation | Finished]),
            State#{operations := maps:without(Forgotten, Operations#{Operation := {done, Result}}),
                   readings := maps:without(Forgotten, Readings),
                   finished := Kept};
        #{} ->
            State
    end.

%% A worker tells its result before it ends; one that ends without was killed.
worker_down(Worker, Reason, State = #{operations := Operations}) ->
    case [Operation || {Operation, {running, Pid, _}} <- maps:to_list(Operations), Pid =:= Worker] of
        [Operation] -> finish(Operation, failure({killed, Reason}), State);
        [] -> State
    end.

result(Operation, #{operations := Operations}) ->
    case Operations of
        #{Operation := {done, _Result}} -> {ok, done};
        #{Operation := {running, _, _}} -> {ok, running};
        #{} -> {ok, unknown}
    end.

tell({Dialler, Number}, Result) ->
    Dialler ! {reply, Number, Result}.

%% Different in every life of the VM, also after init:restart/0, which keeps pid and start time.
boot_nonce() ->
    Seed = {erlang:system_time(), erlang:monotonic_time(), make_ref(), os:getpid(), os:timestamp()},
    << <<(hex_digit(N))>> || <<N:4>> <= erlang:md5(term_to_binary(Seed)) >>.

hex_digit(N) when N < 10 -> $0 + N;
hex_digit(N) -> $a + N - 10.

%% ---- dialler: one connection

spawn_dialler(Path, Nonce, Delay) ->
    {Dialler, _Monitor} = spawn_monitor(?MODULE, dialler, [Path, Nonce, Delay]),
    Dialler.

dialler(Path, Nonce, Delay) ->
    timer:sleep(Delay),
    relupd_boot:await(),
    dial(Path, Nonce, ?FIRST_PAUSE_MS).

dial(Path, Nonce, Pause) ->
    case gen_tcp:connect({local, Path}, 0, [binary, {packet, 4}, {active, false}, {send_timeout, 10000}], 5000) of
        {ok, Socket} ->
            ok = send(Socket, {hello, ?PROTOCOL, facts(Nonce)}),
            ok = inet:setopts(Socket, [{active, true}]),
            serve(Socket, Nonce);
        {error, _NobodyThere} ->
            timer:sleep(Pause),
            dial(Path, Nonce, min(2 * Pause, ?LONGEST_PAUSE_MS))
    end.

serve(Socket, Nonce) ->
    receive
        {tcp, Socket, Frame} ->
            {_Form, Number, Request} = binary_to_term(Frame),
            request(Request, {self(), Number}, Nonce),
            serve(Socket, Nonce);
        {reply, Number, Result} ->
            ok = send(Socket, {reply, Number, Result}),
            serve(Socket, Nonce);
        {tcp_closed, Socket} ->
            ok;
        {tcp_error, Socket, _Reason} ->
            ok;
        _Stray ->
            serve(Socket, Nonce)
    end.

send(Socket, Term) ->
    gen_tcp:send(Socket, term_to_binary(Term)).

%% ---- requests

request({run, Operation, Work}, Client, _Nonce) ->
    ?MODULE ! {run, Operation, fun() -> work(Operation, Work) end, Client};
request({measured, Operation}, Client, _Nonce) ->
    ?MODULE ! {reading, Operation, Client};
request({result, Operation}, Client, _Nonce) ->
    ?MODULE ! {result, Operation, Client};
request(facts, Client, Nonce) ->
    aside(Client, fun() -> facts(Nonce) end);
request(Query, Client, _Nonce) ->
    aside(Client, fun() -> query(Query) end).

aside(Client, Fun) ->
    spawn(fun() -> tell(Client, guarded(Fun)) end).

guarded(Fun) ->
    try {ok, Fun()}
    catch
        throw:Reason -> failure(Reason);
        Class:Reason -> failure({Class, Reason})
    end.

%% The daemon decides by the tag, and only displays the text.
failure(Reason) ->
    {error, printed(Reason), case is_stuck(Reason) of true -> stuck; false -> tag(Reason) end}.

tag(ended) -> session_ended;
tag({error, function_clause}) -> unknown_request;
tag({error, {code_change_failed, _Pid, Module, Version, Reason}}) ->
    %% The reason may hold the state of the process, so it gets only the depth that it has within the whole error.
    Text = unicode:characters_to_binary(io_lib:format("~0tP", [without_arguments(Reason), 13])),
    {code_change_failed, printed(Module), printed(Version), Text};
tag(_Reason) -> other.

without_arguments({'EXIT', {Why, Stack}}) when length(Stack) > 0 ->
    {'EXIT', {Why, [case Frame of {M, F, Args, Place} when length(Args) >= 0 -> {M, F, length(Args), Place}; _ -> Frame end
                    || Frame <- Stack]}};
without_arguments(Reason) -> Reason.

%% The meter and the release handler wrap the same timeout in different ways.
is_stuck({still_suspended, _Function, _Process}) -> true;
is_stuck({timeout, {sys, change_code, _Arguments}}) -> true;
is_stuck({code_change_failed, _Pid, _Module, _Version, Reason}) -> is_stuck(Reason);
is_stuck({Class, Reason}) when Class =:= error; Class =:= exit; Class =:= 'EXIT' -> is_stuck(Reason);
is_stuck(_Reason) -> false.

%% Work is what must not happen twice; it is run under an operation's id.
work(Operation, {install, Version, Options, Modules}) ->
    work(Operation, {install, Version, Options, Modules, infinity});
work(Operation, {install_derived, Job}) ->
    installing(maps:get(version, Job)),
    Ran = running(),
    case relupd_upgrade:install(Job) of
        {ok, Reading} -> ?MODULE ! {measured, Operation, Reading#{lost => Ran -- running()}}, ok;
        {Kind, Reason} -> {Kind, unicode:characters_to_binary(Reason)}
    end;
work(Operation, {follow_up, Install, Children, Expression}) ->
    work(Operation, Install),
    relupd_upgrade:follow_up(Children, Expression);
work(Operation, {install, Version, Options, Modules, Limit}) ->
    installing(Version),
    persistent_term:put({?MODULE, has_run_appups}, true),
    relupd_boot:replaced(unknown),
    relupd_coverage:lose(),
    Before = whole_environment(),
    Ran = running(),
    Children = relupd_processes:children(Modules),
    unfinished(unicode:characters_to_binary(Version)),
    Holders = relupd_processes:hold(Modules),
    Meter = relupd_meter:start(fun(Failure) -> ?MODULE ! {finished, Operation, failure(Failure)} end, Limit),
    Answer = release_handler:install_release(Version, Options),
    Reading = relupd_meter:stop(Meter),
    relupd_processes:release(Holders),
    case Answer of
        {ok, From, _Description} ->
            ?MODULE ! {measured, Operation, with_losses(Ran, Children, Modules, Reading)},
            unfinished(none),
            From;
        Other ->
            %% OTP may be about to restart the VM: the answer first. Then, whether it failed before it changed anything.
            unfinished(comparing),
            ?MODULE ! {finished, Operation, failure(Other)},
            unfinished(try whole_environment() of Before -> none; _Changed -> unicode:characters_to_binary(Version)
                       catch _:_ -> unicode:characters_to_binary(Version)
                       end),
            throw(Other)
    end.

%% Recorded beforehand, because an install that fails may already have run code that keeps a path into the release.
installing(Version) ->
    relupd_releases:restore(),
    relupd_collector:installing(),
    relupd_upgrade:forget_failures(),
    ?MODULE ! {installing, unicode:characters_to_binary(Version)}.

unfinished(What) ->
    ?MODULE ! {unfinished, What}.

running() ->
    [Application || {Application, _, _} <- application:which_applications()].

with_losses(_Ran, _Children, _Modules, unmeasured) ->
    unmeasured;
with_losses(Ran, Children, Modules, Reading) ->
    {Started, Measured} = maps:take(started, Reading),
    NotStarted = relupd_processes:not_started(Children, relupd_processes:children(Modules), Started),
    Measured#{lost => Ran -- running(), not_started => NotStarted}.

%% Every parameter of every loaded application; kept as a digest, for it may hold secrets.
whole_environment() ->
    erlang:md5(term_to_binary([{Application, Version, lists:sort(application:get_all_env(Application))}
                               || {Application, _, Version} <- lists:sort(application:loaded_applications())])).

%% The rest changes nothing, or leads to the same state however often it is asked for.
query({await_jobs, Description}) ->
    relupd_jobs:await(Description);
%% Without sasl there is no handler, and nothing that it could believe.
query(releases) ->
    case has_sasl() of
        true -> relupd_releases:of_host();
        false -> []
    end;
query(ping) ->
    pong;
query({check_install, Version}) ->
    relupd_releases:restore(),
    case release_handler:check_install_release(Version) of
        {ok, From, _Description} -> From;
        Other -> throw(Other)
    end;
query({loaded, Modules}) ->
    [{Module, loaded_md5(Module), erlang:check_old_code(Module)} || Module <- Modules];
query({beams, Directory}) ->
    {ok, Names} = file:list_dir(Directory),
    [beam(filename:join(Directory, Name)) || Name <- lists:sort(Names), filename:extension(Name) =:= ".beam"];
query({purge_brutally, Modules}) ->
    [Module || Module <- Modules, code:purge(Module)];
query({make_permanent, Boot, Config}) ->
    %% Elixir completes the configuration again at init:restart/0, and finds it by these.
    true = os:putenv("RELEASE_SYS_CONFIG", Config),
    true = os:putenv("RELEASE_VSN", filename:basename(filename:dirname(Config))),
    init:make_permanent(relupd_restart:boot_script(Boot), Config);
query({built_as, Version}) ->
    true = os:putenv("RELEASE_VSN", Version),
    ok;
query(reload_handler) ->
    case has_sasl() of
        true ->
            %% The handler reads RELEASES when it starts. Killing it instead would take sasl down.
            ok = supervisor:terminate_child(sasl_sup, release_handler),
            {ok, _Pid} = supervisor:restart_child(sasl_sup, release_handler),
            ok;
        false ->
            ok
    end;
query({mistakes, Expression}) ->
    relupd_reload:mistakes(Expression);
query({observe, Request}) ->
    relupd_inspect:observe(Request);
query(is_hold_wanted) ->
    relupd_hold:is_wanted();
query(end_of_hold) ->
    relupd_hold:await_end();
query({sample, Platform}) ->
    relupd_collector:sample(Platform);
query({unrun_since_load, Functions}) ->
    relupd_coverage:unrun_since_load(Functions);
query(connections) ->
    relupd_cluster:connections();
query({clients, Function, Argument}) ->
    relupd_clients:Function(Argument);
query(largest) ->
    relupd_largest:describe();
query(limits) ->
    relupd_vitals:limits();
query({blocked, Milliseconds}) ->
    relupd_vitals:blocked(Milliseconds);
query(data) ->
    relupd_data:facts();
query(boot_names) ->
    relupd_data:boot_names();
query({missing_names, Names}) ->
    relupd_data:missing_names(Names);
query(exposure) ->
    relupd_exposure:facts();
query({console, open, {Language, Work}}) ->
    relupd_console:open(Language, Work);
query({console, Handle, Request}) ->
    relupd_console:call(Handle, Request);
query(paths) ->
    [unicode:characters_to_binary(filename:absname(Path), unicode, file:native_name_encoding())
     || Path <- [code:root_dir(), os:getenv("BINDIR", "/") | code:get_path()]];
query(process_environment) ->
    Started = case file:read_file("/proc/self/environ") of
        {ok, Bytes} -> binary:split(Bytes, <<0>>, [global]);
        {error, _} -> []
    end,
    [as_bytes(Variable, Started) || Variable <- os:getenv()];
query({lingering, Modules}) ->
    Lingering = relupd_processes:lingering(Modules),
    Pairs = [{Runner, Module} || {Module, Runners} <- Lingering, Runner <- Runners],
    Named = [{printed(relupd_processes:name(Runner)), printed(Module)}
             || {Runner, Module} <- lists:sublist(Pairs, ?LISTED)],
    {length(Pairs), Named, [Module || {Module, _Runners} <- Lingering]};
query({foreign_parameters, Config, Other}) ->
    environment_faults(Config, Other);
query({unsuspendable, Modules, Patience}) ->
    relupd_processes:unanswering(Modules, Patience).

%% A variable as the process has it. Without a UTF-8 locale each byte is a character here, and so is each byte of a value that
%% is no UTF-8: what the VM was started with tells which it is.
as_bytes(Variable, Started) ->
    AsIs = try list_to_binary(Variable) catch error:badarg -> none end,
    case lists:member(AsIs, Started) of
        true -> AsIs;
        false -> unicode:characters_to_binary(Variable, unicode, file:native_name_encoding())
    end.

has_sasl() ->
    lists:keymember(sasl, 1, application:which_applications()).

%% Parameters that the configuration file names and that the loaded application does not have, or has as
%% the file of the other version says, and those of the other version alone. Any other value is the
%% application's own doing.
environment_faults(Config, Other) ->
    Expected = parameters(Config),
    Foreign = case Other of none -> #{}; _ -> parameters(Other) end,
    Loaded = [Application || {Application, _, _} <- application:loaded_applications()],
    [{printed(Application), printed(Key), Fault}
     || {Application, Key} = Parameter <- lists:usort(maps:keys(Expected) ++ maps:keys(Foreign)),
        %% What tells Elixir to complete the configuration while it boots is taken away by that.
        Application =/= elixir,
        lists:member(Application, Loaded),
        Fault <- fault(application:get_env(Application, Key), maps:find(Parameter, Expected),
                       maps:find(Parameter, Foreign))].

fault(Value, Value, _Foreign) -> [];
fault(undefined, {ok, _Expected}, _Foreign) -> [absent];
fault(undefined, error, _Foreign) -> [];
fault(Value, {ok, _Expected}, Value) -> [old];
fault(Value, error, Value) -> [left];
fault({ok, _Own}, _Expected, _Foreign) -> [].

parameters(File) ->
    {ok, [Entries]} = file:consult(File),
    maps:from_list([{{Application, Key}, Value} || {Application, Parameters} <- Entries, {Key, Value} <- Parameters]).

%% ---- facts

facts(Nonce) ->
    #{boot => Nonce,
      revision => ?REVISION,
      os_pid => list_to_integer(os:getpid()),
      otp => list_to_binary(erlang:system_info(otp_release)),
      erts => list_to_binary(erlang:system_info(version)),
      root => unicode:characters_to_binary(code:root_dir()),
      script => relupd_releases:script_id(),
      phase => element(1, init:get_status()),
      handler => whereis(release_handler) =/= undefined,
      unfinished => unfinished(),
      is_incomplete => relupd_upgrade:is_incomplete(),
      installed => installed(),
      has_run_appups => persistent_term:get({?MODULE, has_run_appups}, false),
      loaded => [{Application, Version} || {Application, _, Version} <- application:loaded_applications()],
      running => running()}.

%% The version of the last install, unless that succeeded: the environment may be this version's.
unfinished() ->
    Number = make_ref(),
    ?MODULE ! {tell_unfinished, {self(), Number}},
    receive
        {reply, Number, comparing} -> timer:sleep(1), unfinished();
        {reply, Number, Version} -> Version
    end.

installed() ->
    Number = make_ref(),
    ?MODULE ! {tell_installed, {self(), Number}},
    receive {reply, Number, Versions} -> Versions end.

loaded_md5(Module) ->
    case erlang:module_loaded(Module) of
        true -> relupd_load:md5(Module);
        false -> not_loaded
    end.

beam(File) ->
    case beam_lib:md5(File) of
        {ok, {Module, Md5}} -> {Module, Md5};
        {error, beam_lib, Reason} -> {unreadable, list_to_binary(filename:basename(File)), element(1, Reason)}
    end.
