//! The statistical test by which all gates find a regression.

/// What this many crashes within a second count for. They often have one trigger, so each doubling adds 1.
pub(super) fn burst_weight(count: u64) -> u64 {
    count.checked_ilog2().map_or(0, |log| u64::from(log) + 1)
}

/// An upper bound on the probability that chance alone puts `count` or more of `count + reference` events into a period
/// that should have `ratio` times as many as the reference period.
///
/// Given the total, the count is binomial, whatever the true rate is. The result is the Chernoff bound on its tail: exact
/// if the reference has no events, and otherwise too high, which errs towards silence.
pub(super) fn chance(count: u64, reference: u64, ratio: f64) -> f64 {
    let total = count as f64 + reference as f64;
    let (observed, expected) = (count as f64 / total, ratio / (1.0 + ratio));
    // Also without any events, or without a reference period.
    if observed.partial_cmp(&expected) != Some(std::cmp::Ordering::Greater) {
        return 1.0;
    }
    let term = |observed: f64, expected: f64| {
        if observed > 0.0 { observed * (observed / expected).ln() } else { 0.0 }
    };
    (-total * (term(observed, expected) + term(1.0 - observed, 1.0 - expected))).exp()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_is_never_below_the_exact_probability() {
        for (total, ratio) in [(5, 0.1), (20, 1.0), (40, 0.02), (40, 3.0)] {
            let share: f64 = ratio / (1.0 + ratio);
            let (mut term, mut exact) = (share.powi(total), 0.0);
            assert!((chance(total as u64, 0, ratio) / term - 1.0).abs() < 1e-9);
            for count in (1..=total).rev() {
                exact += term;
                assert!(chance(count as u64, (total - count) as u64, ratio) >= exact * (1.0 - 1e-9));
                term *= f64::from(count) / f64::from(total - count + 1) / ratio;
            }
        }
    }

    #[test]
    fn nothing_is_significant_without_events_or_a_reference() {
        for (count, ratio) in [(0, 0.1), (100, f64::INFINITY), (100, f64::NAN)] {
            assert_eq!(chance(count, 0, ratio), 1.0);
        }
    }
}
