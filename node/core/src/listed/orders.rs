//! Which listed names get a certificate next, and how many orders the CA's limit leaves for them.

use crate::https::{self, Duty, schedule};
use crate::ids::Digest;
use crate::spec::{Acme, wildcard_of};
use crate::state::app::App;
use crate::state::app::listed::{DnsState, ListedDomains, ListedName};
use jiff::{SignedDuration, Timestamp};

/// The time for which `order_limit` applies.
const WINDOW: SignedDuration = SignedDuration::from_hours(3);

/// New certificates share a key for this long, so each renewal gets another one.
const KEY_LIFETIME: SignedDuration = SignedDuration::from_hours(24 * 14);

/// The CA that certifies the app's listed names, once the proxies can answer its challenges.
#[must_use]
pub fn acme(app: &App) -> Option<&Acme> {
    let is_ready = app.removal.is_none() && app.https.account.is_some() && https::is_deployed(app);
    app.proxy()?.https.as_ref().filter(|_| is_ready)
}

/// Whether one of the spec's certificates is for this name too.
#[must_use]
pub fn is_certified_by_spec(app: &App, name: &str) -> bool {
    let Some(proxy) = app.proxy() else { return false };
    let has_dns_command = proxy.https.as_ref().is_some_and(|acme| !acme.dns_command.is_empty());
    let is_certified = |wildcard: String| {
        proxy.domains.contains(&wildcard)
            && (has_dns_command || app.https.own.as_ref().is_some_and(|own| own.chain.covers(&wildcard)))
    };
    proxy.domains.contains(name)
        || proxy.redirects.contains_key(name)
        || proxy.services.contains_key(name)
        || wildcard_of(name).is_some_and(is_certified)
}

/// Whether the name lacks a certificate from this CA, or is due for another.
#[must_use]
pub fn needs_certificate(app: &App, ca: Digest, name: &str, known: &ListedName, now: Timestamp) -> bool {
    let is_current = known.certificate.as_ref().is_some_and(|had| had.ca == ca && now < had.renew_at);
    !is_current && !is_certified_by_spec(app, name)
}

/// The names to order certificates for now, the most urgent first. The spec's own domains come before all of them.
#[must_use]
pub fn due(app: &App, now: Timestamp) -> Vec<&str> {
    let Some(acme) = acme(app) else { return Vec::new() };
    let has_own_order = https::duties(app, now).iter().any(|duty| !matches!(duty, Duty::Ask(_)));
    if has_own_order || now < app.listed.paused_until {
        return Vec::new();
    }
    let ca = Digest::of(acme.directory.as_bytes());
    let mut due = Vec::from_iter(app.listed.names.iter().filter(|(name, known)| {
        known.dns == DnsState::Ready
            && known.failure.as_ref().is_none_or(|failure| failure.retry_at <= now)
            && needs_certificate(app, ca, name, known, now)
    }));
    due.sort_by_key(|(_, known)| urgency(known, now));
    due.into_iter().take(orders_left(&app.listed, acme, now)).map(|(name, _)| name.as_str()).collect()
}

/// A site that is about to break comes before a new one, and a name that has failed comes after its equals.
fn urgency(known: &ListedName, now: Timestamp) -> (u8, bool) {
    let rank = match &known.certificate {
        Some(had) if schedule::is_expiring_between(had.not_before, had.not_after, now) => 0,
        None => 1,
        Some(_) => 2,
    };
    (rank, known.failure.is_some())
}

#[must_use]
pub fn needs_key(listed: &ListedDomains, now: Timestamp) -> bool {
    listed.key.is_none_or(|(_, created_at)| now.duration_since(created_at) >= KEY_LIFETIME)
}

/// How many orders may be placed at once.
#[must_use]
pub fn orders_left(listed: &ListedDomains, acme: &Acme, now: Timestamp) -> usize {
    let used = listed.limit_recovers_at.duration_since(now).max(SignedDuration::ZERO);
    usize::try_from((WINDOW - used).as_nanos() / cost(acme).as_nanos()).unwrap_or_default()
}

/// The value of `limit_recovers_at` after one more order.
#[must_use]
pub fn after_order(listed: &ListedDomains, acme: &Acme, at: Timestamp) -> Timestamp {
    listed.limit_recovers_at.clamp(at, at + WINDOW) + cost(acme)
}

/// The time in which the limit recovers from one order. A sixth of the limit is left for the spec's own domains.
fn cost(acme: &Acme) -> SignedDuration {
    WINDOW / i32::try_from(acme.order_limit() / 6 * 5).unwrap_or(i32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_week_of_orders_leaves_lets_encrypt_room_for_the_specs_domains() {
        let (acme, mut listed) = (Acme::default(), ListedDomains::default());
        let (mut left_at_ca, mut placed) = (300.0, 0);
        for minute in 0..7 * 24 * 60 {
            let now = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minute);
            left_at_ca = f64::min(300.0, left_at_ca + 300.0 / 180.0);
            for _ in 0..orders_left(&listed, &acme, now) {
                listed.limit_recovers_at = after_order(&listed, &acme, now);
                left_at_ca -= 1.0;
                placed += 1;
            }
            assert!(left_at_ca >= 50.0, "{left_at_ca} are left after {minute} minutes");
        }
        assert!(placed > 14_000, "only {placed} were placed");
    }
}
