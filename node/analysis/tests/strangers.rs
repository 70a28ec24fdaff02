//! Which functions and processes a library can get hold of.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod releases;

use releases::Shop;
use relupd_analysis::Place;

/// The shop with these further modules, and a changed tax rate.
fn shop(modules: &[(&str, &str)]) -> Shop {
    Shop::with_edit(&[&[("shop_tax", "rate() -> 19.")], modules].concat(), "19", "21")
}

fn holders(shop: &Shop) -> Vec<String> {
    let name = |place| match place {
        Place::Server(name) | Place::Table(name) | Place::Other(name) => Some(name),
        _ => None,
    };
    let mut names =
        Vec::from_iter(shop.changes().holders.unwrap().into_iter().filter_map(|one| name(one.place)));
    names.sort();
    names
}

/// Whether a template engine may reach the table of a library of tokens. Each of the three gets this further code.
fn reaches_tokens([of_app, of_engine, of_tokens]: [&str; 3], configuration: &str) -> bool {
    let page = format!("show(Cache) -> engine:render(Cache, shop_tax:rate()). {of_app}");
    let engine = format!("render(Cache, Value) -> Cache:put(page, Value). {of_engine}");
    let tokens = format!("{of_tokens} put(Key, Value) -> ets:insert(tokens, {{Key, Value}}).");
    let api = "open(Key) -> {ok, #{store => store(), key => Key}}. store() -> [tokens, node()].
        count(Key) -> (hd(store())):size(Key).";
    let mut shop = shop(&[("shop_page", &page)]);
    shop.add_library("engine", "1", &[("engine", &engine)]);
    shop.add_library("tokens", "1", &[("tokens", &tokens), ("tokens_api", api)]);
    shop.set_configuration(configuration);
    holders(&shop) == ["tokens"]
}

const OWN_CACHE: &str = "put(_Key, _Value) -> ok.";

#[test]
fn a_call_through_a_variable_does_not_reach_an_unrelated_library() {
    assert!(!reaches_tokens(["", OWN_CACHE, ""], "[]."));
    assert!(!reaches_tokens(["other(Key) -> tokens_api:count(Key).", OWN_CACHE, ""], "[]."));
}

#[test]
fn it_does_if_the_app_can_pass_the_module_on() {
    assert!(reaches_tokens(["other() -> tokens.", OWN_CACHE, ""], "[]."));
    assert!(reaches_tokens(["other(Key) -> tokens_api:open(Key).", OWN_CACHE, ""], "[]."));
    assert!(reaches_tokens(["", OWN_CACHE, ""], "[{engine, [{cache, tokens}]}]."));
}

#[test]
fn it_does_if_either_library_refers_to_the_other_or_nothing_else_fits() {
    assert!(reaches_tokens(["", &format!("{OWN_CACHE} other() -> tokens_api:count(1)."), ""], "[]."));
    assert!(reaches_tokens(["", OWN_CACHE, "-behaviour(engine)."], "[]."));
    assert!(reaches_tokens(["", "", ""], "[]."));
}

#[test]
fn a_common_result_names_a_function_only_right_after_its_module() {
    for (value, expected) in
        [("[?MODULE, {ok, stop}]", &[][..]), ("[{on_error, {?MODULE, stop}}]", &["stopped"])]
    {
        let hooks = format!("options() -> {value}. stop(Value) -> ets:insert(stopped, {{Value}}).");
        let page = ("shop_page", "show(Hook) -> hooks:run(Hook, shop_tax:rate()).");
        let mut shop = shop(&[("shop_hooks", &hooks), page]);
        shop.add_library("hooks", "1", &[("hooks", "run({Module, Name}, Value) -> Module:Name(Value).")]);
        assert_eq!(holders(&shop), expected, "{value}");
    }
}

#[test]
fn the_app_sends_only_to_the_servers_of_libraries_that_it_uses() {
    let server = "start_link() -> gen_server:start_link(?MODULE, [], []). init(_) -> {ok, none}.
        handle_cast({follow, Order}, _) -> {noreply, Order}.";
    for (other, expected) in [("ok", &["follower"][..]), ("pool:start_link()", &["follower", "pool"])] {
        let page =
            format!("show(Pid) -> gen_server:cast(Pid, {{follow, shop_tax:rate()}}). other() -> {other}.");
        let mut shop = shop(&[("follower", server), ("shop_page", &page)]);
        shop.add_library("pool", "1", &[("pool", server)]);
        assert_eq!(holders(&shop), expected);
    }
}

#[test]
fn a_library_may_start_what_it_needs_whoever_asks() {
    for (call, is_holder) in [
        ("X > shop_tax:rate() andalso locales:start(gettext)", false),
        ("locales:start(element(shop_tax:rate(), X))", true),
        ("X > shop_tax:rate() andalso application:ensure_all_started(gettext)", true),
    ] {
        let mut shop = shop(&[("shop_page", &format!("show(X) -> {call}."))]);
        shop.add_library(
            "locales",
            "1",
            &[("locales", "start(Name) -> application:ensure_all_started(Name).")],
        );
        assert_eq!(!holders(&shop).is_empty(), is_holder, "{call}");
    }
}
