//! How far a value spreads once a process has it, and how a plan describes its way.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod releases;

use releases::Shop;
use relupd_analysis::{Candidate, Place};

fn server(callbacks: &str) -> String {
    format!("start_link() -> gen_server:start_link(?MODULE, [], []). init(_) -> {{ok, 0}}. {callbacks}")
}

/// The servers and tables that a new tax rate may reach.
fn holders(modules: &[(&str, &str)]) -> Vec<(String, Candidate)> {
    let shop = Shop::with_edit(&[&[("shop_tax", "rate() -> 19.")], modules].concat(), "19", "21");
    let named = |candidate: Candidate| match candidate.place.clone() {
        Place::Server(name) | Place::Table(name) | Place::Other(name) => Some((name, candidate)),
        _ => None,
    };
    let mut holders = Vec::from_iter(shop.changes().holders.unwrap().into_iter().filter_map(named));
    holders.sort_by_key(|(name, _)| name.clone());
    holders
}

fn names(modules: &[(&str, &str)]) -> Vec<String> {
    holders(modules).into_iter().map(|(name, _)| name).collect()
}

#[test]
fn a_message_reaches_only_the_clauses_with_its_tag() {
    let cart = server(
        "handle_call({get, Key}, _, S) -> {reply, maps:get(Key, S), S};
         handle_call({note, Key}, _, S) -> ets:insert(notes, {Key}), {reply, ok, S};
         handle_call({put, Key}, _, S) -> {reply, ok, S#{Key => 1}};
         handle_call({field, _}, _, S) -> case S of #{a := A} -> {reply, A, S}; _ -> error({badkey, S}) end;
         handle_call({finish, Key}, _, _) -> exit({shutdown, Key});
         handle_call({leave, Key}, _, _) -> throw({reply, ok, Key});
         handle_call(save, _, S) -> ets:insert(saved, {S}), {reply, ok, S}.",
    );
    for (message, expected) in [
        ("{get, Rate}", &[][..]),
        ("{field, Rate}", &[]),
        ("{finish, Rate}", &["cart", "notes", "saved"]),
        ("{leave, Rate}", &["cart", "notes", "saved"]),
        ("{note, Rate}", &["notes"]),
        ("{put, Rate}", &["cart", "notes", "saved"]),
        ("{X, Rate}", &["cart", "notes", "saved"]),
        ("{for_a_worker, Rate}", &["cart", "notes", "saved"]),
    ] {
        let page = format!("show(X) -> Rate = shop_tax:rate(), gen_server:call(cart, {message}).");
        assert_eq!(names(&[("cart", &cart), ("shop_page", &page)]), expected, "{message}");
    }
}

#[test]
fn a_client_function_may_have_the_name_of_a_callback() {
    let cart = server(
        "handle_cast({put, N}, _) -> {noreply, N}. handle_event(Name, Event) -> ets:insert(events, {Name, Event}).",
    );
    let page = "show() -> gen_server:cast(cart, {put, shop_tax:rate()}).";
    assert_eq!(names(&[("cart", &cart), ("shop_page", page)]), ["cart"]);
}

#[test]
fn a_path_through_a_receive_names_the_sender() {
    let worker = "start(Pid) -> tell(Pid, shop_tax:rate()). tell(Pid, Rate) -> Pid ! {rated, Rate}, ok.";
    let page = "await() -> receive {rated, Rate} -> Rate end. show() -> ets:insert(rates, {await()}).";
    let found = holders(&[("worker", worker), ("shop_page", page)]);
    assert_eq!(
        found[0].1.path.join(" -> "),
        "shop_tax:rate/0 -> worker:start/1 -> worker:tell/2 -> (a message) -> shop_page:await/0 -> shop_page:show/0"
    );
}

#[test]
fn a_changed_clause_counts_only_if_it_can_change_the_process() {
    for (clause, expected) in [
        ("{reply, S * shop_tax:rate(), S}", &[][..]),
        ("{reply, S * 19, S}", &[]),
        ("{reply, ok, S * shop_tax:rate()}", &["cart"]),
        ("{reply, ok, S, 19}", &["cart"]),
        ("{reply, erlang:send_after(19, self(), tick), S}", &["cart"]),
        ("case shop_tax:rate() of 0 -> {reply, ok, 0}; _ -> {reply, ok, S} end", &["cart"]),
        ("case 19 > 20 of true -> {reply, ok, 0}; false -> {reply, ok, S} end", &["cart"]),
    ] {
        let cart = server(&format!(
            "handle_call({{add, N}}, _, S) -> {{reply, ok, S + N}}; handle_call(total, _, S) -> {clause}."
        ));
        assert_eq!(names(&[("cart", &cart)]), expected, "{clause}");
    }
}

#[test]
fn a_changed_reply_reaches_only_the_clients_that_ask_for_it() {
    let page = "show() -> ets:insert(totals, {gen_server:call(cart, total)}).
        count() -> ets:insert(counts, {gen_server:call(cart, count)}).
        ask(Any) -> ets:insert(others, {gen_server:call(cart, Any)}).";
    for (total, other, expected) in [
        ("{reply, S * 19, S}", "", &["cart", "others", "totals"][..]),
        ("{reply, S * shop_tax:rate(), S}", "", &["cart", "others", "totals"]),
        ("{reply, S, S * 19}", "", &["cart", "counts", "others", "totals"]),
        ("{reply, S, S}", "handle_info(_, _) -> {noreply, 19}.", &["cart", "counts", "others", "totals"]),
    ] {
        let cart = server(&format!(
            "handle_call(count, _, S) -> {{reply, S, S}}; handle_call(total, _, S) -> {total}. {other}"
        ));
        assert_eq!(names(&[("cart", &cart), ("shop_page", page)]), expected, "{total} {other}");
    }
}

#[test]
fn a_server_counts_for_a_reply_that_may_go_to_a_client_which_does_not_name_it() {
    let cart = server("handle_call(total, _, S) -> {reply, S * 19, S}.");
    for (address, expected) in [("cart", "totals"), ("Pid", "cart")] {
        let page = format!("show(Pid) -> ets:insert(totals, {{Pid, gen_server:call({address}, total)}}).");
        assert_eq!(names(&[("cart", &cart), ("shop_page", &page)]), [expected], "{address}");
    }
}

#[test]
fn a_hook_may_keep_a_broadcast_that_its_view_ignores() {
    let page =
        ("shop_page", "show() -> 'Elixir.Phoenix.PubSub':broadcast(bus, topic, {priced, shop_tax:rate()}).");
    for (socket, is_holder) in
        [("S", false), ("'Elixir.Phoenix.LiveView':attach_hook(S, a, handle_info, F)", true)]
    {
        let view = format!(
            "'__live__'() -> #{{}}. handle_info(_, S) -> {{noreply, S}}.
             mount(_, F, S) -> 'Elixir.Phoenix.PubSub':subscribe(bus, F), {{ok, {socket}}}."
        );
        let shop = Shop::with_edit(&[("shop_tax", "rate() -> 19."), ("view", &view), page], "19", "21");
        let mut places = shop.changes().holders.unwrap().into_iter().map(|candidate| candidate.place);
        assert_eq!(places.any(|place| place == Place::Connections("view".to_owned())), is_holder, "{socket}");
    }
}

#[test]
fn a_state_reaches_the_messages_that_its_process_causes_and_no_others() {
    for (cause, clause, is_reached) in [
        ("ok", "{visit, N}", false),
        ("self() ! {visit, S}", "{visit, N}", true),
        ("self() ! {other, S}", "{visit, N}", false),
        ("self() ! S", "{visit, N}", true),
        ("spawn_monitor(fun() -> exit(S) end)", "{'DOWN', _, _, _, N}", true),
        ("ok", "{from_a_library, N}", true),
        ("ok", "#{payload := N}", true),
    ] {
        let cart = server(&format!(
            "handle_cast(reprice, _) -> {{noreply, shop_tax:rate()}}; handle_cast(act, S) -> {cause}, {{noreply, S}}.
             handle_info({clause}, S) -> ets:insert(visits, {{N}}), {{noreply, S}}."
        ));
        let found = names(&[("cart", &cart), ("shop_page", "show(Pid, N) -> Pid ! {visit, N}.")]);
        assert_eq!(found.contains(&"visits".to_owned()), is_reached, "{cause}, {clause}");
    }
}

#[test]
fn a_broadcast_feeds_the_subscribers_that_keep_its_tag() {
    let subscriber = |tag: &str| {
        let callbacks =
            format!("handle_info({{{tag}, N}}, _) -> {{noreply, N}}; handle_info(_, S) -> {{noreply, S}}.");
        server(&callbacks).replace("{ok, 0}", "{ok, 'Elixir.Phoenix.PubSub':subscribe(bus, topic)}")
    };
    for (broadcast, expected) in [
        ("broadcast(bus, topic, {priced, Rate})", &["prices"][..]),
        ("broadcast(bus, topic, {X, Rate})", &["prices", "stock"]),
        ("broadcast(bus, topic, {priced, Rate}, X)", &["prices", "stock"]),
    ] {
        let page = format!("show(X) -> Rate = shop_tax:rate(), 'Elixir.Phoenix.PubSub':{broadcast}.");
        let found =
            names(&[("prices", &subscriber("priced")), ("stock", &subscriber("sold")), ("shop_page", &page)]);
        assert_eq!(found, expected, "{broadcast}");
    }
}

#[test]
fn a_private_helper_sends_the_tags_of_its_callers() {
    let cart = server("handle_cast({put, N}, _) -> {noreply, N}; handle_cast({ping, _}, S) -> {noreply, S}.");
    for (exports, tag, expected) in [
        ("-export([show/1]).", "ping", &[][..]),
        ("-export([show/1]).", "put", &["cart"]),
        ("-export([show/1, tell/1]).", "ping", &["cart"]),
    ] {
        let page = format!(
            "{exports} show(X) -> tell({{{tag}, shop_tax:rate()}}), tell({{ping, X}}).
             tell(Message) -> gen_server:cast(cart, Message)."
        );
        assert_eq!(names(&[("cart", &cart), ("shop_page", &page)]), expected, "{exports} {tag}");
    }
}

#[test]
fn a_path_names_each_step_that_is_no_call() {
    let cart = server(
        "handle_cast({put, N}, _) -> {noreply, N}; handle_cast({log, N}, S) -> ets:insert(log, {N}), {noreply, S}.
         handle_call(save, _, S) -> ets:insert(saved, {S}), {reply, ok, S}.",
    );
    let writer = ("shop_writer", "make() -> fun(N) -> ets:insert(written, {N}) end.");
    for (request, holder, rest) in [
        ("gen_server:cast(cart, {log, Rate})", "log", "(a message) -> cart:handle_cast/2"),
        ("gen_server:cast(cart, {put, Rate})", "saved", "(the state) -> cart:handle_call/3"),
        ("(shop_writer:make())(Rate)", "written", "shop_writer:make/0"),
    ] {
        let page = format!("show() -> Rate = shop_tax:rate(), {request}.");
        let holders = holders(&[("cart", &cart), writer, ("shop_page", &page)]);
        let (_, candidate) = holders.iter().find(|(name, _)| name == holder).unwrap();
        assert_eq!(candidate.path.join(" -> "), format!("shop_tax:rate/0 -> shop_page:show/0 -> {rest}"));
    }
}
