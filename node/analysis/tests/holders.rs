//! Where the search for holders says that a changed value may end up.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod releases;

use releases::Shop;
use relupd_analysis::{Changes, Inspection, Place, library_writes, verdict_on};
use relupd_release::verdict::Accepted;
use std::collections::BTreeSet;

const TAX: (&str, &str) = ("shop_tax", "rate() -> 19.");

/// A server that keeps whatever it is told to follow.
const FOLLOWER: &str = "start_link() -> gen_server:start_link(?MODULE, [], []).
    init(_) -> {ok, none}.
    handle_cast({follow, Order}, _) -> {noreply, Order}.";

/// The shop with these further modules, and a changed tax rate.
fn shop(modules: &[(&str, &str)]) -> Shop {
    Shop::with_edit(&[&[TAX], modules].concat(), "19", "21")
}

/// Every function on the way is a candidate too, so those are left out.
fn places(changes: Changes) -> Vec<Place> {
    let all = BTreeSet::from_iter(changes.holders.unwrap().into_iter().map(|candidate| candidate.place));
    all.into_iter().filter(|place| !matches!(place, Place::Running(_))).collect()
}

fn places_of_request(body: &str) -> Vec<Place> {
    places(shop(&[("shop_page", &format!("show(X) -> {body}."))]).changes())
}

fn server(name: &str) -> Place {
    Place::Server(name.to_owned())
}

fn table(name: &str) -> Place {
    Place::Table(name.to_owned())
}

#[test]
fn harmless_libraries_have_exceptions() {
    for (call, place) in [
        ("'Elixir.Phoenix.Tracker':track(presence, X, topic, key, shop_tax:rate())", Place::Tracked),
        ("put(rate, shop_tax:rate())", Place::Dictionary("rate".to_owned())),
        ("ets:insert(ets:new(rates, []), {X, shop_tax:rate()})", Place::Tables("rates".to_owned())),
    ] {
        assert_eq!(places_of_request(call), [place]);
    }
    for function in
        ["'Elixir.URI':default_port", "'Elixir.Oban':pause_all_queues", "'Elixir.Finch':start_pool"]
    {
        assert!(matches!(
            places_of_request(&format!("{function}(X, shop_tax:rate())"))[..],
            [Place::Other(_)]
        ));
    }
}

#[test]
fn a_session_counts_if_its_store_is_in_the_vm() {
    let login = ("shop_login", "call(Conn) -> 'Elixir.Plug.Conn':put_session(Conn, rate, shop_tax:rate()).");
    let own_store = "init(X) -> X. get(_, _, _) -> none. delete(_, _, _) -> ok. put(_, Id, Data, _) -> ets:insert(own, {Id, Data}).";
    for (functions, expected) in [
        ("options() -> [{store, cookie}, {table, unrelated}].", vec![]),
        ("options() -> [{store, ets}, {table, sessions}].", vec![table("sessions")]),
        (
            "options() -> #{store => 'Elixir.Plug.Session.ETS', store_config => sessions}.",
            vec![table("sessions")],
        ),
        (own_store, vec![table("own")]),
    ] {
        assert_eq!(places(shop(&[login, ("shop_web", functions)]).changes()), expected, "{functions}");
    }
}

#[test]
fn a_callback_may_use_a_client_function_of_its_server() {
    let follower = format!(
        "{FOLLOWER} handle_info(Order, State) -> tell(self(), Order), {{noreply, State}}.
        tell(Pid, Message) -> gen_server:cast(Pid, Message)."
    );
    let page = ("shop_page", "show(Pid) -> follower:tell(Pid, shop_tax:rate()).");
    assert_eq!(places(shop(&[("follower", &follower), page]).changes()), [server("follower")]);
}

#[test]
fn the_receiver_of_a_message_is_found_by_its_tag() {
    let bystander = FOLLOWER.replace("follow", "ignore");
    let forwarder = FOLLOWER
        .replace("{follow, Order}, _) -> {noreply, Order}", "Any, Next) -> Next ! Any, {noreply, Next}");
    let places_for = |tag: &str, third: &str| {
        let page = format!("show(Pid) -> gen_server:cast(Pid, {{{tag}, shop_tax:rate()}}).");
        places(shop(&[("follower", FOLLOWER), ("third", third), ("shop_page", &page)]).changes())
    };
    assert_eq!(places_for("follow", &bystander), [server("follower")]);
    assert!(places_for("follow", &forwarder).contains(&server("third")));
    assert_eq!(
        places_for("unknown", &bystander),
        [Place::Other("a process that shop_page sends to".to_owned())]
    );
}

