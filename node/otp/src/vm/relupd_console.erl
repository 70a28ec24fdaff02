%% A shell or one evaluation in the running VM, without distribution.
%%
%% A session is the group leader of its shell, and speaks the I/O protocol with it. Lines are edited at the other end. The
%% daemon polls for output: who prints more than is fetched has to wait, and a session that nobody polls ends.
-module(relupd_console).

-export([open/2, call/2]).
-export([session/3]).

%% Of output that waits, and of one answer.
-define(PART, 65536).
-define(POLL_MS, 2000).
-define(FORSAKEN_MS, 30000).

%% Returns the session's handle. Wanted is erlang, or auto. Work is shell, or {evaluate, Text}.
open(Wanted, Work) ->
    Language = relupd_shells:language(Wanted),
    Id = erlang:system_time(),
    Limit = {max_heap_size, #{size => relupd_shells:memory_limit() div 8, error_logger => false}},
    term_to_binary({pid_to_list(spawn_opt(?MODULE, session, [Id, Language, Work], [Limit])), Id}).

%% The handle may be of an earlier life of the VM, and its pid some process of the app by now.
call(Handle, Request) ->
    {Text, Id} = binary_to_term(Handle),
    Session = list_to_pid(Text),
    process_info(Session, initial_call) =:= {initial_call, {?MODULE, session, 3}} orelse throw(ended),
    Alias = monitor(process, Session, [{alias, reply_demonitor}]),
    Session ! {Id, Alias, Request},
    receive
        {Alias, Answer} -> Answer;
        {'DOWN', Alias, process, _, _} -> throw(ended)
    after ?FORSAKEN_MS -> throw(ended)
    end.

now_ms() ->
    erlang:monotonic_time(millisecond).

%% ---- the session

session(Id, Language, Work) ->
    loop(#{id => Id, language => Language, shell => relupd_shells:start(Language, Work), has_keys => Work =:= shell,
           options => #{binary => Language =:= elixir, encoding => unicode, echo => true}, columns => 80,
           input => [], readers => [], prompt => none, output => <<>>, writers => [],
           poll => none, due => now_ms() + ?FORSAKEN_MS, result => none}).

