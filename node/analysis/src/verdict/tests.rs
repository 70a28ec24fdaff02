use crate::*;
use relupd_release::function::FunctionId;
use relupd_release::verdict::{Accepted, Holder, RestartCause, StartupSubject};
use std::collections::{BTreeMap, BTreeSet};

const CART: &str = "Elixir.Shop.Cart";

fn load(module: &str) -> Load {
    Load {
        module: module.to_owned(),
        path: String::new(),
        previous: None,
        is_protocol: false,
        is_rebuilt: false,
        has_on_load: false,
        changed_funs: BTreeSet::new(),
        funs: None,
    }
}

fn new_field() -> Changes {
    let shape = ShapeChange {
        shape: Shape::Struct { module: CART.to_owned(), keys: BTreeSet::new() },
        description: "struct Shop.Cart gained :adds".to_owned(),
        modules: [CART.to_owned()].into(),
        is_local: false,
        is_verifiable: true,
    };
    Changes { loads: vec![load(CART)], shapes: vec![shape], ..Changes::default() }
}

fn held_by(holder: Holder) -> Inspection {
    Inspection { shapes: vec![HeldShape { shape: 0, holder, count: 212 }], ..Inspection::default() }
}

fn verdict(changes: &Changes, seen: Option<&Inspection>, safe: &[&str]) -> String {
    let safe_modules = safe.iter().map(|name| (*name).to_owned()).collect();
    let seen = seen.map(|seen| Inspection { holders: Some(BTreeSet::new()), ..seen.clone() });
    verdict_on(changes, seen.as_ref(), &Accepted { safe_modules, ..Accepted::default() }).to_string()
}

#[test]
fn a_changed_shape_matters_if_it_is_held_or_might_be() {
    let changes = new_field();
    let held = held_by(Holder::State(CART.to_owned()));
    assert_eq!(verdict(&changes, Some(&Inspection::default()), &[]), "hot: 1 module");
    assert_eq!(
        verdict(&changes, Some(&held), &[]),
        "restart: struct Shop.Cart gained :adds, and 212 processes hold one"
    );
    assert_eq!(verdict(&changes, Some(&held), &["Shop.Cart"]), "hot: 1 module");
    let skipped = Inspection { skipped: vec!["a table".to_owned()], ..Inspection::default() };
    assert!(verdict(&changes, Some(&skipped), &[]).ends_with("and a table could not be inspected"));
    assert!(verdict(&changes, None, &[]).ends_with("and the VM may hold one"));
}

#[test]
fn a_shipped_relup_is_trusted_with_everything_but_the_states_that_it_does_not_convert() {
    let changes = Changes { is_shipped: true, ..new_field() };
    let is_hot = |seen| verdict_on(&changes, seen, &Accepted::default()).is_hot();
    let in_table = held_by(Holder::Table("carts".to_owned()));
    let in_state = held_by(Holder::State(CART.to_owned()));
    assert_eq!([None, Some(&in_table), Some(&in_state)].map(is_hot), [true, true, false]);
}

#[test]
fn a_verdict_keeps_the_reasons_that_do_not_fit_in_its_line() {
    let added = |name: &str| RestartCause::Application { name: name.to_owned(), is_added: true }.into();
    let changes = Changes { restart: ["a", "b", "c"].map(added).into(), ..new_field() };
    let verdict = verdict_on(&changes, Some(&held_by(Holder::State(CART.to_owned()))), &Accepted::default());
    assert!(verdict.to_string().ends_with("application c was added; and 1 more"), "{verdict}");
    let cause = &verdict.reasons[3].cause;
    assert_eq!(cause.holders(), ["the state of 212 processes of Shop.Cart"]);
    assert!(cause.remedy().unwrap().starts_with("convert the state in code_change of Shop.Cart"));
    let down = verdict_without_vm(&changes, RestartCause::NotRunning, &Accepted::default());
    assert_eq!(
        (&down.reasons[0].cause, &down.reasons[1..]),
        (&RestartCause::NotRunning, &changes.restart[..])
    );
}

#[test]
fn a_remedy_for_start_up_code_names_only_what_would_work() {
    let offered = |subject, is_running: bool| {
        let change =
            StartupChange { runs_at_boot: true, subject, ..StartupChange::of_processes(CART, String::new()) };
        let changes = Changes { startup: vec![change], ..Changes::default() };
        let processes = if is_running { BTreeMap::from([(CART.to_owned(), 1)]) } else { BTreeMap::new() };
        let seen = Inspection { processes, ..Inspection::default() };
        let verdict = verdict_on(&changes, Some(&seen), &Accepted::default());
        let remedy = verdict.reasons[0].cause.remedy().unwrap();
        ["restart_children", "appup", "safe_modules"].map(|setting| remedy.contains(setting))
    };
    assert_eq!(offered(StartupSubject::Code, true), [true, false, true]);
    assert_eq!(offered(StartupSubject::Code, false), [false, true, true]);
    assert_eq!(offered(StartupSubject::File, false), [false, false, true]);
    assert_eq!(offered(StartupSubject::Children, true), [true, true, false]);
}

