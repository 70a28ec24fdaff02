//! The example on the crate's front page, from its source to its verdict.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod releases;

use releases::Shop;
use relupd_analysis::{Inspection, Place, verdict_on};
use relupd_release::info::ReleaseError;
use relupd_release::verdict::Accepted;

const FRONT_PAGE: &str = include_str!("../src/lib.rs");

const PRICES: &str = "put(Item, Net) -> ets:insert(prices, {Item, Net * (100 + shop_tax:rate())}).";

fn shop() -> Shop {
    Shop::with_edit(&[("shop_tax", "rate() -> 19."), ("shop_prices", PRICES)], "19", "21")
}

#[test]
fn the_verdicts_are_those_on_the_page() {
    let changes = shop().derive().unwrap().up.changes;
    let table = (Place::Table("prices".to_owned()), 1);
    let vm =
        Inspection { holders: Some([table].into()), boot: Some(Default::default()), ..Inspection::default() };
    assert!(FRONT_PAGE.contains(PRICES));
    for refuses_state in [false, true] {
        let verdict = verdict_on(&changes, Some(&vm), &Accepted { refuses_state, ..Accepted::default() });
        assert_eq!(verdict.is_hot(), !refuses_state);
        assert!(FRONT_PAGE.contains(&format!(" {verdict}\n")), "{verdict}");
    }
}

/// The analysis goes on with an empty file, and must not return what it has made of that.
#[test]
fn any_file_that_cannot_be_read_fails_the_analysis() {
    for unreadable in ["lib/shop-1/ebin/shop_prices.beam", "lib/shop-1/ebin/shop.app", "releases/2/shop.rel"]
    {
        let mut shop = shop();
        shop.make_unreadable(unreadable);
        let error = shop.derive().unwrap_err();
        assert!(matches!(&error, ReleaseError::Content { path, .. } if path == unreadable), "{error}");
    }
}
