//! Counts what a limited key could do or see, although it must not.

use chaos_tests::report::{Figure, RunReport};
use std::path::Path;

/// `tried` names what was tried `count` times. The checks add these figures to their report.
pub(super) fn expect_none(escapes: &[String], count: usize, tried: &str) {
    let mut report = RunReport::default();
    report.push(Figure::exactly("limited_key_escapes", escapes.len() as u64, 0));
    report.push(Figure::some(&format!("limited_key_{tried}"), count as u64));
    if let Some(directory) = std::env::var_os("FIGURES_DIRECTORY") {
        report.write(&Path::new(&directory).join(format!("limited_key_{tried}.json"))).unwrap();
    }
    assert_eq!(escapes, [""; 0]);
}
