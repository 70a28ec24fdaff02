//! Measures how long the leader has seen something without a break.

use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct Stopwatches<K>(BTreeMap<K, Duration>);

impl<K> Default for Stopwatches<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Stopwatches<K> {
    /// Adds `step` for each key that is still there, starts new keys at zero, and forgets the others.
    pub(super) fn advance(&mut self, keys: impl IntoIterator<Item = K>, step: Duration) {
        let advanced = keys.into_iter().map(|key| {
            let elapsed = self.0.get(&key).map_or(Duration::ZERO, |elapsed| *elapsed + step);
            (key, elapsed)
        });
        self.0 = advanced.collect();
    }

    pub(super) fn of(&self, key: &K) -> Duration {
        self.0.get(key).copied().unwrap_or_default()
    }

    /// The keys that have been there for at least this time.
    pub(super) fn past(&self, time: Duration) -> impl Iterator<Item = &K> {
        self.0.iter().filter(move |(_, elapsed)| **elapsed >= time).map(|(key, _)| key)
    }
}
