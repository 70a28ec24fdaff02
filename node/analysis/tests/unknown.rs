//! What relupd does not know, or cannot compare, never passes as unchanged.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod releases;

use releases::Shop;
use relupd_analysis::verdict_on;
use relupd_release::verdict::{Accepted, Reason};

const TAX: (&str, &str) = ("shop_tax", "rate() -> {percent, 19}.");

fn descriptions(reasons: &[Reason]) -> Vec<&str> {
    reasons.iter().map(|reason| reason.description.as_str()).collect()
}

#[test]
fn a_difference_in_an_unknown_chunk_needs_a_restart() {
    let mut shop = Shop::with_edit(&[TAX], "", "");
    shop.add_chunk("shop_tax", b"Recs", [b"old!", b"new!"]);
    assert_eq!(
        descriptions(&shop.changes().restart),
        ["shop_tax changed, and relupd cannot compare its chunk Recs"]
    );
}

#[test]
fn an_unknown_chunk_may_refer_to_a_changed_literal() {
    let mut shop = Shop::with_edit(&[TAX], "19", "21");
    shop.add_chunk("shop_tax", b"Recs", [b"same", b"same"]);
    assert_eq!(shop.changes().restart.len(), 1);
}

#[test]
fn a_chunk_that_a_release_may_strip_is_no_change() {
    for chunk in [b"Docs", b"Meta"] {
        let mut shop = Shop::with_edit(&[TAX], "", "");
        shop.add_chunk("shop_tax", chunk, [b"old!", b"new!"]);
        let changes = shop.changes();
        assert!(changes.restart.is_empty() && changes.loads.is_empty(), "{changes:?}");
    }
}

#[test]
fn a_newer_otp_restarts_unless_the_spec_accepts_the_risk() {
    let mut shop = Shop::with_edit(&[TAX], "19", "21");
    shop.set_erts("17.0");
    assert!(shop.changes().restart.is_empty() && shop.changes().warnings.is_empty());
    shop.set_erts("87.0");
    let changes = shop.changes();
    assert!(changes.warnings[0].description.starts_with("the release has OTP 99, and"));
    assert!(!verdict_on(&changes, None, &Accepted::default()).is_hot());
    let accepted = Accepted { safe_modules: ["erlang".to_owned()].into(), ..Accepted::default() };
    assert!(verdict_on(&changes, None, &accepted).is_hot());
}

#[test]
fn with_a_newer_or_an_old_live_view_only_a_change_that_reaches_a_view_restarts() {
    // The module has none of the exports by which relupd recognizes a view.
    let view =
        ("cart_live", "open(Socket) -> 'Elixir.Phoenix.LiveView':stream(Socket, rates, shop_tax:rate()).");
    let mail = ("shop_mail", "subject() -> welcome.");
    for (version, old, warnings, restarts) in [
        ("1.2.99", "19", 0, 0),
        ("1.10.0", "19", 1, 1),
        ("99.0.0-rc.1", "19", 1, 1),
        ("1.10.0", "welcome", 1, 0),
        ("0.19.3", "19", 0, 0),
        ("0.19.2", "19", 0, 1),
        ("0.18.18", "welcome", 0, 0),
    ] {
        let mut shop = Shop::with_edit(&[TAX, view, mail], old, "21");
        shop.add_library("phoenix_live_view", version, &[]);
        let changes = shop.changes();
        assert_eq!([changes.warnings.len(), changes.restart.len()], [warnings, restarts], "{version}, {old}");
    }
}

#[test]
fn ecto_would_keep_the_sql_for_an_old_column_or_type() {
    let schema = ("offer", "'__schema__'(load) -> [{id, id}, {price, integer}]; '__schema__'(_) -> offers.");
    let custom_type = (
        "cents",
        "type() -> bigint. cast(X) -> {cast, X}. load(X) -> X. dump(X) -> {ok, X * shop_tax:cents()}.",
    );
    for (old, new, is_outdated) in [
        ("{price, integer}", "{price, {source, price_cents, integer}}", true),
        ("{price, integer}", "{price, integer}, {name, string}", false),
        ("bigint", "decimal", true),
        ("100", "1000", true),
        ("{cast, X}", "{ok, X}", false),
    ] {
        let changes =
            Shop::with_edit(&[schema, custom_type, ("shop_tax", "cents() -> 100.")], old, new).changes();
        assert_eq!(changes.restart.len(), usize::from(is_outdated), "{new}");
    }
}

#[test]
fn the_app_restarts_if_an_edited_conversion_may_run_again() {
    let converting = "code_change(_, #{seconds := N} = State, _) -> {ok, State#{seconds := N * 1000}}.";
    let idle = "code_change(_, State, _) -> {ok, State}.";
    let extended = converting.replace("1000}", "1000, tries => 0}");
    let replaced = "code_change(_, State, _) -> {ok, State#{tries => 0}}.";
    for (old, new, restarts) in
        [(converting, extended.as_str(), 1), (converting, replaced, 0), (idle, converting, 0)]
    {
        let changes = Shop::with_edit(&[("shop_timer", old)], old, new).changes();
        let repeated =
            changes.restart.iter().filter(|reason| reason.description.contains("conversion again"));
        assert_eq!(repeated.count(), restarts, "{new}");
    }
}
