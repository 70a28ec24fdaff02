%% What a console runs: Erlang's own shell, IEx, or one expression of either language. A guard ends it with its session, and
%% ends an evaluation that eats the VM's memory.
-module(relupd_shells).

-export([language/1, start/2, parse/2, evaluate/2, exception/4, complete/3, memory_limit/0]).
-export([divert/1]).

-define(WATCH_MS, 50).
-define(WATCHED, 200).
-define(COMPLETION_MS, 2000).
-define(VALUE_CHARACTERS, 65536).

%% Bytes, for each process of a shell.
memory_limit() ->
    256 bsl 20.

language(erlang) -> erlang;
language(auto) ->
    case whereis(elixir_sup) of undefined -> erlang; _ -> elixir end.

%% The caller becomes the shell's group leader, and gets {?MODULE, {ok | error, Text}} at its end.
start(Language, Work) ->
    Session = self(),
    Language =:= elixir andalso divert_errors(),
    Guard = spawn(fun() ->
        group_leader(Session, self()),
        process_flag(priority, high),
        Own = self(),
        %% Not as the reason of its exit, which a linked process might log.
        {Shell, _} = spawn_monitor(fun() -> Own ! {?MODULE, Work, attempt(Language, Work)} end),
        Session ! {self(), Shell},
        monitor(process, Session),
        guard(Session, Shell, [])
    end),
    receive {Guard, Shell} -> Shell end.

guard(Session, Shell, Known) ->
    receive
        {?MODULE, Work, Result} ->
            [exit(Pid, kill) || Work =:= shell, Pid <- Known],
            Session ! {?MODULE, Result};
        {'DOWN', _, process, _ShellOrSession, Reason} ->
            [exit(Pid, kill) || Pid <- processes_of(Session, Shell) ++ Known],
            Session ! {?MODULE, {error, printed(erlang, Reason)}}
    after ?WATCH_MS ->
        Now = processes_of(Session, Shell),
        WithTasks = lists:usort([Task || Pid <- Now, Task <- processes_of(Session, Pid)]) -- [self()],
        [begin
             Session ! {io_request, self(), none, {put_chars, unicode, <<"relupd: this takes too much memory\n">>}},
             exit(Pid, kill)
         end || Pid <- WithTasks, memory(Pid) > memory_limit()],
        guard(Session, Shell, Now)
    end.

%% The shell and its evaluator. What they have merely spawned lives on, as after a remote shell.
processes_of(Session, Shell) ->
    Near = case process_info(Shell, [links, monitors]) of
        [{links, Links}, {monitors, Monitors}] -> Links ++ [Pid || {process, Pid} <- Monitors];
        undefined -> []
    end,
    [Shell | [Pid || Pid <- lists:sublist(Near, ?WATCHED), is_pid(Pid), node(Pid) =:= node(), 
                     process_info(Pid, group_leader) =:= {group_leader, Session}]].

memory(Pid) ->
    case process_info(Pid, [memory, garbage_collection_info]) of
        [{memory, Own}, {_, Info}] -> Own + 8 * lists:sum([Words || {Key, Words} <- Info, Key =:= bin_vheap_size orelse Key =:= bin_old_vheap_size]);
        undefined -> 0
    end.

%% Elixir's compiler prints its errors to standard_error, which is the app's log. So a process takes over that name, hands
%% sessions what is theirs, and passes on the rest. It stays, because the name is nobody's for a moment at each change.
divert_errors() ->
    Divert = fun() ->
        Own = whereis(standard_error),
        process_info(Own, initial_call) =:= {initial_call, {?MODULE, divert, 1}} orelse begin
            Diverter = spawn(?MODULE, divert, [Own]),
            %% With a fresh time slice this process is not interrupted in between.
            erlang:yield(),
            unregister(standard_error),
            register(standard_error, Diverter)
        end
    end,
    global:trans({?MODULE, self()}, Divert, [node()]).

divert(Own) ->
    receive
        {io_request, From, _As, _Request} = Message -> session_of(From, Own) ! Message;
        Message -> Own ! Message
    end,
    divert(Own).

session_of(Pid, Otherwise) ->
    try
        {group_leader, Leader} = process_info(Pid, group_leader),
        {initial_call, {relupd_console, session, 3}} = process_info(Leader, initial_call),
        Leader
    catch
        error:_ -> Otherwise
    end.

