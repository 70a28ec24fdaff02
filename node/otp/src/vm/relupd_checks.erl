%% Repeats calls that the boot has only checked or logged, to find out whether a boot of the new code would pass them too.
%% The analysis has shown that they have no side effects.
-module(relupd_checks).
-export([results/1, first_difference/1]).
-export_type([call/0, results/0]).

-define(CALL_MS, 500).

%% The arguments are a list in the external format.
-type call() :: {module(), atom(), Arguments :: binary()}.
-opaque results() :: [{call(), {returned, term()} | none}].

-spec results([call()]) -> results().
results(Calls) ->
    [{Call, result(Call)} || Call <- Calls].

%% The first function that does not return what it did before.
-spec first_difference(results()) -> mfa() | none.
first_difference([]) ->
    none;
first_difference([{{Module, Name, Arguments} = Call, Before} | Rest]) ->
    case Before =/= none andalso result(Call) =:= Before of
        true -> first_difference(Rest);
        false -> {Module, Name, length(binary_to_term(Arguments))}
    end.

result({Module, Name, Arguments}) ->
    {Asker, Tag} = {self(), make_ref()},
    {Pid, Monitor} = spawn_monitor(fun() ->
        try Asker ! {Tag, apply(Module, Name, binary_to_term(Arguments))} catch _:_ -> ok end
    end),
    receive
        {'DOWN', Monitor, process, Pid, _Reason} -> ok
    after ?CALL_MS ->
        exit(Pid, kill),
        receive {'DOWN', Monitor, process, Pid, _Killed} -> ok end
    end,
    receive {Tag, Value} -> {returned, Value} after 0 -> none end.
