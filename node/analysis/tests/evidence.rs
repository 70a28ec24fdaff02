//! What the log, the record of a boot and the flags of a VM rule out.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod releases;

use releases::Shop;
use relupd_analysis::{BootFact, BootRecord, Changes, Inspection, Place, verdict_on};
use relupd_release::function::FunctionId;
use relupd_release::verdict::{Accepted, UpgradeVerdict};
use std::collections::BTreeSet;

const TAX: (&str, &str) = ("shop_tax", "rate() -> 19.");

/// A server with these further functions, which nothing starts at boot.
fn server(functions: &str) -> String {
    format!("start_link() -> gen_server:start_link(?MODULE, [], []). {functions}")
}

fn changes(modules: &[(&str, &str)]) -> Changes {
    Shop::with_edit(modules, "19", "21").changes()
}

fn feeds_server(changes: &Changes) -> bool {
    changes.holders.iter().flatten().any(|one| one.place == Place::Server("feed".to_owned()))
}

/// A VM with one process of `feed`, which has run all watched functions but those with these names.
fn vm(changes: &Changes, unrun: &[&str]) -> Inspection {
    let mut watched = changes.watched_functions();
    watched.retain(|function| unrun.contains(&function.name.as_str()));
    let processes = [("feed".to_owned(), 1)].into();
    Inspection { processes, holders: Some(BTreeSet::new()), unrun: watched, ..Inspection::default() }
}

fn verdict(changes: &Changes, vm: &Inspection) -> UpgradeVerdict {
    verdict_on(changes, Some(vm), &Accepted { refuses_state: true, ..Accepted::default() })
}

#[test]
fn a_value_that_only_reaches_the_log_makes_no_holder() {
    for (clause, is_holder) in [
        ("logger:info(\"19\"), {noreply, S}", false),
        ("logger:info(integer_to_list(shop_tax:rate())), {noreply, S}", false),
        ("logger:info(\"19\"), {noreply, 19}", true),
        ("logger:info(\"19\"), case S > 19 of true -> {noreply, 0}; false -> {noreply, 1} end", true),
        ("logger:info(\"19\"), erlang:send_after(19, self(), tick), {noreply, S}", true),
        ("logger:info(\"19\"), receive after 19 -> {noreply, S} end", true),
        ("logger:info(\"19\"), lists:foreach(S, [19]), {noreply, S}", true),
        ("R = shop_tax:rate(), logger:info(integer_to_list(R)), {noreply, R}", true),
        (
            "logger:info(if 19 < 20 -> integer_to_list(S); true -> atom_to_list(S) end), {noreply, S + 1}",
            true,
        ),
        ("logger:info(shop_clock:wind()), {noreply, S}", true),
    ] {
        let feed = server(&format!("init(_) -> {{ok, 0}}. handle_info(_, S) -> {clause}."));
        let clock = ("shop_clock", "wind() -> erlang:send_after(19, self(), tick).");
        assert_eq!(feeds_server(&changes(&[TAX, clock, ("feed", &feed)])), is_holder, "{clause}");
    }
}

#[test]
fn code_that_ran_at_boot_only_matters_if_the_boot_may_have_kept_its_result() {
    let check = "check(N) -> case N > 19 of true -> ok; false -> error end.
        subscribe() -> self() ! 19, ok.";
    for (start, ran, is_hot) in [
        ("ok = shop_options:check(20), {ok, N}", "init check", true),
        ("ok = shop_options:check(N), {ok, 0}", "init check", false),
        ("ok = shop_options:check(20), {ok, N}", "init check save", false),
        ("{ok, {N, shop_options:check(20)}}", "init check", false),
        ("case shop_options:check(20) of ok -> {ok, N}; error -> ignore end", "init check", false),
        ("ok = file:write_file(N, atom_to_list(shop_options:check(20))), {ok, 0}", "init check", false),
        ("logger:info(atom_to_list(shop_options:check(20))), {ok, N}", "init check", true),
        ("logger:info(\"19 ~p\", [N]), {ok, N}", "init", true),
        ("logger:info(\"~p\", [lists:nth(19, N)]), {ok, N}", "init", false),
        ("ok = shop_options:subscribe(), {ok, N}", "init subscribe", false),
    ] {
        let feed = server(&format!("init(N) -> {start}."));
        let page = ("shop_page", "save(N) -> file:write_file(N, atom_to_list(shop_options:check(N))).");
        let changes = changes(&[("shop_options", check), ("feed", &feed), page]);
        let has_run = |fact: &BootFact| matches!(fact, BootFact::Ran(one) if ran.split(' ').any(|name| name == one.name));
        let facts = changes.boot_facts();
        let found = (0..facts.len()).filter(|index| has_run(&facts[*index])).collect();
        let boot = Some(BootRecord { found, is_complete: true, ..BootRecord::default() });
        let older = Inspection { boot, ..vm(&changes, &[]) };
        let makes_a_call = start.contains("check");
        assert_eq!(verdict(&changes, &older).is_hot(), is_hot && !makes_a_call, "{start}");
        let verdict = verdict(&changes, &Inspection { repeats_checks: true, ..older });
        assert_eq!(verdict.is_hot(), is_hot, "{start}, after {ran}: {verdict}");
        let repeated = Vec::from_iter(verdict.checks.iter().map(|call| call.is_checked));
        assert_eq!(repeated == [start.starts_with("ok")], is_hot && makes_a_call, "{start}");
    }
}

