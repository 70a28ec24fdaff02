-module(shop_app).
-behaviour(application).
-export([start/2, stop/1]).
-include_lib("kernel/include/logger.hrl").

start(_Type, _Args) ->
    ?LOG_INFO("shop starts"),
    shop_settings:install(),
    application:set_env(shop, opened_by, start),
    Children =
        [worker(shop_cart, []),
         worker(shop_counter, []),
         worker(shop_door, []),
         worker(shop_stock, []),
         worker(shop_audit, []),
         worker(shop_orders, []),
         worker(shop_checkout, []),
         worker(shop_mailer, []),
         worker(shop_watch, []),
         worker(shop_ticker, []),
         worker(shop_archive, []),
         worker(shop_rates, []),
         worker(shop_tags, []),
         worker(shop_visits, []),
         (worker(shop_office_hours, []))#{restart => temporary},
         worker(shop_greeter, []),
         worker(shop_pool, []),
         worker(tally, [shop_metrics]),
         #{id => front_desk, start => {shop_desk, start_link, [front_desk, 2]}},
         #{id => shop_office_sup, start => {shop_office_sup, start_link, []}, type => supervisor},
         #{id => sessions, start => {shop_worker_sup, start_link, [sessions, shop_session]}, type => supervisor},
         #{id => exports, start => {shop_worker_sup, start_link, [exports, shop_export]}, type => supervisor}],
    %% The server is last, so that /health only answers once all else runs.
    shop_sup:start_link(Children ++ shop_tree:children() ++ [worker(shop_http, [])]).

stop(_State) -> ok.

worker(Module, Args) -> #{id => Module, start => {Module, start_link, Args}}.
