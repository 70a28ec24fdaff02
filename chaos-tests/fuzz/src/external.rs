//! Erlang's external term format.

use relupd_release::terms::external::{decode, encode};
use relupd_release::terms::{TermProblem, consult_one};

pub(crate) fn check(input: &[u8]) {
    let Ok(term) = decode(input) else { return };
    assert_eq!(decode(&encode(&term)).as_ref(), Ok(&term));

    // Terms from a VM end up in files, too. Text has lower limits.
    if let Err(error) = consult_one(format!("{term}.").as_bytes()) {
        use TermProblem::{TooDeep, TooLarge, TooManyDigits, TooManyEscapes, TooManyTerms};
        let is_limit = matches!(
            error.problem,
            TooDeep | TooLarge { .. } | TooManyDigits | TooManyEscapes { .. } | TooManyTerms
        );
        assert!(is_limit, "{term} cannot be read: {error}");
    }
}
