//! Erlang terms as text, and the files of a release that consist of them.

use relupd_release::pointer::Releases;
use relupd_release::rel::Rel;
use relupd_release::relup::Relup;
use relupd_release::terms::{consult, external, to_file};
use relupd_release::{appup, fit};

/// A few bytes can ask for a binary of 16 MB. Writing that as text is correct, but too slow to repeat.
const MAX_ROUND_TRIP: usize = 64 << 10;

pub(crate) fn check(input: &[u8]) {
    let terms = match consult(input) {
        Ok(terms) => terms,
        Err(error) => {
            let lines = input.split(|&byte| byte == b'\n').count();
            assert!((1..=lines).contains(&error.line), "the error is outside the file: {error}");
            return;
        }
    };
    if terms.iter().map(|term| external::encode(term).len()).sum::<usize>() > MAX_ROUND_TRIP {
        return;
    }
    // The texts are compared, because a string and the list of its characters are the same term.
    let text = to_file(&terms);
    assert_eq!(to_file(&consult(text.as_bytes()).expect("written terms can be read")), text);
    for term in &terms {
        external::decode(&external::encode(term)).expect("a term from a file can be sent to a VM");
    }

    let _ = Rel::parse(input);
    let _ = Releases::parse(input);
    let _ = Relup::parse(input).map(|relup| (relup.hot_up_from(), relup.hot_down_to()));
    let _ = appup::check(input, &"0.2.0".parse().expect("it is a version"));
    let _ = appup::may_cover(input, "0.1.0", true);
    let _ = fit::check_configuration("sys.config", input);
}
