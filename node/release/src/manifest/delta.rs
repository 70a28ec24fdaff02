//! Encodes a manifest as its differences from another one, since the list of files is larger than most changes to them.
//! Each line of a delta keeps a line of the base (`=`), drops one (`-`) or adds one (`+`); the first two have a count.

use super::{Manifest, ManifestError};
use std::collections::HashMap;
use std::fmt::Write as _;

impl Manifest {
    #[must_use]
    pub fn delta_from(&self, base: &Self) -> Vec<u8> {
        let [old, new] = [base, self].map(Self::to_text);
        let positions: HashMap<&str, usize> = old.lines().zip(0..).collect();
        let (mut delta, mut next, mut kept) = (String::new(), 0, 0);
        for line in new.lines() {
            let position = positions.get(line).copied().filter(|position| *position >= next);
            if position != Some(next) {
                let _infallible = writeln!(delta, "={}", std::mem::take(&mut kept));
            }
            let _infallible = match position {
                None => writeln!(delta, "+{line}"),
                Some(position) if position > next => writeln!(delta, "-{}", position - next),
                Some(_) => Ok(()),
            };
            if let Some(position) = position {
                (next, kept) = (position + 1, kept + 1);
            }
        }
        format!("{delta}={kept}\n").into_bytes()
    }

    /// Applies a delta from an untrusted source.
    pub fn with_delta(&self, delta: &[u8]) -> Result<Self, ManifestError> {
        let (base, mut text) = (self.to_text(), String::new());
        let mut old = base.split_inclusive('\n');
        for line in str::from_utf8(delta).map_err(|_| ManifestError::Format)?.split_inclusive('\n') {
            let count = |text: &str| text.trim_end().parse().map_err(|_| ManifestError::Format);
            match line.split_at_checked(1) {
                Some(("+", added)) => text.push_str(added),
                Some(("=", kept)) => text.extend(old.by_ref().take(count(kept)?)),
                Some(("-", dropped)) => old.by_ref().take(count(dropped)?).for_each(drop),
                _ => return Err(ManifestError::Format),
            }
        }
        Self::parse(text.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use crate::manifest::label::tests::manifest;

    #[test]
    fn a_delta_holds_only_the_changes() {
        let names = Vec::from_iter((0..500).map(|number| format!("lib/{number}")));
        let files = |skip, changed| {
            let content = |index| if index == changed { "new" } else { "old" };
            Vec::from_iter(
                names.iter().enumerate().skip(skip).map(|(index, name)| (name.as_str(), content(index))),
            )
        };
        let (old, new) =
            (manifest(&files(0, 0)), manifest(&files(3, 250)).with_version(&"2".parse().unwrap()).unwrap());
        for (base, next) in [(&old, &new), (&new, &old), (&old, &old)] {
            let delta = next.delta_from(base);
            assert!(delta.len() < 600);
            assert_eq!(base.with_delta(&delta).unwrap(), *next);
        }
        for bad in ["", "é", "=x\n", "-1\n=999\n"] {
            assert!(old.with_delta(bad.as_bytes()).is_err());
        }
    }
}