loop(Before) ->
    State = #{id := Id, poll := Poll, due := Due} = deliver(Before),
    Poll =:= none andalso now_ms() >= Due andalso exit(normal),
    receive
        {io_request, From, As, Request} ->
            %% A crash would be logged, with what was typed.
            loop(try io(Request, {From, As}, State) catch _:_ -> reply({From, As}, {error, request}, State) end);
        {Id, Alias, {poll, Patience}} ->
            loop(State#{poll := Alias, due := now_ms() + min(Patience, ?POLL_MS)});
        {Id, Alias, {complete, Line}} ->
            relupd_shells:complete(State, Line, fun(Answer) -> Alias ! {Alias, Answer} end),
            loop(State);
        {Id, Alias, Request} ->
            Alias ! {Alias, ok},
            loop(order(Request, State));
        {relupd_shells, Result} ->
            loop(State#{result := Result});
        _Stray ->
            loop(State)
    after max(0, Due - now_ms()) ->
        loop(State)
    end.

order({input, Text}, State = #{input := Input}) ->
    read(State#{input := Input ++ unicode:characters_to_list(Text)});
order({columns, Columns}, State) ->
    State#{columns := Columns};
order(interrupt, State = #{readers := [#{so_far := [], until := {erl_scan, _, _}} | _]}) ->
    read(State);
order(interrupt, State = #{readers := [#{client := Client} | Others]}) ->
    read(reply(Client, {error, interrupted}, State#{readers := Others}));
order(interrupt, State = #{shell := Shell}) ->
    exit(Shell, interrupt),
    release(State#{input := [], output := <<>>});
order(close, _State) ->
    exit(normal).

%% A prompt and the end come after all that was printed before.
deliver(State = #{poll := none}) ->
    State;
deliver(State = #{poll := Poll, output := Output, prompt := Prompt, result := Result, due := Due}) ->
    {Text, Rest} = split_binary(Output, boundary(Output, ?PART)),
    Polled = State#{poll := none, due := now_ms() + ?FORSAKEN_MS, output := Rest},
    IsQuiet = {Output, Prompt, Result} =:= {<<>>, none, none} andalso now_ms() < Due,
    if
        IsQuiet ->
            State;
        Rest =/= <<>> ->
            Poll ! {Poll, #{text => Text, prompt => none, result => none}},
            Polled;
        true ->
            Poll ! {Poll, #{text => Text, prompt => Prompt, result => Result}},
            Result =:= none orelse exit(normal),
            release(Polled#{prompt := none})
    end.

%% Not within a character of UTF-8.
boundary(Text, At) when At >= byte_size(Text) -> byte_size(Text);
boundary(Text, At) ->
    case binary:at(Text, At) band 16#C0 of 16#80 -> boundary(Text, At - 1); _ -> At end.

release(State = #{writers := Writers}) ->
    lists:foldl(fun(Writer, Now) -> reply(Writer, ok, Now) end, State#{writers := []}, Writers).

%% ---- the I/O protocol

reply(nobody, _Reply, State) ->
    State;
reply({From, As}, Reply, State) ->
    From ! {io_reply, As, Reply},
    State.

io({put_chars, Encoding, Module, Function, Arguments}, Client, State) ->
    io({put_chars, Encoding, apply(Module, Function, Arguments)}, Client, State);
io({put_chars, Encoding, Characters}, Client, State = #{output := Before, writers := Writers}) ->
    Output = <<Before/binary, (unicode:characters_to_binary(Characters, Encoding))/binary>>,
    Written = State#{output := Output, writers := [Client | Writers]},
    if byte_size(Output) < ?PART -> release(Written); true -> Written end;
io({get_until, _Encoding, Prompt, Module, Function, Arguments}, Client, State) ->
    await({Module, Function, Arguments}, Prompt, Client, State);
io({get_line, _Encoding, Prompt}, Client, State) ->
    await(line, Prompt, Client, State);
io({get_chars, _Encoding, Prompt, Count}, Client, State) ->
    await(Count, Prompt, Client, State);
io({setopts, Given}, Client, State = #{options := Options}) ->
    Pairs = proplists:unfold(proplists:substitute_negations([{list, binary}], Given)),
    reply(Client, ok, State#{options := maps:merge(Options, maps:from_list(Pairs))});
io(getopts, Client, State = #{options := Options}) ->
    reply(Client, maps:to_list(Options), State);
io({get_geometry, columns}, Client, State = #{columns := Columns}) ->
    reply(Client, Columns, State);
io({requests, [Last]}, Client, State) ->
    io(Last, Client, State);
io({requests, [First | Others]}, Client, State) ->
    io({requests, Others}, Client, io(First, nobody, State));
io(_Other, Client, State) ->
    reply(Client, {error, enotsup}, State).

%% A shell never gets an end of file: Erlang's would halt the VM.
await(_Until, _Prompt, Client, State = #{has_keys := false}) ->
    reply(Client, eof, State);
await(Until, Prompt, Client, State = #{readers := Readers}) ->
    Shown = iolist_to_binary(unicode:characters_to_binary(io_lib:format_prompt(Prompt, unicode))),
    read(State#{readers := Readers ++ [#{client => Client, prompt => Shown, until => Until, so_far => []}]}).

read(State = #{readers := []}) ->
    State#{prompt := none};
read(State = #{readers := [Reader = #{client := {From, _} = Client} | Others], input := Input, options := Options}) ->
    {Line, Rest} = line(Input, []),
    case node(From) =/= node() orelse is_process_alive(From) of
        false ->
            read(State#{readers := Others});
        true when Line =:= [] ->
            State#{prompt := maps:get(prompt, Reader)};
        true ->
            case try feed(Reader, Line) catch _:_ -> {done, {error, request}, []} end of
                {more, SoFar} ->
                    read(State#{readers := [Reader#{so_far := SoFar} | Others], input := Rest});
                {done, Value, Unread} ->
                    IsText = is_list(Value) andalso maps:get(binary, Options),
                    Reply = if IsText -> unicode:characters_to_binary(Value); true -> Value end,
                    read(reply(Client, Reply, State#{readers := Others, input := [C || is_list(Unread), C <- Unread] ++ Rest}))
            end
    end.

line([], Line) -> {lists:reverse(Line), []};
line([$\n | Rest], Line) -> {lists:reverse(Line, "\n"), Rest};
line([Character | Rest], Line) -> line(Rest, [Character | Line]).

feed(#{until := line}, Line) ->
    {done, Line, []};
feed(#{until := {Module, Function, Arguments}, so_far := SoFar}, Line) ->
    apply(Module, Function, [SoFar, Line | Arguments]);
feed(#{until := Count, so_far := SoFar}, Line) when length(SoFar) + length(Line) < Count ->
    {more, SoFar ++ Line};
feed(#{until := Count, so_far := SoFar}, Line) ->
    {Wanted, Unread} = lists:split(Count, SoFar ++ Line),
    {done, Wanted, Unread}.