#[test]
fn a_restart_names_the_key_of_a_persistent_term_and_the_children_that_are_ignored() {
    let held = held_by(Holder::PersistentKey("{Shop, _}".to_owned()));
    let seen = Inspection { unknown_children: vec!["Shop.Typo".to_owned()], ..held };
    assert_eq!(
        verdict(&new_field(), Some(&seen), &[]),
        "restart: struct Shop.Cart gained :adds, and persistent term {Shop, _} holds one; \
             ignored: Shop.Typo in `restart_children`, which no supervisor can restart"
    );
}

/// `Shop.Cart.init/1` reaches a changed `Shop.Cart.limit/0`.
fn changed_limit() -> Changes {
    let mut ran = BootChange::new(BootFact::Ran(FunctionId::new(CART, "limit", 0)), [CART.to_owned()]);
    ran.starters.processes.insert(CART.to_owned());
    let by_calls = StartupChange {
        evidence: [0].into(),
        through: [CART.to_owned()].into(),
        ..StartupChange::of_processes(CART, "by calls".to_owned())
    };
    Changes { boot: vec![ran], startup: vec![by_calls], ..Changes::default() }
}

fn booted(boot: Option<BootRecord>) -> Inspection {
    Inspection { processes: [(CART.to_owned(), 1)].into(), boot, ..Inspection::default() }
}

#[test]
fn a_record_clears_start_up_code_only_if_it_covers_every_start() {
    let clean = BootRecord { is_complete: true, ..BootRecord::default() };
    let judged = |boot| verdict(&changed_limit(), Some(&booted(boot)), &[]);
    assert_eq!(judged(Some(clean.clone())), "hot: 0 modules");
    let cart = BTreeSet::from([CART.to_owned()]);
    for boot in [
        None,
        Some(BootRecord { found: [0].into(), ..clean.clone() }),
        Some(BootRecord { is_complete: false, ..clean.clone() }),
        Some(BootRecord { unfinished: cart.clone(), ..clean.clone() }),
        Some(BootRecord { started_later: cart, ..clean }),
    ] {
        assert_eq!(judged(boot.clone()), "restart: by calls", "{boot:?}");
    }
}

#[test]
fn code_that_ran_at_boot_needs_a_restart_unless_something_runs_it_again() {
    let changes = Changes { startup: Vec::new(), ..changed_limit() };
    let seen = booted(Some(BootRecord { found: [0].into(), ..BootRecord::default() }));
    assert_eq!(
        verdict(&changes, Some(&seen), &[]),
        "restart: Shop.Cart.limit/0 changed, and it ran while the app started"
    );
    let reloaded = Accepted { reloaded: ["Shop.Cart".to_owned()].into(), ..Accepted::default() };
    assert!(verdict_on(&changes, Some(&seen), &reloaded).is_hot());
    assert!(!verdict_on(&new_field(), Some(&held_by(Holder::Process)), &reloaded).is_hot());
    let restarted = Inspection { processes: BTreeMap::new(), restarted: [CART.to_owned()].into(), ..seen };
    assert_eq!(verdict(&changes, Some(&restarted), &[]), "hot: 0 modules");
}

#[test]
fn what_was_not_searched_matters_for_a_fun_only_near_its_module() {
    let funs = Funs { may_be_kept: true, kept_one_changed: true, any_changed: true };
    let near = [(CART.to_owned(), BTreeSet::from(["carts".to_owned()]))].into();
    let changes =
        Changes { loads: vec![Load { funs: Some(funs), ..load(CART) }], near, ..Changes::default() };
    let is_hot = |table: &str| {
        let seen = Inspection {
            unsearched: [(table.to_owned(), "a table".to_owned())].into(),
            ..Inspection::default()
        };
        verdict(&changes, Some(&seen), &[]).starts_with("hot")
    };
    assert_eq!([is_hot("carts"), is_hot("rates")], [false, true]);
}

#[test]
fn a_conversion_covers_only_the_state_of_its_own_module() {
    let changes = Changes { conversions: [CART.to_owned()].into(), ..new_field() };
    let is_hot = |holder| verdict(&changes, Some(&held_by(holder)), &[]).starts_with("hot");
    assert!(is_hot(Holder::State(CART.to_owned())));
    for elsewhere in [Holder::State("other".to_owned()), Holder::Process, Holder::Table("carts".to_owned())] {
        assert!(!is_hot(elsewhere));
    }
}

#[test]
fn a_held_fun_matters_if_it_would_be_purged_unless_its_module_was_only_rebuilt() {
    let holds = |is_old| {
        let fun = HeldFun {
            module: CART.to_owned(),
            name: "f".to_owned(),
            is_old,
            holder: Holder::PersistentTerm,
            count: 1,
        };
        Inspection { funs: vec![fun], ..Inspection::default() }
    };
    let changes =
        |is_rebuilt| Changes { loads: vec![Load { is_rebuilt, ..load(CART) }], ..Changes::default() };
    assert_eq!(verdict(&changes(false), Some(&holds(false)), &[]), "hot: 1 module");
    let purged = "restart: a persistent term holds a fun of Shop.Cart that would be purged";
    assert_eq!(verdict(&changes(false), Some(&holds(true)), &[]), purged);
    assert_eq!(verdict(&changes(true), Some(&holds(true)), &[]), "hot: 0 modules");
}
