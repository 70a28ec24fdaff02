//! A few seeds in every test run; the suite `sim` runs thousands.
//!
//! `digests.txt` holds the digests of some traces, so a seed must have the same trace in every build and on every
//! machine. If behaviour has changed on purpose, update the file with
//! `UPDATE_DIGESTS=1 cargo nextest run -p relupd-sim --test seeds`.

#![expect(clippy::print_stdout, reason = "with so few seeds, missing coverage is only printed")]

use relupd_sim::run::{Case, run, run_seeds};
use std::fmt::Write as _;
use std::path::Path;

/// Takes about ten seconds in an unoptimised build.
const CHECKED: u64 = 8;

/// The seeds in `digests.txt`.
const WITH_DIGEST: [u64; 3] = [2, 9, 33];

#[test]
fn a_few_seeds_keep_every_promise() {
    let summary = run_seeds(21..21 + CHECKED, 2, false);
    assert_eq!(summary.seeds, CHECKED);
    println!("never reached by {CHECKED} seeds: {}", summary.coverage.never_reached().join(", "));
    assert!(summary.broken.is_empty(), "replay with relupd-sim --seed N: {:?}", summary.broken);
}

#[test]
fn one_seed_has_one_trace() {
    let first = run(&Case::of(4));
    let second = run(&Case::of(4));
    assert_eq!((first.digest, first.events), (second.digest, second.events));
}

#[test]
fn a_seed_has_the_same_trace_on_every_machine() {
    let mut now = String::new();
    for seed in WITH_DIGEST {
        let result = run(&Case::of(seed));
        writeln!(now, "{seed} {:016x} {} events", result.digest, result.events)
            .expect("writing to a String cannot fail");
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/digests.txt");
    if std::env::var_os("UPDATE_DIGESTS").is_some() {
        std::fs::write(&path, &now).expect("the sources can be written");
    }
    let known = std::fs::read_to_string(&path).expect("the file of digests");
    assert_eq!(
        known, now,
        "the traces changed; if that is intended, run this test again with UPDATE_DIGESTS=1"
    );
}
