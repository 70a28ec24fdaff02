//! App specs.

use relupd_core::spec::{parse, to_toml};

pub(crate) fn check(input: &[u8]) {
    let Ok(spec) = parse(&String::from_utf8_lossy(input)) else { return };
    assert!(spec.ignored_settings().iter().all(|warning| !warning.is_empty()));
    let written = to_toml(&spec);
    assert_eq!(to_toml(&parse(&written).expect("a written spec can be read")), written);
}
