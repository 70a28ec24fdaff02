%% Supervises `CROWD_SIZE` sessions. Tests do everything else by `relupctl app rpc`.
-module(crowd).
-behaviour(application).
-behaviour(supervisor).
-export([start/2, stop/1, init/1, usage/0]).

start(_Type, _Arguments) ->
    {ok, Supervisor} = supervisor:start_link({local, ?MODULE}, ?MODULE, []),
    Size = list_to_integer(os:getenv("CROWD_SIZE", "1")),
    lists:foreach(fun(_) -> {ok, _} = supervisor:start_child(Supervisor, []) end, lists:seq(1, Size)),
    {ok, Supervisor}.

stop(_State) -> ok.

init([]) ->
    {ok, {#{strategy => simple_one_for_one}, [#{id => session, start => {crowd_session, start_link, []}}]}}.

%% The VM's CPU time in clock ticks and its peak memory in kB, as the kernel counts them.
usage() ->
    {ok, Stat} = file:read_file("/proc/self/stat"),
    [User, System] = lists:sublist(string:lexemes(Stat, " "), 14, 2),
    {ok, Status} = file:read_file("/proc/self/status"),
    {match, [Peak]} = re:run(Status, "VmHWM:\\s*(\\d+)", [{capture, all_but_first, list}]),
    io:format("usage ~b ~s~n", [binary_to_integer(User) + binary_to_integer(System), Peak]).
