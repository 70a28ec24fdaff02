%% What /load, /probe, /slow and /work do. No change edits this module, because requests hold its funs.
-module(shop_probe).
-export([load/0, probe/0, slow/0, work/0]).

load() ->
    [shop_cart:add(Item) || Item <- [tea, milk]],
    shop_counter:add(7),
    shop_door:push(),
    shop_stock:put(tea, 12, 3),
    shop_audit:note(login, "ann"),
    shop_orders:place(30),
    shop_mailer:send(2),
    shop_ticker:tick(3),
    shop_archive:store(4),
    shop_visits:note(),
    shop_tags:add("Green"),
    shop_greeter:greet(5),
    [{ok, _} = supervisor:start_child(sessions, [User]) || User <- ["ann", "bob", "eve"]],
    application:set_env(shop, promotion, "spring"),
    application:set_env(shop, mode, sale),
    persistent_term:put(shop_loaded, true).

probe() -> [io_lib:format("~s: ~0p~n", [Name, attempt(Feature)]) || {Name, Feature} <- busy() ++ quiet()].

slow() -> [io_lib:format("~s: ~0p~n", [Name, attempt(Feature)]) || {Name, Feature} <- busy(), timer:sleep(3) =:= ok].

work() ->
    [Feature() || {_, Feature} <- busy()],
    case persistent_term:get(shop_loaded, false) of
        true -> {{ok, "spring"}, {ok, sale}} = {application:get_env(shop, promotion), application:get_env(shop, mode)};
        false -> ok
    end.

attempt(Feature) ->
    try Feature() catch Class:_ -> {raised, Class} end.

%% These only read, so /work can run them at any time.
busy() ->
    [{"page.title", fun() -> shop_page:title() end},
     {"page.menu", fun() -> shop_page:menu() end},
     {"price.total", fun() -> shop_price:total(40) end},
     {"price.code", fun() -> shop_price:code(7) end},
     {"shipping.cost", fun() -> {shop_shipping:cost(45), shop_shipping:cost(60)} end},
     {"shipping.hint", fun() -> shop_page:shipping_hint() end},
     {"cart.summary", fun() -> shop_cart:summary() end},
     {"counter.total", fun() -> shop_counter:total() end},
     {"door.sign", fun() -> shop_door:sign() end},
     {"stock.tea", fun() -> shop_stock:describe(tea) end},
     {"audit.entries", fun() -> shop_audit:entries() end},
     {"orders.last", fun() -> shop_orders:last() end},
     {"settings.region", fun() -> shop_settings:region() end},
     {"checkout.held_funs", fun() -> shop_checkout:run(100) end},
     {"rules.label", fun() -> shop_rules:label() end},
     {"filters.label", fun() -> shop_filters:label() end},
     {"hooks.label", fun() -> shop_hooks:label() end},
     {"rates.table", fun() -> shop_rates:table() end},
     {"notice.text", fun() -> shop_notice:text() end},
     {"tags.known", fun() -> [shop_tags:known(Tag) || Tag <- ["SALE", " sale ", "green"]] end},
     {"pool.size", fun() -> shop_pool:size() end},
     {"sessions", fun() -> lists:sort([shop_session:describe(P) || {_, P, _, _} <- supervisor:which_children(sessions)]) end},
     {"tally.names", fun() -> tally:names() end},
     {"tally.percent", fun() -> tally_format:percent(2, 3) end},
     {"env.configured", fun() -> [{ok, _} = application:get_env(shop, Key) || Key <- [currency, page_size, mode]] end},
     {"env.set_at_start", fun() -> {ok, _} = application:get_env(shop, opened_by) end}].

%% These update state and undo it, or need a process that is idle during the upgrade.
quiet() ->
    [{"cart.update", fun() -> shop_cart:add(jam), Summary = shop_cart:summary(), shop_cart:remove(jam), Summary end},
     {"counter.update", fun() -> shop_counter:add(1), Total = shop_counter:total(), shop_counter:add(-1), Total end},
     {"door.update", fun() -> shop_door:push(), Sign = shop_door:sign(), shop_door:push(), Sign end},
     {"stock.update", fun() -> shop_stock:put(jam, 2, 1), Text = shop_stock:describe(jam), shop_stock:delete(jam), Text end},
     {"rules.new_funs", fun() -> [{F(100)} || F <- [shop_rules:discount(), shop_filters:limit(), shop_hooks:fee()]] end},
     {"mailer.sent", fun() -> shop_mailer:send(0) end},
     {"watch.unexpected", fun() -> shop_watch:report() end},
     {"ticker.ticks", fun() -> shop_ticker:tick(0) end},
     {"archive.size", fun() -> shop_archive:store(0) end},
     {"greeter.greeting", fun() -> element(1, shop_greeter:greet(0)) end},
     {"greeter.count", fun() -> element(2, shop_greeter:greet(0)) end},
     {"visits.count", fun() -> shop_visits:count() end},
     {"hours.text", fun() -> shop_office_hours:text() end},
     {"export.run", fun() -> shop_export:run() end},
     {"legacy.loaded", fun() -> erlang:module_loaded(shop_legacy) end},
     {"desk.seats", fun() -> shop_desk:seats(front_desk) end},
     {"children.top", fun() -> children(shop_sup) end},
     {"children.office", fun() -> children(shop_office_sup) end},
     {"env.set_by_load", fun() -> application:get_env(shop, promotion) end},
     {"priv.files", fun() -> lists:sort(filelib:wildcard("*", code:priv_dir(shop))) end},
     {"vm.process_limit", fun() -> erlang:system_info(process_limit) end},
     {"vm.runtime_tools", fun() -> lists:keymember(runtime_tools, 1, application:which_applications()) end}].

children(Supervisor) -> lists:sort([Id || {Id, Pid, _, _} <- supervisor:which_children(Supervisor), is_pid(Pid)]).
