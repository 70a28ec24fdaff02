%% Acts as the daemon for this VM's link, and checks its tags.
%%
%% erl -noshell -pa RELUPD_MODULES -run link_tags main SOCKET
-module(link_tags).
-export([main/1]).
-export([start/2, stop/1, init/1]).

main([Path]) ->
    {ok, Listener} = gen_tcp:listen(0, [binary, {packet, 4}, {active, false}, {ifaddr, {local, Path}}]),
    ok = relupd_link:start(Path),
    {ok, Socket} = gen_tcp:accept(Listener, 60000),
    {hello, 1, #{revision := Revision}} = next(Socket),
    true = Revision >= 8,
    fails(Socket, no_such_request, unknown_request),
    fails(Socket, {console, term_to_binary({pid_to_list(self()), 1}), poll}, session_ended),
    installations(Socket),
    suspended_process(Socket),
    io:format("all tags are right~n"),
    halt().

installations(Socket) ->
    replace_release_handler(),
    Timeout = {timeout, {sys, change_code, [self(), shop, "1", [], 10]}},
    State = {state, 1, #{token => <<"hunter2">>}},
    Crash = {'EXIT', {function_clause, [{shop, code_change, ["1", State, []], []}]}},
    Cases = [{{still_suspended, change_code, self()}, stuck},
             {Timeout, stuck},
             {{'EXIT', Timeout}, stuck},
             {{code_change_failed, self(), shop, {down, "1"}, "{still_suspended,"},
              {code_change_failed, <<"shop">>, <<"{down,\"1\"}">>, <<"\"{still_suspended,\"">>}},
             {{code_change_failed, self(), shop, 1, Crash},
              {code_change_failed, <<"shop">>, <<"1">>, <<"{'EXIT',{function_clause,[{shop,code_change,3,[]}]}}">>}},
             {{no_such_release, "2"}, other}],
    [fails(Socket, {run, make_ref(), {install, "2", {error, Reason}, []}}, Tag) || {Reason, Tag} <- Cases],
    %% The tag shows as much of a long reason as the text does.
    Long = {error, {code_change_failed, self(), shop, 1, lists:seq(1000, 1030)}},
    {error, Text, {_, _, _, Shown}} = ask(Socket, {run, make_ref(), {install, "2", Long, []}}),
    {_, _} = binary:match(Text, Shown).

%% The replacement returns its second argument, so each request chooses how its installation ends.
replace_release_handler() ->
    Answer = {var, 1, 'Answer'},
    Forms = [{attribute, 1, module, release_handler},
             {attribute, 1, export, [{install_release, 2}]},
             {function, 1, install_release, 2, [{clause, 1, [{var, 1, '_'}, Answer], [], [Answer]}]}],
    {ok, Module, Code} = compile:forms(Forms),
    {module, Module} = code:load_binary(Module, "replaced", Code).

suspended_process(Socket) ->
    ok = application:load({application, paused, [{vsn, "1"}, {mod, {?MODULE, []}}]}),
    ok = application:start(paused),
    ok = sys:suspend(paused),
    Who = <<"the top process of paused">>,
    {ok, {_, [{Who, suspended}]}} = ask(Socket, {unsuspendable, [?MODULE], 20000}).

%% An operation runs only once, so the second reply is the stored result, as after a rollback of the daemon.
fails(Socket, Request, Tag) ->
    {error, Text, Tag} = ask(Socket, Request),
    {error, Text, Tag} = ask(Socket, Request).

ask(Socket, Request) ->
    ok = gen_tcp:send(Socket, term_to_binary({tagged_request, 7, Request})),
    {reply, 7, Result} = next(Socket),
    Result.

next(Socket) ->
    {ok, Frame} = gen_tcp:recv(Socket, 0, 60000),
    binary_to_term(Frame).

start(_Type, []) -> supervisor:start_link({local, paused}, ?MODULE, []).
stop(_State) -> ok.
init([]) -> {ok, {#{}, []}}.