#[test]
fn a_value_that_arrives_as_a_message_is_followed_to_the_callers() {
    let worker = "start() -> Parent = self(), spawn(fun() -> Parent ! {rated, shop_tax:rate()} end).
        await() -> receive {rated, Rate} -> Rate end.";
    let page = "show() -> ets:insert(rates, {rate, worker:await()}).";
    assert_eq!(places(shop(&[("worker", worker), ("shop_page", page)]).changes()), [table("rates")]);
}

#[test]
fn a_library_sends_only_to_processes_that_have_called_it() {
    let bus =
        ("bus", "join() -> ets:lookup(members, self()). publish(Pids, Any) -> [Pid ! Any || Pid <- Pids].");
    let member = FOLLOWER.replace("{ok, none}", "{ok, bus:join()}");
    let page = ("shop_page", "show(Pids) -> bus:publish(Pids, shop_tax:rate()).");
    let mut shop = shop(&[("member", &member), ("follower", FOLLOWER), page]);
    shop.add_library("bus", "1", &[bus]);
    assert_eq!(places(shop.changes()), [server("member")]);
}

#[test]
fn a_library_calls_only_the_functions_that_something_names() {
    let hooks = "register() -> ets:insert(hooks, {shop_hooks, named}).
        named(Value) -> ets:insert(named, {Value}).
        unnamed(Value) -> ets:insert(other, {Value}).";
    let page = ("shop_page", "show(Hook) -> hooks:run(Hook, shop_tax:rate()).");
    let mut shop = shop(&[("shop_hooks", hooks), page]);
    shop.add_library("hooks", "1", &[("hooks", "run({Module, Name}, Value) -> Module:Name(Value).")]);
    assert_eq!(places(shop.changes()), [table("named")]);
}

#[test]
fn a_router_gets_nothing_from_the_layout_that_it_names() {
    let layout = ("shop_layout", "'__resource__'() -> layout. render(_, _) -> shop_tax:rate().");
    let router = "'__routes__'() -> [].
        browser(Conn, _) -> ets:insert(visits, {'Elixir.Phoenix.Controller':put_root_layout(Conn, shop_layout)}), plugs:add(Conn, shop_layout).";
    let mail = "save(View) -> ets:insert(mails, {View:render(welcome, [])}). send() -> save(shop_layout).";
    let mut shop = shop(&[layout, ("shop_router", router), ("shop_mail", mail)]);
    shop.add_library("plugs", "1", &[("plugs", "add(Conn, Layout) -> ets:insert(layouts, {Conn, Layout}).")]);
    assert_eq!(places(shop.changes()), [table("mails")]);
}

#[test]
fn a_log_statement_does_not_call_its_function_again() {
    let log = "logger:info(shop_tax:rate(), [], #{mfa => {?MODULE, show, 1}})";
    assert_eq!(places_of_request(&format!("ets:insert(visits, {{X}}), {log}")), []);
}

#[test]
fn a_configured_function_counts_unless_it_renders_error_pages() {
    for (option, count) in [("render_errors", 0), ("on_start", 1)] {
        let mut shop = shop(&[("layouts", "root(_) -> shop_tax:rate().")]);
        shop.set_configuration(&format!(
            "[{{shop, [{{endpoint, [{{{option}, [{{layout, {{layouts, root}}}}]}}]}}]}}]."
        ));
        assert_eq!(places(shop.changes()).len(), count, "{option}");
    }
}

#[test]
fn a_configured_module_is_not_run_by_every_library_that_has_the_name_of_its_function() {
    let multi = "transaction({run, Module, Name}) -> Module:Name(run).";
    let orders = ("shop_orders", "place(Steps) -> ets:insert(orders, {multi:transaction(Steps)}).");
    let mut shop = shop(&[("printer", "run(_) -> shop_tax:rate()."), orders]);
    shop.add_library("ecto", "3", &[("multi", multi)]);
    shop.set_configuration("[{shop, [{printer, printer}]}].");
    assert_eq!(places(shop.changes()), []);
}

