//! The functions that the gates wait for.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod releases;

use releases::Shop;

fn changed_functions(source: &str, old: &str, new: &str) -> Vec<String> {
    let changed = Shop::with_edit(&[("shop_cart", source)], old, new).changed_code();
    assert_eq!(changed.modules, ["shop_cart".to_owned()].into());
    changed.functions.iter().map(ToString::to_string).collect()
}

#[test]
fn edited_and_added_functions_count_and_removed_ones_do_not() {
    let source = "total(Items) -> [Item * 19 || Item <- Items]. same() -> ok. gone() -> 1.";
    let (old, new) =
        ("19 || Item <- Items]. same() -> ok. gone", "21 || Item <- Items]. same() -> ok. added");
    assert_eq!(changed_functions(source, old, new), ["shop_cart:added/0", "shop_cart:total/1"]);
}

#[test]
fn generated_functions_do_not_count() {
    let source = "'__schema__'(_) -> 19. 'MACRO-tax'(_) -> 19. rate() -> 19.";
    assert_eq!(changed_functions(source, "19", "21"), ["shop_cart:rate/0"]);
}

#[test]
fn a_function_for_a_default_argument_counts_only_if_nothing_else_has_changed() {
    let added =
        changed_functions("same() -> ok.", "ok.", "ok. tax(N) -> tax(N, 19). tax(N, Rate) -> N * Rate.");
    assert_eq!(added, ["shop_cart:tax/2"]);
    let source = "tax(N) -> tax(N, 19). tax(N, Rate) -> N * Rate.";
    assert_eq!(changed_functions(source, "19", "21"), ["shop_cart:tax/1"]);
}