#[test]
fn a_file_that_no_start_has_read_has_no_reader_there() {
    let read = "file:read_file(filename:join(code:priv_dir(shop), Name))";
    for (functions, started_later, is_hot) in [
        (format!("init(Name) -> {{ok, {read}}}."), false, true),
        (format!("init(Name) -> {{ok, {read}}}."), true, false),
        (format!("init(_) -> {{ok, load(\"sales.json\")}}. load(Name) -> {read}."), false, false),
        (format!("init(_) -> {{ok, 0}}. handle_cast(Name, _) -> {{noreply, {read}}}."), false, false),
        (
            "init(_) -> self() ! code:priv_dir(shop), {ok, 0}. handle_info(P, _) -> {noreply, P}.".to_owned(),
            false,
            false,
        ),
    ] {
        let mut shop = Shop::with_edit(&[("feed", &server(&functions))], "19", "21");
        shop.add_changed_file("lib/shop-1/priv/sales.json");
        let changes = shop.changes();
        let started_later = BTreeSet::from_iter(started_later.then(|| "feed".to_owned()));
        let boot = Some(BootRecord { is_complete: true, started_later, ..BootRecord::default() });
        let verdict = verdict(&changes, &Inspection { boot, ..vm(&changes, &[]) });
        assert_eq!(verdict.is_hot(), is_hot, "{functions}: {verdict}");
    }
}

#[test]
fn a_function_that_keeps_to_one_directory_reads_no_file_in_another() {
    let join = |path: &str| format!("filename:join(code:priv_dir(shop), {path})");
    for (path, is_reader) in [
        (join("\"seeds/users.json\""), false),
        ("'Elixir.Application':app_dir(shop, <<\"priv/seeds/users.json\">>)".to_owned(), false),
        (join("\"reports/index.json\""), true),
        (join("\"index.json\""), true),
        (join("\"seeds/../reports/index.json\""), true),
        (join("\"*/index.json\""), true),
        (join("Name"), true),
        (format!("filename:join(filename:dirname({}), Name)", join("\"seeds/users.json\"")), true),
        (format!("[{}, code:priv_dir(shop)]", join("\"seeds/users.json\"")), true),
        (
            "(fun(Priv) -> {filename:join(Priv, \"seeds/users.json\"), [Priv]} end)(code:priv_dir(shop))"
                .to_owned(),
            true,
        ),
    ] {
        let feed = server(&format!(
            "init(_) -> {{ok, 0}}. handle_cast(Name, _) -> {{noreply, {{Name, file:read_file({path})}}}}."
        ));
        let mut shop = Shop::with_edit(&[("feed", &feed)], "19", "21");
        shop.add_changed_file("lib/shop-1/priv/reports/sales.json");
        assert_eq!(feeds_server(&shop.changes()), is_reader, "{path}");
    }
}

#[test]
fn a_change_that_has_never_run_has_no_holder_and_is_checked_again_at_a_safe_point() {
    let feed =
        server("init(_) -> {ok, 0}. handle_cast(_, _) -> {noreply, limit()}. limit() -> lists:sum([19]).");
    let changes = changes(&[("feed", &feed)]);
    assert!(!verdict(&changes, &vm(&changes, &[])).is_hot());
    let hot = verdict(&changes, &vm(&changes, &["limit"]));
    assert_eq!(hot.to_string(), "hot: 1 module, no changed function has run, at a safe point");
    assert_eq!(hot.unrun, [FunctionId::new("feed", "limit", 0)].into());
    let work = changes.work_before_load(&Accepted::default(), &hot.unrun).unwrap();
    assert_eq!(Vec::from_iter(&work.functions["feed"]), ["handle_cast", "limit"]);
}

#[test]
fn a_hint_names_a_child_only_if_a_supervisor_has_started_the_holder() {
    let changes = changes(&[("feed", &server("init(_) -> {ok, 0}. handle_cast(_, _) -> {noreply, 19}."))]);
    for is_child in [true, false] {
        let unsupervised = BTreeSet::from_iter((!is_child).then(|| "feed".to_owned()));
        let verdict = verdict(&changes, &Inspection { unsupervised, ..vm(&changes, &[]) });
        let remedy = verdict.reasons[0].cause.remedy().unwrap();
        assert_eq!(remedy.contains("the child that runs feed"), is_child, "{remedy}");
    }
}