#[test]
fn only_a_changed_route_gives_its_action_another_conn() {
    let router = "'__routes__'() -> [].
        call(Conn, _) -> {Route, Dispatch} = '__match_route__'(Conn), 'Elixir.Phoenix.Router':'__call__'(Conn, Route, Dispatch).
        '__match_route__'([cart, Id]) ->
            {#{route => cart, plug => pages, plug_opts => buy, pipe_through => [browser], id => Id}, {pages, buy}};
        '__match_route__'([help]) ->
            {#{route => help, plug => pages, plug_opts => help, pipe_through => [api]}, {pages, help}}.";
    let pages = "action(Conn, _) -> Conn. buy(Conn, _) -> ets:insert(carts, {Conn}). help(Conn, _) -> Conn.";
    for (old, expected) in [("[api]", vec![]), ("[browser]", vec![table("carts")])] {
        let mut shop = Shop::with_edit(&[("router", router), ("pages", pages)], old, "[staff]");
        shop.add_library("phoenix", "1.8.0", &[("Elixir.Phoenix.Router", "'__call__'(Conn, _, _) -> Conn.")]);
        assert_eq!(places(shop.changes()), expected, "{old}");
    }
}

/// Returns the places that a changed `assigns` of a route can reach, in a router with a function for each HTTP method.
/// `prepare` is what a match returns to apply the `ASSIGNS`.
fn places_of_changed_assigns(prepare: &str, old: &str, new: &str) -> Vec<Place> {
    let clause = |pattern: &str, parameters: &str, action: &str, assigns: &str| {
        format!(
            "'__match_route_GET__'({pattern}) ->
                {{#{{route => {action}, plug => pages, plug_opts => {action}, pipe_through => [], path_params => {parameters}}},
                 {}, fun pipeline/1, {{pages, {action}}}}};",
            prepare.replace("ASSIGNS", assigns)
        )
    };
    let router = format!(
        "'__routes__'() -> [].
         call(Conn, _) ->
             {{Route, Prepare, _, Dispatch}} = '__match_route__'(get, Conn),
             'Elixir.Phoenix.Router':'__call__'(Conn, Route, Prepare, Dispatch).
         pipeline(Conn) -> Conn.
         '__match_route__'(get, Path) -> '__match_route_GET__'(Path).
         {} {} '__match_route_GET__'(_) -> error.",
        clause("[cart, Id]", "#{id => Id}", "buy", "#{rate => 19}"),
        clause("[help]", "#{}", "help", "#{theme => light}"),
    );
    let pages = "action(Conn, _) -> Conn. buy(Conn, _) -> ets:insert(carts, {Conn}). help(Conn, _) -> Conn.
        call(Conn, Action) -> ?MODULE:Action(Conn, []).";
    let mut shop = Shop::with_edit(&[("router", &router), ("pages", pages)], old, new);
    let phoenix = "'__call__'(Conn, _, _, {Plug, Option}) -> Plug:call(Conn, Option).";
    shop.add_library("phoenix", "1.8.0", &[("Elixir.Phoenix.Router", phoenix)]);
    places(shop.changes())
}

#[test]
fn changed_assigns_reach_the_action_whether_phoenix_compiles_them_to_data_or_to_a_fun() {
    let as_data = "{#{}, ASSIGNS}";
    let as_fun = "fun(Conn, _) -> Conn#{assigns := maps:merge(map_get(assigns, Conn), ASSIGNS)} end";
    for prepare in [as_data, as_fun] {
        assert_eq!(places_of_changed_assigns(prepare, "19", "21"), [table("carts")], "{prepare}");
    }
    assert_eq!(places_of_changed_assigns(as_data, "light", "dark"), [], "only data shows the route");
}

#[test]
fn the_plan_shows_the_line_that_accepts_what_no_vm_can_look_for() {
    let changes =
        shop(&[("shop_theme", "set() -> application:set_env(shop, rate, shop_tax:rate()).")]).changes();
    let vm = Inspection { holders: Some(BTreeSet::new()), ..Inspection::default() };
    let mut accepted =
        Accepted { refuses_state: true, safe_modules: ["earlier".to_owned()].into(), ..Accepted::default() };
    let verdict = verdict_on(&changes, Some(&vm), &accepted);
    assert!(
        verdict.to_string().ends_with(r#"set safe_modules = ["earlier", "shop_theme"] in [upgrade]"#),
        "{verdict}"
    );
    accepted.safe_modules = verdict.accepting_modules;
    assert!(verdict_on(&changes, Some(&vm), &accepted).is_hot());
}

#[test]
fn the_writes_of_a_harmless_library_are_listed_with_their_decision() {
    let modules = [
        releases::compile("Elixir.Ecto.Query.Planner", "query(Cache, Key) -> ets:insert(Cache, {Key})."),
        releases::compile(
            "Elixir.Ecto.New",
            "read() -> persistent_term:get(key). keep(X) -> persistent_term:put(key, X).",
        ),
    ];
    let writes = library_writes(&"ecto".parse().unwrap(), &modules).unwrap();
    let decisions =
        Vec::from_iter(writes.iter().map(|write| (write.function.to_string(), write.reason.is_some())));
    assert_eq!(
        decisions,
        [("Ecto.New.keep/1".to_owned(), false), ("Ecto.Query.Planner.query/2".to_owned(), true)]
    );
    assert_eq!(library_writes(&"unlisted".parse().unwrap(), &modules).unwrap(), []);
}

#[test]
fn a_call_counts_only_if_it_can_change_the_state() {
    let page = ("shop_page", "show() -> gen_server:call(prices, {get, shop_tax:rate()}).");
    for (body, expected) in [
        ("{reply, maps:get(Key, State), State}", vec![]),
        ("{reply, ets:insert(asked, {Key}), State}", vec![table("asked")]),
        ("{reply, ok, State#{Key => asked}}", vec![server("prices")]),
        ("{reply, erlang:send_after(9, self(), Key), State}", vec![server("prices")]),
    ] {
        let prices = format!("{FOLLOWER} handle_call({{get, Key}}, _, State) -> {body}.");
        assert_eq!(places(shop(&[("prices", &prices), page]).changes()), expected, "{body}");
    }
}

#[test]
fn a_function_from_the_environment_is_one_that_the_configuration_names() {
    let stores = ("stores", "keep(X) -> ets:insert(kept, {X}). other(X) -> ets:insert(other, {X}).");
    let unknown = Place::Other("whatever shop_page calls through a variable".to_owned());
    for (source, expected) in
        [("application:get_env(shop, store)", table("kept")), ("{ok, binary_to_term(X)}", unknown)]
    {
        let page = format!("show(X) -> {{ok, {{Module, Name}}}} = {source}, Module:Name(shop_tax:rate()).");
        let mut shop = shop(&[stores, ("shop_page", &page)]);
        shop.set_configuration("[{shop, [{store, [{module, stores}, {function, keep}]}]}].");
        assert_eq!(places(shop.changes()), [expected], "{source}");
    }
}

#[test]
fn a_server_that_takes_any_message_is_a_receiver_too() {
    let page = ("shop_page", "show(Pid) -> gen_server:cast(Pid, {follow, shop_tax:rate()}).");
    for (clause, keeps) in [
        ("handle_cast(Any, Log) -> {noreply, [Any | Log]}.", true),
        ("handle_cast(Any, Queue) -> {noreply, queue:in(Any, Queue)}.", true),
        (
            "handle_cast(Any, Log) -> note(Any, Log). note(Any, Log) -> {noreply, #{last => Any, log => Log}}.",
            true,
        ),
        ("handle_cast({_Kind, Data}, _) -> {noreply, Data}.", true),
        ("handle_cast(Any, State) -> logger:error(#{unexpected => Any}), {noreply, State}.", false),
        ("handle_cast(Any, State) -> {stop, {bad_cast, Any}, State}.", false),
        ("handle_cast(Any, State) -> {stop, {shutdown, Any}, State}.", true),
    ] {
        let history = FOLLOWER.replace("handle_cast({follow, Order}, _) -> {noreply, Order}.", clause);
        let found = places(shop(&[("follower", FOLLOWER), ("history", &history), page]).changes());
        assert_eq!(found.contains(&server("history")), keeps, "{clause}");
    }
}

#[test]
fn a_library_may_be_given_an_agent_or_a_table_of_the_app() {
    let store = "scan() -> ets:new(seen, []).
        keep(Table, Value) -> ets:insert(Table, {Value}).
        update(Agent, Value) -> 'Elixir.Agent':update(Agent, fun(_) -> Value end).";
    for (call, expected) in [
        ("keep", Place::Tables("prices".to_owned())),
        ("update", Place::Other("a process that store sends to".to_owned())),
    ] {
        let page = format!("start() -> ets:new(prices, []). show(X) -> store:{call}(X, shop_tax:rate()).");
        let mut shop = shop(&[("shop_page", &page)]);
        shop.add_library("store", "1", &[("store", store)]);
        assert!(places(shop.changes()).contains(&expected), "{call}");
    }
}

#[test]
fn a_nested_view_is_the_only_one_that_gets_values_from_its_parent() {
    let view = "'__live__'() -> #{}. mount(_, _, Socket) -> {ok, Socket}.";
    let places_for = |child: &str| {
        let page = format!("show(X) -> 'Elixir.Phoenix.Component':live_render(X, {child}, shop_tax:rate()).");
        places(shop(&[("cart", view), ("bystander", view), ("shop_page", &page)]).changes())
    };
    let connections = |module: &str| Place::Connections(module.to_owned());
    assert_eq!(places_for("cart"), [connections("cart")]);
    assert_eq!(places_for("X"), [connections("bystander"), connections("cart")]);
}
