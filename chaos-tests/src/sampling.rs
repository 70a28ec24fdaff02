//! Selects a part of a suite that is too long to run whole.

/// Picks at most `limit` items at even distances, so that every region of the suite is tried. The seed sets the offset,
/// so that runs with different seeds together try every item.
#[must_use]
pub fn spread<T>(items: Vec<T>, limit: usize, seed: u32) -> Vec<T> {
    let count = items.len();
    let limit = limit.min(count);
    let is_chosen = |index: usize| {
        let position = (index + seed as usize) % count;
        (position * limit) / count != ((position + 1) * limit) / count
    };
    items.into_iter().enumerate().filter(|(index, _)| is_chosen(*index)).map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn consecutive_seeds_together_pick_every_item() {
        let mut seen = BTreeSet::new();
        for seed in u32::MAX - 6..=u32::MAX {
            let picked = spread(Vec::from_iter(0..1000), 160, seed);
            assert_eq!(picked.len(), 160);
            seen.extend(picked);
        }
        assert_eq!(seen.len(), 1000);
    }

    #[test]
    fn a_short_suite_is_picked_whole() {
        assert_eq!(spread(vec![1, 2, 3], usize::MAX, 7), [1, 2, 3]);
        assert!(spread(Vec::<u8>::new(), 5, 7).is_empty());
    }
}
