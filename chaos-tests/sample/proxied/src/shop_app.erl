%% Listens on IP and PORT, and logs to the directory DATA when this VM starts and stops.
-module(shop_app).
-behaviour(application).
-behaviour(supervisor).
-export([start/2, prep_stop/1, stop/1, init/1, vm/0, data/1, log/2, leak/1]).

start(_Type, _Arguments) ->
    persistent_term:put(?MODULE, iolist_to_binary([os:getpid(), $-, integer_to_list(os:system_time(millisecond))])),
    log("vms.log", ["start ", vm()]),
    leak(list_to_integer(os:getenv("LEAK_MB", "0"))),
    shop_queue:start(),
    Routes = [{"/assets/[...]", cowboy_static, {priv_dir, shop, "static/assets"}}, {'_', shop_http, []}],
    Options = #{env => #{dispatch => cowboy_router:compile([{'_', Routes}])},
                max_header_value_length => 65536,
                middlewares => [shop_http, cowboy_router, cowboy_handler]},
    {ok, Ip} = inet:parse_address(os:getenv("IP", "127.0.0.1")),
    {ok, _} = cowboy:start_clear(http, [{ip, Ip}, {port, list_to_integer(os:getenv("PORT"))}], Options),
    supervisor:start_link(?MODULE, []).

%% Ranch stops after this application, so the line is written before any connection closes.
prep_stop(State) ->
    log("vms.log", ["stop ", vm()]),
    State.

stop(_State) -> ok.

init([]) -> {ok, {#{}, []}}.

vm() -> persistent_term:get(?MODULE).

data(Name) -> filename:join(os:getenv("DATA"), Name).

%% One write for each line, so that the lines of two VMs do not mix.
log(Name, Line) -> ok = file:write_file(data(Name), iolist_to_binary([Line, $\n]), [append, raw]).

leak(Megabytes) ->
    Kilobyte = binary:copy(<<1>>, 1000),
    persistent_term:put(make_ref(), [binary:copy(Kilobyte, 1000) || _ <- lists:seq(1, Megabytes)]).