#[test]
fn code_that_looks_for_an_added_function_must_not_have_run_either() {
    let prober = ("shop_hooks", "run(M) -> erlang:function_exported(M, on_order, 0) andalso M:on_order().");
    let feed = server("init(_) -> {ok, 0}. %% ADD\n");
    for (added, witness) in [("on_order() -> ok.", "run"), ("terminate(_, _) -> ok.", "init")] {
        let changes = Shop::with_edit(&[prober, ("feed", &feed)], "%% ADD", added).changes();
        assert!(changes.witnesses.unwrap().functions.iter().any(|one| one.name == witness), "{added}");
    }
}

#[test]
fn code_that_computes_a_name_may_look_for_any_added_function() {
    let feed = server("init(_) -> {ok, 0}. %% ADD\n");
    for (probe, is_witness) in [("Name, 0", true), ("on_refund, Name", false)] {
        let hooks = format!("run(Module, Name) -> erlang:function_exported(Module, {probe}).");
        let shop = Shop::with_edit(&[("shop_hooks", &hooks), ("feed", &feed)], "%% ADD", "on_order() -> ok.");
        let witnesses = shop.changes().witnesses.unwrap().functions;
        assert_eq!(witnesses.iter().any(|one| one.name == "run"), is_witness, "{probe}");
    }
}

#[test]
fn no_flag_counts_for_code_that_configures_the_app_or_in_an_app_that_resets_them() {
    let provider = ("Elixir.Shop.Config", "rates() -> [shop_tax:rate()].");
    let mut shop = Shop::with_edit(&[TAX, provider], "19", "21");
    assert!(shop.changes().witnesses.is_some());
    shop.set_runtime_script("config :shop, rates: Shop.Config.rates()");
    assert!(shop.changes().witnesses.is_none());
    assert!(
        changes(&[TAX, ("shop_tests", "begin_run() -> code:reset_coverage(shop_tax).")]).witnesses.is_none()
    );
}

#[test]
fn a_write_has_stored_nothing_if_it_has_never_run_or_is_new() {
    let page = "show(save) -> save(shop_tax:rate()); show(_) -> shop_tax:rate().
        save(Rate) -> application:set_env(shop, rate, Rate).";
    let changes = changes(&[TAX, ("shop_page", page)]);
    assert!(!verdict(&changes, &vm(&changes, &[])).is_hot());
    let hot = verdict(&changes, &vm(&changes, &["save"]));
    assert!(hot.is_hot() && !hot.needs_safe_point, "{hot}");

    let relup = Shop::with_edit(&[("shop_page", "show(X) -> X.")], "X.", "global:register_name(X, self()).")
        .derive()
        .unwrap();
    assert!(verdict(&relup.up.changes, &vm(&relup.up.changes, &[])).is_hot());
    assert!(!verdict(&relup.down.changes, &vm(&relup.down.changes, &[])).is_hot());
}

#[test]
fn a_new_write_counts_if_a_store_says_that_its_turn_has_passed() {
    let page = "show(X) -> case persistent_term:get(ready, false) of true -> ok; false -> skipped end.";
    let changes =
        Shop::with_edit(&[("shop_page", page)], "skipped", "global:register_name(X, self())").changes();
    assert!(!verdict(&changes, &vm(&changes, &[])).is_hot());
}

#[test]
fn a_new_write_counts_if_a_caller_runs_it_only_once() {
    let metrics = ("shop_metrics", "setup(X) -> {X, skipped}.");
    for (rest, is_hot) in [("persistent_term:put(ready, true)", false), ("ok", true)] {
        let page = format!(
            "show(X) -> case is_ready() of true -> ok; false -> {rest}, shop_metrics:setup(X) end.
             is_ready() -> persistent_term:get(ready, false)."
        );
        let shop =
            Shop::with_edit(&[metrics, ("shop_page", &page)], "skipped", "global:register_name(X, self())");
        let changes = shop.changes();
        assert_eq!(verdict(&changes, &vm(&changes, &[])).is_hot(), is_hot, "{rest}");
    }
}

#[test]
fn only_a_caller_that_no_changed_value_can_reach_is_a_bystander() {
    let changes = changes(&[
        ("shop_tool", "run(X) -> os:cmd(X), ok."),
        ("shop_label", "print() -> shop_tool:run(\"19\")."),
        ("shop_backup", "perform() -> {ok, shop_tool:run(\"backup\")}."),
        ("shop_report", "perform() -> {shop_tool:run(\"report\"), shop_label:print()}."),
    ]);
    assert_eq!(changes.bystanders, [FunctionId::new("shop_backup", "perform", 0)].into());
}

#[test]
fn a_relup_of_format_15_has_no_new_field() {
    let page = ("shop_page", "show() -> application:set_env(shop, rate, shop_tax:rate()).");
    let mut relup = Shop::with_edit(&[TAX, page], "19", "21").derive().unwrap();
    relup.remove_evidence();
    let stored = serde_json::to_string(&relup).unwrap();
    assert!(["witnesses", "causes", "writers"].iter().all(|field| !stored.contains(field)), "{stored}");
}
