%% Repeats calls that the boot has only checked or logged, to find out whether a boot of the new code would pass them too.
%% The analysis has shown that they have no side effects.
-module(relupd_checks).
-export([results/1, first_difference/1]).
-export_type([call/0, results/0]).

-define(CALL_MS, 500).

%% The arguments are a list in the external format. A result that is only logged may differ.
-type call() :: {module(), atom(), Arguments :: binary(), IsChecked :: boolean()}.
-opaque results() :: [{call(), {returned, term()} | none}].

%% Names the first function that fails, or takes too long.
-spec results([call()]) -> {ok, results()} | {error, mfa()}.
results(Calls) ->
    Results = [{Call, result(Call)} || Call <- Calls],
    case lists:keyfind(none, 2, Results) of
        false -> {ok, Results};
        {Call, none} -> {error, function(Call)}
    end.

%% The first function that does not return what it did before.
-spec first_difference(results()) -> mfa() | none.
first_difference([]) ->
    none;
first_difference([{Call, Before} | Rest]) ->
    case result(Call) of
        Before -> first_difference(Rest);
        _Other -> function(Call)
    end.

function({Module, Name, Arguments, _IsChecked}) ->
    {Module, Name, length(binary_to_term(Arguments))}.

result({Module, Name, Arguments, IsChecked}) ->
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
    receive {Tag, Value} -> {returned, IsChecked andalso Value} after 0 -> none end.
