%% Applications made of processes that misbehave in every way, asked as a plan asks them. No process may end because it was
%% asked, and every process that would spoil a hot upgrade must be named.
%%
%% erl -noshell -pa RELUPD_MODULES -run misbehaving main SEEDS
-module(misbehaving).
-export([main/1]).
-export([start/2, stop/1, init/1, start_child/2, run/2]).
-export([handle_call/3, handle_cast/2, handle_info/2, terminate/2, format_status/2]).

-define(PATIENCE_MS, 100).

%% What a worker does, and whether OTP could suspend it.
-define(WORKERS, [{strict, fits}, {loose, fits}, {opaque, fits}, {brief, fits}, {event, fits}, {idle, fits},
                  {deaf, spoils}, {busy, spoils}, {liar, spoils}, {frozen, spoils}, {posing, spoils}, {dynamic, spoils}]).

main([Seeds]) ->
    [play(Seed) || Seed <- lists:seq(1, list_to_integer(Seeds))],
    io:format("all of them live~n"),
    halt().

play(Seed) ->
    rand:seed(exsss, Seed),
    Workers = [{{Number, Kind}, Kind, Fits}
               || Number <- lists:seq(1, rand:uniform(6)), {Kind, Fits} <- [lists:nth(rand:uniform(12), ?WORKERS)]],
    Top = lists:nth(rand:uniform(6), [supervisor, supervisor, supervisor, strict, self, deaf]),
    Name = list_to_atom("odd_" ++ integer_to_list(Seed)),
    ok = application:load({application, Name, [{vsn, "1"}, {mod, {?MODULE, {Top, Workers}}}]}),
    ok = application:start(Name),
    Before = lasting(Name),
    Expected = case Top of
        supervisor -> [relupd_processes:printed(Id) || {Id, _Kind, spoils} <- Workers];
        _Other -> [<<"the top process of ", (atom_to_binary(Name))/binary>>]
    end,
    Faults = faults(Expected, ?PATIENCE_MS),
    Named = [Who || {Who, _Why} <- Faults],
    %% A busy machine makes others late, too.
    Others = [Fault || Fault = {Who, Why} <- Faults, not lists:member(Who, Expected), Why =/= <<"does not answer">>],
    Dead = [Pid || Pid <- Before, not is_process_alive(Pid)],
    case {Dead, Expected -- Named, Others} of
        {[], [], []} -> ok;
        _ -> io:format("seed ~p: ~p over ~p~nended: ~p~nexpected: ~p~nfound: ~p~n",
                       [Seed, Top, Workers, Dead, Expected, Faults]), halt(1)
    end,
    %% Processes whose code will not be suspended are only asked for their children.
    {0, []} = relupd_processes:unanswering([], ?PATIENCE_MS),
    [exit(Pid, kill) || Pid <- Before],
    _ = application:stop(Name),
    ok = application:unload(Name).

%% On a busy machine the asking process itself can time out, and then names only one worker of its batch. A healthy
%% supervisor can be late with its children.
faults(Expected, Patience) ->
    {_Asked, Faults} = relupd_processes:unanswering([?MODULE, another], Patience),
    Late = [Who || {Who, <<"does not say which children it has">>} <- Faults, not lists:member(Who, Expected)],
    case (Expected -- [Who || {Who, _Why} <- Faults]) ++ Late of
        [_ | _] when Patience < 3000 -> faults(Expected, 2 * Patience);
        _ -> Faults
    end.

%% All processes that do not end by themselves.
lasting(Name) ->
    {Top, _} = application_master:get_child(application_controller:get_master(Name)),
    Children = [Pid || Pid <- processes(), {_, {?MODULE, Kind}} <- [lists:keyfind(odd, 1, dictionary(Pid))], Kind =/= brief],
    [Top | Children].

dictionary(Pid) ->
    case process_info(Pid, dictionary) of
        {dictionary, Dictionary} -> Dictionary;
        undefined -> []
    end.

%% ---- the application

start(_Type, {supervisor, Workers}) -> supervisor:start_link(?MODULE, {supervisor, Workers});
start(_Type, {self, _Workers}) -> {ok, self()};
start(_Type, {Kind, _Workers}) -> start_child(Kind, 1).

stop(_State) -> ok.

init({supervisor, Workers}) ->
    {ok, {#{strategy => one_for_one, intensity => 0}, [child(Id, Kind) || {Id, Kind, _} <- Workers]}};
init(Kind) ->
    put(odd, {?MODULE, Kind}),
    {ok, Kind}.

child(Id, Kind) ->
    Start = #{id => Id, start => {?MODULE, start_child, [Kind, 1]}, restart => temporary, shutdown => brutal_kill,
              modules => [?MODULE]},
    case Kind of
        posing -> Start#{type => supervisor};
        _ when Kind =:= dynamic; Kind =:= event -> Start#{modules => dynamic};
        idle -> Start#{modules => [another_module_that_stays]};
        _ -> Start
    end.

start_child(event, _) ->
    {ok, Pid} = gen_event:start_link(),
    {ok, Pid};
start_child(Kind, _) when Kind =:= deaf; Kind =:= busy; Kind =:= liar; Kind =:= brief; Kind =:= idle ->
    Starter = self(),
    Pid = spawn_link(fun() -> put(odd, {?MODULE, Kind}), Starter ! {ready, self()}, run(Kind, Starter) end),
    receive {ready, Pid} -> {ok, Pid} end;
start_child(frozen, _) ->
    {ok, Pid} = gen_server:start_link(?MODULE, frozen, []),
    ok = sys:suspend(Pid),
    {ok, Pid};
start_child(Kind, _) ->
    gen_server:start_link(?MODULE, Kind, []).

%% Processes that are no gen_server.
run(deaf, Parent) -> receive _Anything -> run(deaf, Parent) end;
run(idle, _Parent) -> receive {system, _, _} -> exit(asked_without_need) end;
run(busy, _Parent) -> receive never -> ok end;
run(brief, _Parent) -> receive {system, _, _} -> exit(normal) after 50 -> exit(normal) end;
run(liar, Parent) ->
    receive
        {system, {Pid, Tag}, _} -> Pid ! {Tag, {status, lies}}, run(liar, Parent);
        _ -> run(liar, Parent)
    end.

%% ---- gen_servers

%% Most of them, and their application, end on an unexpected call.
handle_call(ping, _From, State) -> {reply, pong, State};
handle_call(_Any, _From, loose) -> {reply, ok, loose}.

handle_cast(stop, State) -> {stop, normal, State}.
handle_info(stop, State) -> {stop, normal, State}.
terminate(_Reason, _State) -> ok.

format_status(_Option, [_Dictionary, opaque]) -> exit(secret);
format_status(_Option, [_Dictionary, State]) -> [{data, [{"State", State}]}].
