//! Lists of a release's files. The first part of an input is a manifest, and the others are deltas to it.

use relupd_release::Manifest;

pub(crate) fn check(input: &[u8]) {
    let mut parts = crate::parts(input);
    let Some(Ok(base)) = parts.next().map(Manifest::parse) else { return };
    for changed in parts.filter_map(|delta| base.with_delta(delta).ok()) {
        let again = base.with_delta(&changed.delta_from(&base)).expect("its own delta applies");
        assert_eq!(again.digest(), changed.digest());
    }
}
