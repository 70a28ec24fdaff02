%% Evaluates the expression that an app's spec sets in `after_load`.
-module(relupd_reload).
-export([run/1]).
-export_type([expression/0]).

-type expression() :: {Text :: binary(), Timeout :: pos_integer()} | none.

%% Returns a message if it raises, returns an error, or takes too long.
-spec run(expression()) -> [binary()].
run(none) ->
    [];
run({Text, Timeout}) ->
    {Asker, Tag} = {self(), make_ref()},
    %% A normal exit spares whatever the expression has started and linked to.
    {Pid, Monitor} = spawn_monitor(fun() -> Asker ! {Tag, attempt(Text)} end),
    Problems = receive
        {Tag, Found} -> Found;
        {'DOWN', Monitor, process, Pid, Reason} -> [["exited with ", relupd_processes:printed(Reason)]]
    after Timeout ->
        exit(Pid, kill),
        [io_lib:format("did not return within ~b ms", [Timeout])]
    end,
    true = erlang:demonitor(Monitor, [flush]),
    [unicode:characters_to_binary(["`after_load` ", Problem]) || Problem <- Problems].

attempt(Text) ->
    try relupd_shells:evaluate(relupd_shells:language(auto), Text) of
        {ok, Error} when Error =:= error; element(1, Error) =:= error -> [["returned ", relupd_processes:printed(Error)]];
        {ok, _Value} -> [];
        {error, Mistake} -> [["is not a valid expression: ", Mistake]]
    catch
        _Class:Reason -> [["failed with ", relupd_processes:printed(Reason)]]
    end.
