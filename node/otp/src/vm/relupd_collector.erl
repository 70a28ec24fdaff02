%% Counts crashes, error logs, requests, events and jobs until the daemon takes them.
%%
%% The hooks run in the processes that log or serve requests. They only update counters and bounded tables, and send no
%% message, so a storm of events fills no mailbox. Nothing is linked to the collector, and the next sample restarts it.
-module(relupd_collector).
-export([booting/0, booted/0, installing/0, sample/1]).
-export([init/0, log/2, request/4, event/4]).

%% Further distinct crashes between two samples are only counted.
-define(SIGNATURES, 256).
-define(TELL_TIMEOUT_MS, 2000).
%% The table of the processes that lived at the last installation or boot. During the boot it holds `booting`. The row
%% `last` has the latest crash that ended a process, and that process's parent.
-define(LONG_LIVED, relupd_long_lived).
-define(MOST_LONG_LIVED, 100000).
%% The table of the hashes of the paths that relupd's health checks use.
-define(PATHS, relupd_health_paths).
-define(MOST_PATHS, 16).
%% Load balancers check these, often without a user agent.
-define(USUAL_PATHS, #{<<"/health">> => true, <<"/healthz">> => true, <<"/healthcheck">> => true, <<"/_health">> => true,
                       <<"/up">> => true, <<"/ping">> => true, <<"/ready">> => true, <<"/readyz">> => true,
                       <<"/livez">> => true}).
