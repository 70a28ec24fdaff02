%% What ordinary apps do, and what a tool that upgrades them has to live with. `SHOP_TRAITS` names them, with blanks between,
%% so that a trait lasts through every start.
-module(shop_traits).
-behaviour(application).
-behaviour(gen_server).
-export([begin_life/0, is_well/0, start/2, stop/1]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2]).

begin_life() ->
    Traits = string:lexemes(os:getenv("SHOP_TRAITS", ""), " "),
    persistent_term:put(?MODULE, Traits),
    [ok = take(Trait) || Trait <- Traits],
    ok.

%% A parameter that is found out at the start, and needed from then on.
take("own-parameter") -> application:set_env(shop, token, "found out");
%% A secret that is dropped once it was read.
take("unset-parameter") -> application:unset_env(shop, greeting);
%% One of the release's own applications is not wanted.
take("without-sasl") -> application:stop(sasl);
%% It has never heard of a passed socket.
take("deaf-to-socket") -> true = os:unsetenv("RELUPD_SOCKET"), ok;
%% Versions that cannot live in this environment.
take("dies-as-" ++ Versions) ->
    {ok, Version} = application:get_key(shop, vsn),
    case lists:member(Version, string:lexemes(Versions, ",")) of
        true -> io:format("version ~s cannot live with ~s~n", [Version, os:getenv("SHOP_TRAITS")]), halt(1);
        false -> ok
    end;
%% A program beside the VM that does not read its standard input. There can be one at a time: it holds a lock, as others
%% hold a network port.
take("side-program") ->
    {ok, _Pid} = gen_server:start({local, shop_side}, ?MODULE, side_program, []),
    ok;
%% An application whose top process is no supervisor: `gen-top`, `self-top`, `deaf-top`.
take(Top) ->
    Name = list_to_atom(Top),
    ok = application:load({application, Name, [{vsn, "1"}, {applications, [kernel, stdlib]}, {mod, {?MODULE, Top}}]}),
    application:start(Name, permanent).

is_well() ->
    not lists:member("own-parameter", persistent_term:get(?MODULE, []))
        orelse application:get_env(shop, token) =/= undefined.

start(_Type, "gen-top") -> gen_server:start_link(?MODULE, gen_top, []);
start(_Type, "self-top") -> {ok, self()};
start(_Type, "deaf-top") -> {ok, spawn_link(fun Deaf() -> receive _Anything -> Deaf() end end)}.

stop(_State) -> ok.

init(side_program) ->
    Program = os:find_executable("flock"),
    Arguments = ["--nonblock", "--conflict-exit-code", "9", os:getenv("SHOP_SIDE_LOCK"), "sleep", "1000000"],
    Port = open_port({spawn_executable, Program}, [exit_status, {args, Arguments}]),
    receive {Port, {exit_status, Status}} -> {stop, {side_program_ended, Status}} after 200 -> {ok, Port} end;
init(gen_top) ->
    {ok, gen_top}.

%% Whoever calls with anything else ends the process, and the VM with it.
handle_call(ping, _From, State) -> {reply, pong, State}.
handle_cast(_Message, State) -> {noreply, State}.
handle_info(_Message, State) -> {noreply, State}.
