%% Reads the stack of a process without sending it a message. The VM only offers all of it as text.
-module(relupd_stack).
-export([read/1, may_hold/2]).

%% Printing a larger process would pause it for too long.
-define(MAX_WORDS, 50000).
%% The VM cuts a term off at 100,000 characters.
-define(MAX_WHOLE_BYTES, 100000).

%% All functions that the process is in, the innermost first, and the modules of the closures that they hold.
-spec read(pid()) -> {Frames :: [mfa()], Closures :: [module()]} | too_large.
read(Pid) ->
    case text(Pid) of
        too_large ->
            too_large;
        Text ->
            Frames = matches(Text, "(?m)^(?:Program counter:|0x\\w+ Return addr) 0x\\w+ \\('?(.+?)'?:'?(.+?)'?/(\\d+) \\+ \\d+\\)$"),
            {[{Module, Name, binary_to_integer(Arity)} || [M, F, Arity] <- Frames, Module <- atom(M), Name <- atom(F)],
             [Module || [M] <- lists:usort(matches(Text, "#Fun<'?([^>]+?)'?\\.\\d+\\.\\d+>")), Module <- atom(M)]}
    end.

%% False only if the stack, and so the state of a server, certainly contains none of these texts.
-spec may_hold(pid(), [binary()] | none) -> boolean().
may_hold(_Pid, none) ->
    true;
may_hold(Pid, Needles) ->
    Text = text(Pid),
    Text =:= too_large orelse byte_size(Text) >= ?MAX_WHOLE_BYTES orelse binary:match(Text, Needles) =/= nomatch.

text(Pid) ->
    case erlang:process_info(Pid, total_heap_size) of
        {_, Words} when Words > ?MAX_WORDS -> too_large;
        _ -> case erlang:process_info(Pid, backtrace) of {_, Text} -> Text; undefined -> <<>> end
    end.

matches(Text, Pattern) ->
    case re:run(Text, Pattern, [global, {capture, all_but_first, binary}]) of {match, All} -> All; nomatch -> [] end.

%% A string on the stack can look like anything.
atom(Name) ->
    try [binary_to_existing_atom(Name)] catch error:_ -> [] end.