%% The paths of health checks are marked by their length, modulo this. Most requests then need no lookup of their path.
-define(LENGTHS, 64).
%% A key in the dictionary of Bandit's processes: `open` during a request, and `failed` after its exception event.
-define(REQUEST, '$relupd_request').
%% A key in the dictionary of a process that is raising an exception: the handler that telemetry has named for it.
-define(HANDLER, '$relupd_handler').
%% The indexes of the counters. Bucket N holds the requests that took less than 2^N ms, and the last one all slower ones.
-define(ERRORS, 1).
-define(RESTARTS, 2).
-define(CRASHES, 3).
-define(SERVER_ERRORS, 4).
-define(UNTIMED, 5).
-define(STARTED, 6).
-define(HEALTH_CHECKS, 7).
-define(FAILED_CHECKS, 8).
-define(WORK, #{event => 9, failed_event => 10, job => 11, failed_job => 12}).
-define(FIRST_BUCKET, 13).
-define(LAST_BUCKET, 28).

-record(state, {counters :: counters:counters_ref(),
                %% The counters, the memory and the time at the last sample.
                totals :: [integer()],
                memory :: non_neg_integer(),
                at :: integer(),
                %% The modules of OTP and Elixir.
                platform = #{} :: #{module() => true}}).

start() ->
    case whereis(?MODULE) of
        undefined -> spawn(?MODULE, init, []);
        Collector -> Collector
    end.

%% Called by the boot script, and again whenever the hooks need renewing. Until the boot ends, every process counts as
%% long-lived.
-spec booting() -> ok.
booting() ->
    tell(start(), booting).

%% From now on, only the processes that are alive count as long-lived.
-spec booted() -> ok.
booted() ->
    tell(start(), record_processes).

%% The same when an installation begins. A lost collector is left to the next sample, which reports the gap.
-spec installing() -> ok.
installing() ->
    tell(?MODULE, record_processes).

%% Neither fails nor waits for long, whatever happens to the collector.
tell(Collector, Request) ->
    Monitor = erlang:monitor(process, Collector, [{alias, demonitor}]),
    try Collector ! {Request, Monitor} catch error:badarg -> ok end,
    receive
        {Monitor, done} -> ok;
        {'DOWN', Monitor, process, _, _} -> ok
    after ?TELL_TIMEOUT_MS -> ok
    end,
    erlang:demonitor(Monitor, [flush]),
    ok.

%% What happened since the last sample. The frames of these applications are left out of crashes.
-spec sample(Platform :: [atom()]) -> #{atom() => term()}.
sample(Platform) ->
    WasLost = whereis(?MODULE) =:= undefined,
    Collector = start(),
    Monitor = erlang:monitor(process, Collector),
    Collector ! {sample, self(), Monitor, Platform},
    receive
        {Monitor, Sample} -> erlang:demonitor(Monitor, [flush]), Sample#{follows_gap => WasLost};
        {'DOWN', Monitor, process, _, _} -> throw(collector_exited)
    end.

-spec init() -> ok.
init() ->
    try register(?MODULE, self()) of
        true ->
            ?MODULE = ets:new(?MODULE, [named_table, public, {write_concurrency, true}]),
            ?LONG_LIVED = ets:new(?LONG_LIVED, [named_table, public]),
            ?PATHS = ets:new(?PATHS, [named_table, public, {read_concurrency, true}]),
            Counters = shared_counters(),
            _ = attach(Counters),
            loop(#state{counters = Counters, totals = totals(Counters), memory = memory(), at = relupd_sys:now_ms()})
    catch
        error:badarg -> ok
    end.

%% Telemetry copies a handler's configuration for each event, which is slow for a reference, so the handler finds its
%% arrays in a persistent term. A restarted collector reuses them, because replacing the term would scan every process.
shared_counters() ->
    case persistent_term:get(?MODULE, none) of
        {Counters, _Lengths} ->
            Counters;
        none ->
            {Counters, Lengths} = {counters:new(?LAST_BUCKET, [write_concurrency]), atomics:new(?LENGTHS, [])},
            lists:foreach(fun(Path) -> mark_length(Path, Lengths) end, maps:keys(?USUAL_PATHS)),
            persistent_term:put(?MODULE, {Counters, Lengths}),
            Counters
    end.

loop(State) ->
    receive
        {sample, Asker, Tag, Platform} ->
            {Sample, Next} = take(Platform, with_platform(Platform, State)),
            Asker ! {Tag, Sample},
            loop(Next);
        {booting, Asker} ->
            ets:insert(?LONG_LIVED, {booting}),
            _ = attach(State#state.counters),
            Asker ! {Asker, done},
            loop(State);
        {record_processes, Asker} ->
            _ = attach(State#state.counters),
            ets:delete_all_objects(?LONG_LIVED),
            lists:foreach(fun(Pid) -> ets:insert(?LONG_LIVED, {Pid}) end, lists:sublist(processes(), ?MOST_LONG_LIVED)),
            Asker ! {Asker, done},
            erlang:garbage_collect(),
            loop(State);
        _Stray ->
            loop(State)
    end.

with_platform(Applications, #state{platform = Known} = State) when map_size(Known) =:= 0 ->
    Modules = [Module || Name <- Applications, {ok, Modules} <- [application:get_key(Name, modules)], Module <- Modules],
    State#state{platform = maps:from_keys(erlang:pre_loaded() ++ Modules, true)};
with_platform(_Applications, State) ->
    State.

take(Applications, #state{counters = Counters, platform = Platform} = State) ->
    Now = State#state{totals = totals(Counters), memory = memory(), at = relupd_sys:now_ms()},
    [Errors, Restarts, Crashes, ServerErrors, Untimed, Started, HealthChecks, FailedChecks,
     Events, FailedEvents, Jobs, FailedJobs | Buckets] = lists:zipwith(fun erlang:'-'/2, Now#state.totals, State#state.totals),
    Rows = [Row || {Key, _, _, _} <- ets:tab2list(?MODULE), Row <- ets:take(?MODULE, Key)],
    {Signatures, LongLived, Origins} =
        lists:unzip3([{{Type, Cause, outside(Platform, Frames, Initial), Count, Client}, Ended,
                       {Source, relupd_origin:find(Frames, Handler, Initial, Project)}}
                      || Rows =/= [], Project <- [relupd_origin:project(Applications)],
                         {{{Type, Cause, Frames, Initial}, Source, Handler}, Count, Client, Ended} <- Rows]),
    #{level := Level} = logger:get_primary_config(),
    {#{span_ms => Now#state.at - State#state.at,
       errors => Errors,
       restarts => Restarts,
       crashes => Crashes,
       signatures => Signatures,
       %% These two have one element for each signature. An older daemon would reject longer rows.
       long_lived => list_to_tuple(LongLived),
       origins => list_to_tuple(Origins),
       events => Events + FailedEvents,
       failed_events => FailedEvents,
       jobs => Jobs + FailedJobs,
       failed_jobs => FailedJobs,
       requests => Untimed + lists:sum(Buckets),
       started => Started,
       health_checks => HealthChecks,
       failed_checks => FailedChecks,
       server_errors => ServerErrors,
       latencies => list_to_tuple(Buckets),
       memory => Now#state.memory,
       memory_before => State#state.memory,
       processes => erlang:system_info(process_count),
       run_queue => erlang:statistics(total_run_queue_lengths),
       sees_errors => not lists:member(Level, [critical, alert, emergency, none]),
       sees_requests => attach(Counters)}, Now}.

outside(Platform, Frames, Initial) ->
    Outside = fun(Calls) -> [Call || {Module, _, _} = Call <- Calls, not is_map_key(Module, Platform)] end,
    hd([Some || [_ | _] = Some <- [Outside(Frames), Outside(Initial)]] ++ [lists:sublist(Frames, 1)]).

totals(Counters) ->
    [counters:get(Counters, Index) || Index <- lists:seq(1, ?LAST_BUCKET)].

%% A VM that runs without its own allocators cannot tell.
memory() ->
    try erlang:memory(total) catch error:notsup -> 0 end.

%% Repeated with each sample, because the app may reconfigure its logger or restart telemetry. Returns whether requests
%% are counted.
attach(Counters) ->
    %% It has to be the first filter: Elixir's drops crash reports by default.
    Filter = {fun ?MODULE:log/2, Counters},
    _ = case logger:get_primary_config() of
        #{filters := [{?MODULE, Filter} | _]} -> ok;
        #{} -> _ = logger:remove_primary_filter(?MODULE), logger:add_primary_filter(?MODULE, Filter)
    end,
    try whereis(telemetry_handler_table) =/= undefined andalso attach_telemetry()
    catch _:_ -> false
    end.

-spec attach_telemetry() -> SeesRequests :: boolean().
attach_telemetry() ->
    _ = attach(relupd_events, relupd_events:names(), fun ?MODULE:event/4),
    attach(?MODULE, request_events(), fun ?MODULE:request/4).

-spec attach(Id :: atom(), [[atom()]], function()) -> boolean().
attach(_Id, [], _Handler) ->
    false;
attach(Id, [Event | _] = Events, Handler) ->
    Config = erlang:convert_time_unit(1, millisecond, native),
    case [Known || #{id := Its, config := Known} <- telemetry(list_handlers, [Event]), Its =:= Id] of
        [Config] -> true;
        _ ->
            _ = telemetry(detach, [Id]),
            telemetry(attach_many, [Id, Events, Handler, Config]) =:= ok
    end.

%% The library is part of the app, if at all, so dialyzer cannot check these calls.
telemetry(Function, Arguments) ->
    apply(telemetry, Function, Arguments).

%% A request passes through several of these libraries, so only the outermost one is used.
request_events() ->
    Layers = [[{bandit, [bandit, request]}, {cowboy_telemetry, [cowboy, request]}],
              [{phoenix, [phoenix, endpoint]}],
              [{plug, [plug, router_dispatch]}]],
    Events = [[Prefix ++ [Step] || {Name, Prefix} <- Layer, application:get_key(Name, vsn) =/= undefined,
                                   Step <- [start, stop, exception]]
              || Layer <- Layers],
    hd([Some || [_ | _] = Some <- Events] ++ [[]]).

%% A primary filter that leaves every event to the others. Logger would remove a filter that raises.
-spec log(logger:log_event(), counters:counters_ref()) -> ignore.
log(#{level := Level} = Event, Counters) when Level =:= error; Level =:= critical; Level =:= alert; Level =:= emergency ->
    try relupd_jobs:is_about_ended(Event) orelse count_error(Event, Counters) catch _:_ -> ok end,
    ignore;
log(_Event, _Counters) ->
    ignore.

count_error(#{msg := {report, #{label := {supervisor, child_terminated}, report := Report}}} = Event, Counters) ->
    counters:add(Counters, ?ERRORS, 1),
    case proplists:get_value(restart_type, proplists:get_value(offender, Report, [])) of
        temporary -> ok;
        _ -> counters:add(Counters, ?RESTARTS, 1)
    end,
    count_if_crash(Event, Counters);
%% A supervisor gives up after a few crashes, and stops its other children before they can crash too. They are counted
%% with the last crash, if that ended one of its children.
count_error(#{msg := {report, #{label := {supervisor, shutdown}}}}, Counters) ->
    counters:add(Counters, ?ERRORS, 1),
    {links, Links} = process_info(self(), links),
    Children = Links -- [whereis_parent()],
    Stopped = lists:sum([length(ets:take(?LONG_LIVED, Child)) || Child <- Children]),
    [ets:update_counter(?MODULE, Crash, {4, Stopped}, {Crash, 0, unknown, 0})
     || Stopped > 0, {last, Crash, Parent} <- ets:lookup(?LONG_LIVED, last), Parent =:= self()];
count_error(Event, Counters) ->
    counters:add(Counters, ?ERRORS, 1),
    count_if_crash(Event, Counters).

whereis_parent() ->
    case get('$ancestors') of
        [Name | _] when is_atom(Name) -> whereis(Name);
        [Pid | _] -> Pid;
        _ -> undefined
    end.

count_if_crash(Event, Counters) ->
    Self = self(),
    case {relupd_crashes:from_event(Event), get(?REQUEST)} of
        {none, _} ->
            ok;
        %% Bandit logs or raises the exception again after its event.
        {_, failed} ->
            ok;
        %% Before 1.6, Bandit has no event for a request that exits or throws.
        {{Crash, Client, Self}, open} ->
            counters:add(Counters, ?UNTIMED, 1),
            counters:add(Counters, ?SERVER_ERRORS, 1),
            put(?REQUEST, failed),
            count_crash({Crash, Client, none}, Counters);
        {Found, _} ->
            count_crash(Found, Counters)
    end.

count_crash(Found, Counters) ->
    Handler = case erase(?HANDLER) of undefined -> none; Named -> Named end,
    _ = Found =/= none andalso counters:add(Counters, ?CRASHES, 1),
    add_to_row(Found, process, Handler).

%% A row keeps its client for as long as all of its crashes have the same one.
-spec add_to_row(relupd_crashes:found(), Source :: process | job | response, Handler :: mfa() | none) -> term().
add_to_row(none, _Source, _Handler) ->
    false;
add_to_row({Found, Client, Ended}, Source, Handler) ->
    Crash = {Found, Source, Handler},
    _ = Ended =:= self() andalso ets:insert(?LONG_LIVED, {last, Crash, whereis_parent()}),
    LongLived = case is_pid(Ended) andalso ets:member(?LONG_LIVED, booting) of
        true -> 1;
        false -> length(ets:take(?LONG_LIVED, Ended))
    end,
    case ets:lookup(?MODULE, Crash) of
        [{_, _, Known, _}] when Known =/= Client ->
            %% A sample may have taken the row since. The crash then starts a new one.
            _ = ets:update_element(?MODULE, Crash, {3, unknown}),
            true;
        [_] -> true;
        [] -> ets:info(?MODULE, size) < ?SIGNATURES
    end andalso ets:update_counter(?MODULE, Crash, [{2, 1}, {4, LongLived}], {Crash, 0, Client, 0}).

%% The telemetry handler for `relupd_events`. Telemetry would detach one that raises, and log that.
-spec event([atom()], map(), map(), Config :: term()) -> ok.
event(Event, _Measurements, Metadata, _Config) ->
    try
        lists:foreach(fun(Effect) -> count_effect(Effect, Metadata) end, relupd_events:effects(Event, Metadata))
    catch
        _:_ -> ok
    end.

-spec count_effect(relupd_events:effect(), Metadata :: map()) -> term().
count_effect({count, Work}, _Metadata) ->
    increment(map_get(Work, ?WORK));
%% An exception may pass through several handlers. The first is the innermost.
count_effect({raised, Handler}, _Metadata) ->
    Handler =/= none andalso get(?HANDLER) =:= undefined andalso put(?HANDLER, Handler);
count_effect({caught, Handler, Reason, Stack}, _Metadata) ->
    increment(?CRASHES),
    add_to_row(relupd_crashes:from_job(Reason, Stack), job, Handler);
count_effect({{responded, Type}, Handler}, #{conn := Conn}) ->
    add_to_row(relupd_crashes:from_response(Type, Conn), response, Handler).

-spec increment(pos_integer()) -> ok.
increment(Index) ->
    {Counters, _Lengths} = persistent_term:get(?MODULE),
    counters:add(Counters, Index, 1).

%% The telemetry handler for requests.
-spec request([atom()], map(), map(), PerMillisecond :: pos_integer()) -> ok.
request([Library, _, Step] = Event, Measurements, Metadata, PerMillisecond) ->
    try
        {Counters, Lengths} = persistent_term:get(?MODULE),
        _ = begins(Library, Step) andalso not is_stream(Metadata) andalso counters:add(Counters, ?STARTED, 1),
        _ = Step =:= start orelse count_end(Event, Measurements, Metadata, Counters, Lengths, PerMillisecond),
        _ = follow_bandit(Event, Metadata, Counters),
        ok
    catch
        _:_ -> ok
    end.

%% Phoenix has no event for some requests that fail, and they would seem to hang.
begins(phoenix, Step) -> Step =/= start;
begins(_Library, Step) -> Step =:= start.

%% These stay open by design, and would seem to hang.
is_stream(#{conn := #{request_path := Path, req_headers := Headers}}) ->
    is_long_poll(Path) orelse is_event_stream(header(<<"accept">>, Headers));
is_stream(#{req := #{path := Path, headers := Headers}}) ->
    is_long_poll(Path) orelse is_event_stream(header(<<"accept">>, Headers));
is_stream(_Metadata) ->
    false.

%% `binary_part` allocates memory, so the last byte is compared first, here and in `checker`.
is_long_poll(Path) ->
    byte_size(Path) >= 9 andalso binary:last(Path) =:= $l andalso binary_part(Path, byte_size(Path), -9) =:= <<"/longpoll">>.

is_event_stream(Accepted) ->
    Accepted =:= <<"text/event-stream">>.

%% Plug has a list, and Cowboy a map.
header(Name, Headers) when is_map(Headers) -> maps:get(Name, Headers, <<>>);
header(Name, [{Name, Value} | _]) -> Value;
header(Name, [_ | Others]) -> header(Name, Others);
header(_Name, []) -> <<>>.

%% The client gave up before the app responded, so the request still counts as one that hangs.
count_end([cowboy, _, stop], _Measurements, #{error := _, resp_status := undefined}, _Counters, _Lengths, _PerMillisecond) ->
    ok;
count_end(Event, Measurements, Metadata, Counters, Lengths, PerMillisecond) ->
    case Measurements of
        #{duration := Duration} -> counters:add(Counters, bucket(Duration, PerMillisecond, ?FIRST_BUCKET), 1);
        #{} -> counters:add(Counters, ?UNTIMED, 1)
    end,
    Status = status(Event, Metadata),
    HasFailed = Status =/= unanswered andalso Status >= 500,
    IsCheck = Status =/= unanswered andalso is_health_check(Metadata, Lengths),
    _ = HasFailed andalso counters:add(Counters, ?SERVER_ERRORS, 1),
    _ = IsCheck andalso counters:add(Counters, ?HEALTH_CHECKS, 1),
    HasFailed andalso IsCheck andalso counters:add(Counters, ?FAILED_CHECKS, 1).

%% Whether and how Bandit logs an exception depends on its version and options. Cowboy's are left to proc_lib's report,
%% because its events come from another process.
follow_bandit([bandit, _, start], _Metadata, _Counters) ->
    erase(?HANDLER),
    put(?REQUEST, open);
follow_bandit([bandit, _, stop], _Metadata, _Counters) ->
    erase(?REQUEST);
follow_bandit([bandit, _, exception], Metadata, Counters) ->
    Found = relupd_crashes:from_bandit(Metadata),
    put(?REQUEST, failed),
    count_crash(Found, Counters);
follow_bandit(_Event, _Metadata, _Counters) ->
    ok.

is_health_check(#{conn := #{request_path := Path, req_headers := Headers}}, Lengths) ->
    is_health_check(Path, Headers, Lengths);
is_health_check(#{req := #{path := Path, headers := Headers}}, Lengths) ->
    is_health_check(Path, Headers, Lengths);
is_health_check(_Metadata, _Lengths) ->
    false.

%% Many load balancers send no user agent, but use the same path as relupd. Users request `/` too, and relupd's own checks
%% pass through no proxy.
is_health_check(Path, Headers, Lengths) ->
    case checker(header(<<"user-agent">>, Headers)) of
        relupd ->
            (header(<<"x-forwarded-for">>, Headers) =:= <<>> andalso remember(Path, Lengths)) orelse is_checked(Path, Lengths);
        other ->
            true;
        none ->
            is_checked(Path, Lengths)
    end.

remember(Path, Lengths) ->
    _ = Path =/= <<"/">> andalso ets:info(?PATHS, size) < ?MOST_PATHS andalso ets:insert(?PATHS, {erlang:phash2(Path)})
        andalso mark_length(Path, Lengths),
    true.

is_checked(Path, Lengths) ->
    atomics:get(Lengths, length_index(Path)) =:= 1
        andalso (is_map_key(Path, ?USUAL_PATHS) orelse ets:member(?PATHS, erlang:phash2(Path))).

mark_length(Path, Lengths) ->
    atomics:put(Lengths, length_index(Path), 1).

length_index(Path) when is_binary(Path) -> byte_size(Path) rem ?LENGTHS + 1;
length_index(_Path) -> 1.

%% This runs for every request, so the first byte selects the few names that are compared. Binary patterns would be
%% simpler, but OTP 29 cannot load those that OTP 25 compiles.
checker(Agent) when byte_size(Agent) > 0 -> checker(Agent, agents(binary:first(Agent)));
checker(_Agent) -> none.

checker(Agent, [{Name, Checker} | Others]) ->
    Size = byte_size(Name),
    case byte_size(Agent) >= Size andalso binary:at(Agent, Size - 1) =:= binary:last(Name)
         andalso binary_part(Agent, 0, Size) =:= Name of
        true -> Checker;
        false -> checker(Agent, Others)
    end;
checker(_Agent, []) -> none.

agents($r) -> [{<<"relupd/">>, relupd}];
agents($A) -> [{<<"Amazon-Route53-Health-Check-Service">>, other}];
agents($C) -> [{<<"Consul Health Check">>, other}];
agents($E) -> [{<<"ELB-HealthChecker/">>, other}, {<<"Envoy/HC">>, other}, {<<"Edge Health Probe">>, other}];
agents($G) -> [{<<"GoogleHC/">>, other}];
agents($L) -> [{<<"Load Balancer Agent">>, other}];
agents($M) -> [{<<"Mozilla/5.0 (compatible; Cloudflare-Traffic-Manager/">>, other}];
agents($k) -> [{<<"kube-probe/">>, other}];
agents(_First) -> [].

bucket(Duration, Limit, Index) when is_integer(Duration) ->
    case Duration < Limit orelse Index =:= ?LAST_BUCKET of
        true -> Index;
        false -> bucket(Duration, Limit + Limit, Index + 1)
    end.

status(_Event, #{resp_status := Status}) when is_integer(Status) -> Status;
status(_Event, #{resp_status := Line}) when is_binary(Line) -> binary_to_integer(binary:part(Line, 0, 3));
status([_, _, exception], #{exception := Reason}) -> relupd_crashes:http_status(Reason);
status([_, _, exception], #{reason := #{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason}}) ->
    relupd_crashes:http_status(Reason);
status([_, _, exception], #{reason := Reason}) -> relupd_crashes:http_status(Reason);
status(_Event, #{conn := #{status := Status}}) when is_integer(Status) -> Status;
status(_Event, _Metadata) -> unanswered.
