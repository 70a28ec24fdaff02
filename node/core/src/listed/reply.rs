//! Compares an app's reply with the names that the cluster has.

use super::claims::SpecClaims;
use super::limits::{ABSENCE_INTERVAL, GRACE, MAX_NAMES};
use crate::spec::listed_name;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::app::listed::{Listing, Refusals};
use crate::words::is_display_control;
use jiff::Timestamp;
use std::collections::BTreeSet;

/// The state keeps the reasons of this many refused entries, and counts the others.
const KEPT_REFUSALS: usize = 100;

/// No valid name is longer.
const MAX_SHOWN_CHARACTERS: usize = 253;

/// Names that the cluster already has come first, and then new ones in the order of the reply, up to the limit.
#[must_use]
pub fn listing(state: &ClusterState, app: &App, entries: &[String]) -> Listing {
    let claims = SpecClaims::of(state);
    let known = &app.listed.names;
    let room = MAX_NAMES.saturating_sub(state.listed_names());
    let mut listing = Listing::default();
    let mut seen = BTreeSet::new();
    for entry in entries {
        let name = if known.contains_key(entry) { Ok(entry.clone()) } else { listed_name(entry) };
        if !seen.insert(name.clone().unwrap_or_else(|_| entry.clone())) {
            continue;
        }
        let name = match name {
            Ok(name) => name,
            Err(why) => {
                listing.refused.add(entry, why.to_owned());
                continue;
            }
        };
        if let Some(owner) = claims.against(app.name(), &name) {
            listing.refused.add(&name, format!("it belongs to app {owner}"));
        } else if known.contains_key(&name) {
            continue;
        } else if let Some(owner) = state.app_that_lists(&name) {
            listing.refused.add(&name, format!("app {owner} has listed it first"));
        } else if listing.added.len() < room {
            listing.added.insert(name);
        } else {
            listing.refused.beyond_limit += 1;
            listing
                .refused
                .add(&name, format!("the cluster has reached its limit of {MAX_NAMES} listed names"));
        }
    }
    listing.absent = known.keys().filter(|name| !seen.contains(*name)).cloned().collect();
    listing
}

/// Whether the listing would change the state. Most do not, and are not proposed.
#[must_use]
pub fn is_news(state: &ClusterState, app: &App, listing: &Listing, now: Timestamp) -> bool {
    let claims = SpecClaims::settled(state);
    let listed = &app.listed;
    let is_due = now.duration_since(listed.replied_at) >= ABSENCE_INTERVAL;
    let mut names = listed.names.iter();
    listed.failure.is_some()
        || !listing.added.is_empty()
        || listing.refused != listed.refused
        || names.any(|(name, known)| {
            known.absent_since.is_some() != listing.absent.contains(name)
                || known.absent_since.is_some_and(|since| is_due || now.duration_since(since) >= GRACE)
                || claims.against(app.name(), name).is_some()
        })
}

impl Refusals {
    /// An entry may be any text that a customer has typed.
    fn add(&mut self, entry: &str, reason: String) {
        self.count += 1;
        if self.entries.len() < KEPT_REFUSALS {
            let plain = entry.chars().map(|c| if c.is_control() || is_display_control(c) { '?' } else { c });
            self.entries.insert(plain.take(MAX_SHOWN_CHARACTERS).collect(), reason);
        }
    }
}
