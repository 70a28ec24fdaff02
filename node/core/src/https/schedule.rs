//! When to renew a certificate, and when to try again after a failure.

use crate::ids::Digest;
use crate::state::app::https::{Chain, Issued, OrderFailure, Renewal};
use jiff::{SignedDuration, Timestamp};
use std::ops::Range;

const MINUTE: SignedDuration = SignedDuration::from_mins(1);
const HOUR: SignedDuration = SignedDuration::from_hours(1);
const DAY: SignedDuration = SignedDuration::from_hours(24);

/// Let's Encrypt's limits last up to a week.
pub const LONGEST_RETRY_AFTER: SignedDuration = SignedDuration::from_hours(8 * 24);

/// What a CA has said about a renewal (RFC 9773).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Advice {
    Window { window: Range<Timestamp>, ask_again: SignedDuration },
    NotOffered,
    Unavailable { retry_after: Option<SignedDuration> },
}

fn lifetime(chain: &Chain) -> SignedDuration {
    chain.not_after.duration_since(chain.not_before)
}

/// Whether a certificate should have been replaced by now. Tools that renew 30 days ahead stay clear of this.
#[must_use]
pub fn is_expiring(chain: &Chain, now: Timestamp) -> bool {
    is_expiring_between(chain.not_before, chain.not_after, now)
}

/// [`is_expiring`] for a certificate with this period of validity.
#[must_use]
pub fn is_expiring_between(not_before: Timestamp, not_after: Timestamp, now: Timestamp) -> bool {
    not_after.duration_since(now) < (not_after.duration_since(not_before) / 4).min(DAY * 21)
}

/// With a third of the lifetime left, or half of a short one, as Let's Encrypt recommends.
#[must_use]
pub fn renew_at(chain: &Chain, issued_at: Timestamp) -> Timestamp {
    let parts = if lifetime(chain) < DAY * 10 { 2 } else { 3 };
    bounded(chain.not_after - lifetime(chain) / parts, chain, issued_at)
}

/// A wrong clock or wrong advice must neither let a certificate expire, nor cause one order after another.
fn bounded(wanted: Timestamp, chain: &Chain, issued_at: Timestamp) -> Timestamp {
    wanted.min(chain.not_after - lifetime(chain) / 10).max(issued_at + (lifetime(chain) / 20).min(HOUR))
}

/// The time in the CA's window at which to renew. The choice is random, but stays the same for as long as the window does.
#[must_use]
pub fn within(window: &Range<Timestamp>, chain: &Chain, issued_at: Timestamp) -> Timestamp {
    let share = f64::from(Digest::of(chain.pem.as_bytes()).as_bytes()[0]) / 256.0;
    bounded(window.start + window.end.duration_since(window.start).mul_f64(share), chain, issued_at)
}

#[must_use]
pub fn advised(issued: &Issued, advice: &Advice, now: Timestamp) -> Renewal {
    let (chain, at) = (&issued.certificate.chain, issued.renewal.at);
    match advice {
        Advice::Window { window, ask_again } if !window.is_empty() => {
            Renewal { at: within(window, chain, issued.at), ask_at: now + (*ask_again).clamp(MINUTE, DAY) }
        }
        Advice::NotOffered => Renewal { at, ask_at: now + DAY },
        Advice::Window { .. } => Renewal { at, ask_at: now + HOUR * 6 },
        Advice::Unavailable { retry_after } => {
            Renewal { at, ask_at: now + retry_after.unwrap_or_default().clamp(HOUR, DAY) }
        }
    }
}

/// Let's Encrypt allows five failed validations at once and then five an hour. It pauses a domain that keeps failing
/// more than once a day.
#[must_use]
pub fn failure(
    earlier: Option<&OrderFailure>,
    reason: String,
    retry_after: Option<SignedDuration>,
    now: Timestamp,
) -> OrderFailure {
    let attempts = earlier.map_or(1, |failure| failure.attempts.saturating_add(1));
    let backoff = match attempts {
        ..=6 => MINUTE * (1 << (attempts - 1)),
        7..=30 => HOUR,
        31..=150 => HOUR * 6,
        _ => DAY,
    };
    let not_before = retry_after.map(|asked| now + asked.min(LONGEST_RETRY_AFTER));
    OrderFailure { reason, attempts, retry_at: (now + backoff).max(not_before.unwrap_or(now)), not_before }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::app::https::SiteCertificate;

    const START: Timestamp = Timestamp::UNIX_EPOCH;

    fn issued(days: i32) -> Issued {
        let (names, issuer) = Default::default();
        let chain =
            Chain { pem: "pem".to_owned(), names, issuer, not_before: START, not_after: START + DAY * days };
        let renewal = Renewal { at: renew_at(&chain, START), ask_at: START };
        Issued {
            certificate: SiteCertificate { chain, key: 1 },
            directory: String::new(),
            at: START,
            renewal,
        }
    }

    #[test]
    fn a_renewal_follows_the_lifetime() {
        for (days, renewed_after) in [(90, 60), (45, 30), (6, 3)] {
            assert_eq!(issued(days).renewal.at, START + DAY * renewed_after);
        }
    }

    #[test]
    fn the_window_of_the_ca_is_followed_within_bounds() {
        let renewal = |days: Range<i32>| {
            let window = START + DAY * days.start..START + DAY * days.end;
            advised(&issued(90), &Advice::Window { window, ask_again: SignedDuration::ZERO }, START)
        };
        assert!((START + DAY * 20..START + DAY * 22).contains(&renewal(20..22).at));
        assert_eq!(renewal(-2..-1), Renewal { at: START + HOUR, ask_at: START + MINUTE });
        assert_eq!(renewal(100..102).at, START + DAY * 81);
        assert_eq!(renewal(Range { start: 22, end: 20 }).at, START + DAY * 60);
    }

    #[test]
    fn a_domain_that_fails_for_years_stays_within_the_limits_of_lets_encrypt() {
        // Each limit is a bucket: its size, and the time in which one more failure is allowed.
        for (size, refill) in [(5.0, MINUTE * 12), (1152.0, DAY)] {
            let (mut left, mut now, mut last) = (size, START, None);
            while now < START + DAY * 2000 {
                assert!(left >= 1.0, "the limit of {size} is exceeded at {now}");
                let next = failure(last.as_ref(), String::new(), None, now);
                left =
                    f64::min(size, left - 1.0 + next.retry_at.duration_since(now).div_duration_f64(refill));
                (now, last) = (next.retry_at, Some(next));
            }
        }
    }

    #[test]
    fn retry_after_lengthens_the_backoff_but_never_shortens_it() {
        let retry_at = |asked| failure(None, String::new(), Some(asked), START).retry_at;
        assert_eq!(retry_at(SignedDuration::from_secs(1)), START + MINUTE);
        assert_eq!(retry_at(DAY * 7), START + DAY * 7);
        assert_eq!(retry_at(DAY * 900), START + LONGEST_RETRY_AFTER);
    }
}
