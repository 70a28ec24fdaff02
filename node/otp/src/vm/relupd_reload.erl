%% Evaluates the expression that an app's spec sets in `after_load`.
-module(relupd_reload).
-export([run/1, mistakes/1]).
-export_type([expression/0]).

%% An exception may hold the whole state of a process.
-define(MESSAGE_CHARACTERS, 300).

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
    Language = relupd_shells:language(auto),
    try relupd_shells:evaluate(Language, Text) of
        {ok, Error} when Error =:= error; element(1, Error) =:= error -> [["returned ", relupd_processes:printed(Error)]];
        {ok, _Value} -> [];
        {error, Mistake} -> [["is not a valid expression: ", Mistake]]
    catch
        Class:Reason:Stack -> [["failed: ", one_line(relupd_shells:exception(Language, Class, Reason, Stack))]]
    end.

%% Returns a message if the text cannot be parsed. Nothing is evaluated.
-spec mistakes(binary()) -> [binary()].
mistakes(Text) ->
    Language = relupd_shells:language(auto),
    try relupd_shells:parse(Language, Text) of
        {ok, _Parsed} -> [];
        {error, Mistake} -> [Mistake]
    catch
        %% The whole message has a drawing of the source, which is unreadable on one line.
        error:#{description := Description} when is_binary(Description) -> [one_line(Description)];
        Class:Reason:Stack -> [one_line(relupd_shells:exception(Language, Class, Reason, Stack))]
    end.

one_line(Text) ->
    Joined = re:replace(string:trim(Text, leading, "* "), "[[:space:]]+", " ", [global, unicode, {return, binary}]),
    unicode:characters_to_binary(string:trim(string:slice(Joined, 0, ?MESSAGE_CHARACTERS))).