%% Nothing may crash: the report would bring what was typed into the app's log.
attempt(Language, Work) ->
    try run(Language, Work) catch Class:Reason:Stack -> {error, exception(Language, Class, Reason, Stack)} end.

-spec exception(erlang | elixir, error | exit | throw, term(), erlang:stacktrace()) -> binary().
exception(elixir, Class, Reason, Stack) -> short('Elixir.Exception':format_banner(Class, Reason, Stack));
exception(erlang, Class, Reason, Stack) -> short(erl_error:format_exception(Class, Reason, lists:sublist(Stack, 1))).

run(erlang, shell) ->
    shell:server(true, false),
    {ok, <<>>};
run(elixir, shell) ->
    case application:ensure_all_started(iex) of
        {ok, _} -> 'Elixir.IEx.Server':run([{register, false}]), {ok, <<>>};
        {error, _} -> {error, <<"the release has no IEx; --erlang opens Erlang's shell">>}
    end;
run(Language, {evaluate, Text}) ->
    case evaluate(Language, Text) of {ok, Value} -> {ok, printed(Language, Value)}; Error -> Error end.

-spec evaluate(erlang | elixir, binary()) -> {ok, term()} | {error, binary()}.
evaluate(elixir, Text) ->
    {ok, element(1, 'Elixir.Code':eval_string(Text))};
evaluate(erlang, Text) ->
    case parse(erlang, Text) of
        {ok, Expressions} -> {ok, element(2, erl_eval:exprs(Expressions, erl_eval:new_bindings()))};
        Error -> Error
    end.

%% Elixir raises its syntax errors.
-spec parse(erlang | elixir, binary()) -> {ok, term()} | {error, binary()}.
parse(elixir, Text) ->
    {ok, 'Elixir.Code':'string_to_quoted!'(Text, [{file, <<"eval">>}])};
parse(erlang, Text) ->
    IsDot = fun(Token) -> element(1, Token) =:= dot end,
    Parsed = case erl_scan:string(unicode:characters_to_list(Text) ++ "\n") of
        {ok, Tokens, End} -> erl_parse:parse_exprs(lists:reverse([{dot, End} | lists:dropwhile(IsDot, lists:reverse(Tokens))]));
        {error, Why, _} -> {error, Why}
    end,
    case Parsed of
        {ok, Expressions} -> {ok, Expressions};
        {error, {_Line, Module, Mistake}} -> {error, short(Module:format_error(Mistake))}
    end.

printed(elixir, Value) -> short('Elixir.Kernel':inspect(Value, [{pretty, true}]));
printed(erlang, Value) -> short(io_lib:format("~tp", [Value], [{chars_limit, ?VALUE_CHARACTERS}])).

short(Text) ->
    unicode:characters_to_binary(string:slice(Text, 0, 2 * ?VALUE_CHARACTERS)).

%% Answers with what can be added to the line, and with the choices if there are several.
complete(#{language := Language, shell := Shell}, Line, Answer) ->
    Session = self(),
    Expand = fun() ->
        group_leader(Session, self()),
        Reversed = lists:reverse(unicode:characters_to_list(Line)),
        {_YesOrNo, Added, Choices} = case Language of
            erlang -> try edlin_expand:expand(Reversed, [{legacy_output, false}]) catch error:undef -> edlin_expand:expand(Reversed) end;
            elixir -> 'Elixir.IEx.Autocomplete':expand(Reversed, Shell)
        end,
        {short(Added), lists:usort(lists:flatmap(fun choices/1, Choices))}
    end,
    spawn(fun() ->
        {Worker, _} = spawn_monitor(fun() -> exit(try {?MODULE, Expand()} catch _:_ -> none end) end),
        Found = receive {'DOWN', _, process, Worker, Reason} -> Reason after ?COMPLETION_MS -> exit(Worker, kill) end,
        Answer(case Found of {?MODULE, Expansion} -> Expansion; _ -> {<<>>, []} end)
    end).

%% OTP 26 and later sort them into sections.
choices(#{elems := Choices}) -> lists:flatmap(fun choices/1, Choices);
choices({Name, _Details}) -> choices(Name);
choices(Name) when is_atom(Name) -> [atom_to_binary(Name)];
choices(Name) -> [short(Name)].
