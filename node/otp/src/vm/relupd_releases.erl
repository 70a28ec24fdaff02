%% Shows a booting app the release that its own start script would show it.
%%
%% The release handler reads the host's RELEASES file. There, a release on trial is only unpacked, so that a reboot starts
%% the previous one. Libraries such as OpenTelemetry expect the running release to be the permanent one. So the handler
%% lists only that release until relupd needs it for an upgrade, and keeps the host's list in its process dictionary.
-module(relupd_releases).
-export([show_own/0, restore/0, of_host/0, script_id/0]).

%% The position of the list of releases in the handler's state. The handler has no call that sets it.
-define(RELEASES, 5).

-record(release, {name, vsn, erts_vsn, libs = [], status}).

%% The boot script calls this several times, including right after sasl has started.
-spec show_own() -> ok.
show_own() ->
    replace(fun(Releases) ->
        case get(?MODULE) of
            undefined ->
                Own = own_release(),
                put(?MODULE, Releases),
                [Own];
            _Saved ->
                Releases
        end
    end).

%% Call this before the handler checks or installs a release. Restarting the handler has the same effect.
-spec restore() -> ok.
restore() ->
    case saved(whereis(release_handler)) of
        undefined ->
            ok;
        Saved ->
            replace(fun(_Own) ->
                erase(?MODULE),
                Saved
            end)
    end.

%% Like release_handler:which_releases/0, but always for the host's list.
-spec of_host() -> [{string(), string(), [string()], atom()}].
of_host() ->
    Saved = saved(whereis(release_handler)),
    %% The call also shows that the handler responds.
    Listed = release_handler:which_releases(),
    case Saved of
        undefined -> Listed;
        _ -> [describe(Release) || Release <- Saved]
    end.

%% Like init:script_id/0, but with the version under which the release was deployed.
-spec script_id() -> term().
script_id() ->
    persistent_term:get(relupd_script_id, init:script_id()).

%% relx ships a RELEASES file. Without one, the handler describes the release by its boot script.
own_release() ->
    {Name, Version} = init:script_id(),
    Shipped = case file:consult(filename:join([code:root_dir(), "releases", "RELEASES"])) of
        {ok, [Releases]} when is_list(Releases) -> lists:keyfind(Version, #release.vsn, Releases);
        _ -> false
    end,
    case Shipped of
        #release{} -> Shipped#release{status = permanent};
        _ -> #release{name = Name, vsn = Version, status = permanent}
    end.

saved(undefined) ->
    undefined;
saved(Handler) ->
    case process_info(Handler, dictionary) of
        {dictionary, Entries} -> proplists:get_value(?MODULE, Entries);
        undefined -> undefined
    end.

describe(#release{name = Name, vsn = Version, libs = Libraries, status = Status}) ->
    {Name, Version, [lists:concat([Library, "-", Vsn]) || {Library, Vsn, _Directory} <- Libraries], Status}.

%% If a future OTP stores the list elsewhere, its state is left alone.
replace(Change) ->
    case whereis(release_handler) of
        undefined ->
            ok;
        Handler ->
            _ = sys:replace_state(Handler, fun(State) ->
                case element(?RELEASES, State) of
                    [#release{} | _] = Releases -> setelement(?RELEASES, State, Change(Releases));
                    _ -> State
                end
            end, infinity),
            ok
    end.
