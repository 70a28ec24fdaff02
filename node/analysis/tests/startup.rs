//! Start-up code that reaches a change in a way that the module's tables do not show.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod releases;

use releases::Shop;

fn modules_that_miss_a_change(shop: &Shop) -> Vec<String> {
    let changes = shop.derive().unwrap().up.changes;
    changes.startup.into_iter().map(|change| change.module).collect()
}

#[test]
fn a_module_may_find_priv_with_a_function_of_its_own() {
    let rates = "start_link() -> file:list_dir(priv_dir()).
        priv_dir() -> filename:dirname(code:which(?MODULE)).";
    let mut shop = Shop::with_edit(&[("shop_rates", rates)], "", "");
    shop.add_changed_file("lib/shop-1/priv/rates.csv");
    assert_eq!(modules_that_miss_a_change(&shop), ["shop_rates"]);
}

#[test]
fn a_captured_function_is_called_whatever_its_module_is_named() {
    let cart = "start_link() -> shop_cache:fill(fun 'shop-tax':rate/0).";
    let shop = Shop::with_edit(&[("shop-tax", "rate() -> 19."), ("shop_cart", cart)], "19", "21");
    assert_eq!(modules_that_miss_a_change(&shop), ["shop_cart"]);
}
