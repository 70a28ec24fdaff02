//! Picks the samples of a suite. The same seed picks the same items on every machine.

use anyhow::ensure;

pub(crate) fn pick<T: AsRef<str>>(seed: &str, count: usize, mut items: Vec<T>) -> anyhow::Result<Vec<T>> {
    // A sample must not shrink unnoticed because its files have moved.
    ensure!(items.len() >= count, "expected at least {count} items to pick from, but found {}", items.len());
    items.sort_by_key(|item| *blake3::hash(format!("{seed} {}", item.as_ref()).as_bytes()).as_bytes());
    items.truncate(count);
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_seed_repeats_its_sample_and_other_seeds_reach_every_item() {
        assert_eq!(pick("7", 2, vec!["a", "b", "c"]).unwrap(), pick("7", 2, vec!["c", "b", "a"]).unwrap());
        let picked = (0..50).flat_map(|seed| pick(&seed.to_string(), 1, vec!["a", "b", "c"]).unwrap());
        assert_eq!(BTreeSet::from_iter(picked).len(), 3);
    }

    #[test]
    fn too_few_items_are_an_error() {
        assert!(pick("7", 2, vec!["a"]).is_err());
    }
}
