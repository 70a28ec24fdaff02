//! `health.min_healthy`: how many instances relupd must leave healthy when it stops one.

use crate::toml_reader::Section;
use serde::{Deserialize, Serialize};

const KEY: &str = "min_healthy";

/// With fewer instances, a majority is all of them, so none could ever be restarted.
const FEWEST_FOR_MAJORITY: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MinHealthy {
    Count(u16),
    Majority,
}

impl MinHealthy {
    /// The number that must stay healthy in an app with this many instances.
    #[must_use]
    pub fn of(self, instances: usize) -> usize {
        match self {
            Self::Count(count) => count.into(),
            Self::Majority if instances < FEWEST_FOR_MAJORITY => 0,
            Self::Majority => instances / 2 + 1,
        }
    }
}

pub(super) fn min_healthy(health: &mut Section<'_, '_>) -> Option<MinHealthy> {
    if health.has_integer(KEY) {
        return Some(MinHealthy::Count(health.integer(KEY, 0..=u16::MAX, 0)));
    }
    if health.has(KEY) && !health.has_string(KEY) {
        health.refuse(KEY, "expected a whole number, such as 2, or \"majority\"");
        return None;
    }
    let text = health.string(KEY)?;
    if text != "majority" {
        health
            .reject(KEY, format_args!("{text:?} is not valid; use \"majority\" or a number without quotes"));
        return None;
    }
    Some(MinHealthy::Majority)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{parse, to_toml};

    #[test]
    fn a_majority_applies_from_three_instances() {
        assert_eq!([1, 2, 3, 4, 5].map(|count| MinHealthy::Majority.of(count)), [0, 0, 2, 3, 3]);
    }

    #[test]
    fn it_is_a_number_or_majority() {
        let read = |value: &str| parse(&format!("name = 'shop'\nhealth.min_healthy = {value}"));
        for (value, expected) in [("2", MinHealthy::Count(2)), ("'majority'", MinHealthy::Majority)] {
            let spec = read(value).unwrap();
            assert_eq!(spec.min_healthy, Some(expected));
            assert_eq!(parse(&to_toml(&spec)), Ok(spec));
        }
        for (value, error) in [("-1", "out of range"), ("'2'", "without quotes"), ("0.5", "whole number")] {
            let found = read(value).unwrap_err().to_string();
            assert!(found.contains(error), "{found}");
        }
    }
}
