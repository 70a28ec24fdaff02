%% Asks the daemon to hold new requests at the proxy. The VM can only respond, so the daemon keeps asking whether a hold is
%% wanted. It is for as long as one process lives.
-module(relupd_hold).
-export([request/0, release/1, is_wanted/0, await_end/0]).

%% The daemon may be dead. The load then goes ahead without a hold.
-define(DAEMON_MS, 1000).
-define(POLL_MS, 5).
-define(POLLS, 100).

%% Returns once the proxy holds requests.
-spec request() -> pid().
request() ->
    Owner = self(),
    Hold = spawn(fun() -> hold(Owner, erlang:monitor(process, Owner)) end),
    true = register(?MODULE, Hold),
    receive {Hold, begun} -> ok after ?DAEMON_MS -> ok end,
    true = unregister(?MODULE),
    Hold.

hold(Owner, Monitor) ->
    receive
        begun ->
            Owner ! {self(), begun},
            hold(Owner, Monitor);
        release -> ok;
        {'DOWN', Monitor, process, Owner, _Reason} -> ok
    end.

-spec release(pid() | none) -> ok.
release(none) ->
    ok;
release(Hold) ->
    Hold ! release,
    ok.

%% For the daemon. Waits briefly for a request.
-spec is_wanted() -> boolean().
is_wanted() ->
    is_wanted(?POLLS).

is_wanted(Polls) ->
    case whereis(?MODULE) of
        undefined when Polls > 0 ->
            timer:sleep(?POLL_MS),
            is_wanted(Polls - 1);
        Hold ->
            is_pid(Hold)
    end.

%% For the daemon, once the proxy holds requests.
-spec await_end() -> ok.
await_end() ->
    Monitor = erlang:monitor(process, ?MODULE),
    _ = try ?MODULE ! begun catch error:badarg -> ok end,
    receive {'DOWN', Monitor, process, _, _} -> ok end.
