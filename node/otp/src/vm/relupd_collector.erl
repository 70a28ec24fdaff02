%% Counts crashes, error logs and requests until the daemon takes them.
%%
%% The hooks run in the processes that log or serve requests. They only update counters and a bounded table, and send no
%% message, so a storm of events fills no mailbox. Nothing is linked to the collector, and the next sample restarts it.
-module(relupd_collector).
-export([start/0, sample/1]).
-export([init/0, log/2, request/4]).

%% Further distinct crashes between two samples are only counted.
-define(SIGNATURES, 256).
%% The indexes of the counters. Bucket N holds the requests that took less than 2^N ms, and the last one all slower ones.
-define(ERRORS, 1).
-define(RESTARTS, 2).
-define(CRASHES, 3).
-define(SERVER_ERRORS, 4).
-define(UNTIMED, 5).
-define(FIRST_BUCKET, 6).
-define(LAST_BUCKET, 21).

-record(state, {counters :: counters:counters_ref(),
                %% The counters, the memory and the time at the last sample.
                totals :: [integer()],
                memory :: non_neg_integer(),
                at :: integer(),
                %% The modules of OTP and Elixir.
                platform = #{} :: #{module() => true}}).

-spec start() -> pid().
start() ->
    case whereis(?MODULE) of
        undefined -> spawn(?MODULE, init, []);
        Collector -> Collector
    end.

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
            Counters = counters:new(?LAST_BUCKET, [write_concurrency]),
            _ = attach(Counters),
            loop(#state{counters = Counters, totals = totals(Counters), memory = memory(), at = relupd_sys:now_ms()})
    catch
        error:badarg -> ok
    end.

loop(State) ->
    receive
        {sample, Asker, Tag, Platform} ->
            {Sample, Next} = take(with_platform(Platform, State)),
            Asker ! {Tag, Sample},
            loop(Next);
        _Stray ->
            loop(State)
    end.

with_platform(Applications, #state{platform = Known} = State) when map_size(Known) =:= 0 ->
    Modules = [Module || Name <- Applications, {ok, Modules} <- [application:get_key(Name, modules)], Module <- Modules],
    State#state{platform = maps:from_keys(erlang:pre_loaded() ++ Modules, true)};
with_platform(_Applications, State) ->
    State.

take(#state{counters = Counters, platform = Platform} = State) ->
    Now = State#state{totals = totals(Counters), memory = memory(), at = relupd_sys:now_ms()},
    [Errors, Restarts, Crashes, ServerErrors, Untimed | Buckets] =
        lists:zipwith(fun erlang:'-'/2, Now#state.totals, State#state.totals),
    Signatures = [{Type, Cause, own(Frames, Initial, Platform), Count, Client}
                  || {Key, _, _} <- ets:tab2list(?MODULE),
                     {{Type, Cause, Frames, Initial}, Count, Client} <- ets:take(?MODULE, Key)],
    #{level := Level} = logger:get_primary_config(),
    {#{span_ms => Now#state.at - State#state.at,
       errors => Errors,
       restarts => Restarts,
       crashes => Crashes,
       signatures => Signatures,
       requests => Untimed + lists:sum(Buckets),
       server_errors => ServerErrors,
       latencies => list_to_tuple(Buckets),
       memory => Now#state.memory,
       memory_before => State#state.memory,
       processes => erlang:system_info(process_count),
       run_queue => erlang:statistics(total_run_queue_lengths),
       sees_errors => not lists:member(Level, [critical, alert, emergency, none]),
       sees_requests => attach(Counters)}, Now}.

own(Frames, Initial, Platform) ->
    Own = fun(Calls) -> [Call || {Module, _, _} = Call <- Calls, not is_map_key(Module, Platform)] end,
    hd([Some || [_ | _] = Some <- [Own(Frames), Own(Initial)]] ++ [lists:sublist(Frames, 1)]).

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
    try whereis(telemetry_handler_table) =/= undefined andalso attach_requests(request_events(), Counters)
    catch _:_ -> false
    end.

attach_requests([], _Counters) ->
    false;
attach_requests([Event | _] = Events, Counters) ->
    Config = {Counters, erlang:convert_time_unit(1, millisecond, native)},
    case [Known || #{id := ?MODULE, config := Known} <- telemetry(list_handlers, [Event])] of
        [Config] -> true;
        _ ->
            _ = telemetry(detach, [?MODULE]),
            telemetry(attach_many, [?MODULE, Events, fun ?MODULE:request/4, Config]) =:= ok
    end.

%% The library is part of the app, if at all, so dialyzer cannot check these calls.
telemetry(Function, Arguments) ->
    apply(telemetry, Function, Arguments).

%% A request passes through several of these libraries, so only the outermost one is used.
request_events() ->
    Layers = [[{bandit, [bandit, request]}, {cowboy_telemetry, [cowboy, request]}],
              [{phoenix, [phoenix, endpoint]}],
              [{plug, [plug, router_dispatch]}]],
    Events = [[Prefix ++ [End] || {Name, Prefix} <- Layer, application:get_key(Name, vsn) =/= undefined, End <- [stop, exception]]
              || Layer <- Layers],
    hd([Some || [_ | _] = Some <- Events] ++ [[]]).

%% A primary filter that leaves every event to the others. Logger would remove a filter that raises.
-spec log(logger:log_event(), counters:counters_ref()) -> ignore.
log(#{level := Level} = Event, Counters) when Level =:= error; Level =:= critical; Level =:= alert; Level =:= emergency ->
    try count_error(Event, Counters) catch _:_ -> ok end,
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
count_error(Event, Counters) ->
    counters:add(Counters, ?ERRORS, 1),
    count_if_crash(Event, Counters).

count_if_crash(Event, Counters) ->
    case relupd_crashes:from_event(Event) of
        none -> ok;
        {Crash, Client} -> counters:add(Counters, ?CRASHES, 1), count_crash(Crash, Client)
    end.

%% A row keeps its client for as long as all of its crashes have the same one.
count_crash(Crash, Client) ->
    case ets:lookup(?MODULE, Crash) of
        [{_, _, Known}] when Known =/= Client -> ets:update_element(?MODULE, Crash, {3, unknown});
        [_] -> true;
        [] -> ets:info(?MODULE, size) < ?SIGNATURES
    end andalso ets:update_counter(?MODULE, Crash, 1, {Crash, 0, Client}).

%% A telemetry handler. Telemetry would detach one that raises, and log that.
-spec request([atom()], map(), map(), {counters:counters_ref(), PerMillisecond :: pos_integer()}) -> ok.
request(Event, Measurements, Metadata, {Counters, PerMillisecond}) ->
    try
        case Measurements of
            #{duration := Duration} -> counters:add(Counters, bucket(Duration div PerMillisecond, ?FIRST_BUCKET), 1);
            #{} -> counters:add(Counters, ?UNTIMED, 1)
        end,
        case status(Event, Metadata) >= 500 of true -> counters:add(Counters, ?SERVER_ERRORS, 1); false -> ok end
    catch
        _:_ -> ok
    end.

bucket(Milliseconds, Index) when Milliseconds =< 0; Index =:= ?LAST_BUCKET -> Index;
bucket(Milliseconds, Index) -> bucket(Milliseconds bsr 1, Index + 1).

status(_Event, #{resp_status := Status}) when is_integer(Status) -> Status;
status(_Event, #{resp_status := Line}) when is_binary(Line) -> binary_to_integer(binary:part(Line, 0, 3));
status([_, _, exception], #{exception := Reason}) -> relupd_crashes:http_status(Reason);
status([_, _, exception], #{reason := #{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason}}) ->
    relupd_crashes:http_status(Reason);
status([_, _, exception], #{reason := Reason}) -> relupd_crashes:http_status(Reason);
status(_Event, #{conn := #{status := Status}}) when is_integer(Status) -> Status;
status(_Event, _Unanswered) -> 0.
