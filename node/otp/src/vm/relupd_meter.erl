%% What an installation does to processes.
%%
%% The release handler suspends, migrates and resumes processes by calls of sys, one after the other, in its own
%% process. The meter traces these calls of that process alone, so an app's own calls cost nothing. A process counts as
%% suspended from the answer to `suspend` until the answer to `resume`. The longest queue is a sample, taken about every
%% ten milliseconds. A process that has one tracer cannot have another: where somebody traces the release handler already,
%% nothing is measured.
%%
%% It sees, too, which children the installation has started.
%%
%% A code_change that fails is told at once: OTP restarts the VM for it, and from OTP 29 on the installation's own answer
%% is often lost in that. So is a suspension that exceeds the limit.
-module(relupd_meter).
-export([start/2, stop/1]).
-export([meter/4]).

%% Suspended processes whose queues are looked at, and names that are listed.
-define(SAMPLED, 100).
-define(LISTED, 20).
-define(SAMPLE_MS, 10).

%% Failed is called with the reason why a code_change failed, in the words of release_handler(3). Limit is in
%% milliseconds, or infinity.
start(Failed, Limit) ->
    {Meter, Monitor} = spawn_monitor(?MODULE, meter, [self(), whereis(release_handler), Failed, Limit]),
    receive
        {Meter, ready} -> {Meter, Monitor};
        {'DOWN', Monitor, process, Meter, _Unmeasured} -> none
    end.

stop(none) ->
    unmeasured;
stop({Meter, Monitor}) ->
    Meter ! {stop, self()},
    receive
        {Meter, Reading} -> erlang:demonitor(Monitor, [flush]), Reading;
        {'DOWN', Monitor, process, Meter, _Unmeasured} -> unmeasured
    end.

meter(Owner, Handler, Failed, Limit) ->
    process_flag(priority, high),
    process_flag(message_queue_data, off_heap),
    Watch = erlang:monitor(process, Owner),
    try erlang:trace(Handler, true, [call, monotonic_timestamp])
    catch error:_NoHandlerOrTracedAlready -> exit(unmeasured)
    end,
    trace([{'_', [], [{exception_trace}]}]),
    Owner ! {self(), ready},
    Begin = erlang:monotonic_time(),
    Start = #{owner => Owner, watch => Watch, handler => Handler, failed => Failed, call => none,
              suspended => ets:new(?MODULE, [private]), limit => Limit, since => Begin, sampled => Begin,
              processes => 0, longest_suspend => 0, code_changes => 0, code_change_time => 0,
              longest_code_change => 0, longest_queue => 0, passed_over => [], started => []},
    Reading = try measure(Start) after trace(false) end,
    Owner ! {self(), Reading#{took => micros(erlang:monotonic_time() - Begin)}}.

trace(What) ->
    [erlang:trace_pattern(Function, What, [global])
     || Function <- [{sys, suspend, 1}, {sys, suspend, 2}, {sys, resume, 1},
                     {sys, change_code, 4}, {sys, change_code, 5},
                     {supervisor, restart_child, 2}, {'Elixir.Supervisor', restart_child, 2}]].

measure(State = #{owner := Owner, watch := Watch, handler := Handler}) ->
    receive
        {trace_ts, Handler, call, {_Module, Function, [Process | Arguments]}, At} ->
            measure(sampled(At, State#{call := {Function, Process, Arguments, At}}));
        {trace_ts, Handler, return_from, _Function, Answer, At} ->
            measure(answered(maps:get(call, State), Answer, At, State));
        {trace_ts, Handler, exception_from, _Function, {_Class, Reason}, At} ->
            measure(refused(maps:get(call, State), Reason, At, State));
        {stop, Owner} ->
            %% What the handler has done until now is on its way here.
            Delivered = erlang:trace_delivered(Handler),
            measure(State#{owner := Delivered});
        {trace_delivered, Handler, Owner} ->
            maps:without([owner, watch, handler, failed, call, suspended, limit, since, sampled], State);
        {'DOWN', Watch, process, _Owner, Reason} ->
            exit(Reason)
    after ?SAMPLE_MS ->
        measure(sampled(erlang:monotonic_time(), State))
    end.

%% A table, because a map of 200,000 processes would be copied by every garbage collection.
answered({suspend, Process, _, _}, _Ok, At, State = #{suspended := Suspended, processes := Processes}) ->
    Since = case ets:info(Suspended, size) of 0 -> At; _ -> maps:get(since, State) end,
    case ets:insert_new(Suspended, {Process, At}) of
        true -> State#{since := Since, processes := Processes + 1};
        false -> State
    end;
answered({resume, Process, _, _}, _Ok, At, State = #{suspended := Suspended, longest_suspend := Longest}) ->
    case ets:take(Suspended, Process) of
        [{_, Since}] -> State#{longest_suspend := max(Longest, micros(At - Since))};
        [] -> State
    end;
answered({change_code, Process, [Module, Version | _], Since}, Answer, At, State) ->
    case Answer of
        ok -> ok;
        {error, Reason} -> failed({code_change_failed, Process, Module, Version, Reason}, State);
        _Unknown -> ok
    end,
    changed(micros(At - Since), State);
answered({restart_child, _, [Id], _}, Answer, _At, State = #{started := Started}) when element(1, Answer) =:= ok ->
    State#{started := [Id | Started]};
answered(_None, _Answer, _At, State) ->
    State.

changed(Took, State) ->
    #{code_changes := Calls, code_change_time := Time, longest_code_change := Longest} = State,
    State#{code_changes := Calls + 1, code_change_time := Time + Took, longest_code_change := max(Longest, Took)}.

%% OTP passes over a process that does not suspend in time, without a word: it meets the new code with
%% its old state. One that has just ended is no loss.
refused({suspend, Process, _, _}, {timeout, _}, _At, State = #{passed_over := PassedOver}) ->
    State#{passed_over := lists:sublist([named(Process) | PassedOver], ?LISTED)};
refused({change_code, _, _, Since}, Reason, At, State) ->
    failed({'EXIT', Reason}, State),
    changed(micros(At - Since), State);
refused({resume, _, _, _} = Call, Reason, At, State) ->
    answered(Call, Reason, At, State);
refused(_Call, _Reason, _At, State) ->
    State.

named(Process) ->
    relupd_processes:printed(relupd_processes:name(Process)).

failed(Reason, #{failed := Failed}) ->
    Failed({error, Reason}).

sampled(At, State = #{sampled := Last, suspended := Suspended, longest_queue := Longest}) ->
    case micros(At - Last) >= 1000 * ?SAMPLE_MS andalso ets:select(Suspended, [{{'$1', '_'}, [], ['$1']}], ?SAMPLED) of
        {Some, _More} ->
            Queues = [Length || Process <- Some, is_pid(Process),
                                {message_queue_len, Length} <- [erlang:process_info(Process, message_queue_len)]],
            limited(At, State#{sampled := At, longest_queue := lists:max([Longest | Queues])});
        false ->
            State;
        _NobodySuspended ->
            State#{sampled := At}
    end.

%% Once the handler resumes processes, the installation is about to end by itself.
limited(At, State = #{limit := Limit, since := Since, call := {Function, Process, _, _}})
  when is_integer(Limit), Function =/= resume ->
    case micros(At - Since) > 1000 * Limit of
        true -> failed({still_suspended, Function, relupd_processes:name(Process)}, State), State#{limit := infinity};
        false -> State
    end;
limited(_At, State) ->
    State.

micros(Native) ->
    erlang:convert_time_unit(Native, native, microsecond).
