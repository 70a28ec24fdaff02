%% Checks that a load renews the asset manifest of an endpoint. This module stands in for one of Phoenix 1.7.12, which never
%% replaces an entry that it has, and ignores a manifest that it cannot read.
-module(assets).
-export([main/1, config_change/2, '__sockets__'/0]).

main(_) ->
    try check() of
        _ -> io:format("the manifest is renewed~n"), halt(0)
    catch
        Class:Reason:Stack -> io:format("~p~n", [{Class, Reason, Stack}]), halt(1)
    end.

check() ->
    true = register(?MODULE, spawn(timer, sleep, [infinity])),
    ?MODULE = ets:new(?MODULE, [named_table, public]),
    true = ets:insert(?MODULE, {url, "shop.test"}),
    persistent_term:put(?MODULE, "app-1.js"),
    config_change([], []),
    persistent_term:put(?MODULE, "app-2.js"),
    {ok, #{errors := []}} = load(),
    [{cache_static_manifest_latest, "app-2.js"}, {url, _}, {_, cache, "app-2.js"}] = lists:sort(ets:tab2list(?MODULE)),
    persistent_term:put(?MODULE, unreadable),
    {ok, #{errors := [Error]}} = load(),
    true = string:find(Error, "cannot reload its asset manifest") =/= nomatch.

config_change([], []) ->
    [ets:insert_new(?MODULE, Row) || Name <- [persistent_term:get(?MODULE)], Name =/= unreadable,
                                     Row <- [{cache_static_manifest_latest, Name}, {{'__phoenix_static__', "/app.js"}, cache, Name}]].

'__sockets__'() ->
    [].

load() ->
    relupd_load:load(#{loads => [], kept => [], removes => [], paths => [], conversions => [], shapes => [], loops => [],
                       remounts => [], urgent => [], near => #{}, has_new_assets => true, is_downgrade => false, timeout => 5000,
                       without_funs => [], keeps_state => false, boot => []}).
