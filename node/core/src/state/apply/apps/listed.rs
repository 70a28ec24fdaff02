//! Applies changes to the names that an app lists.

use crate::ids::AppName;
use crate::listed::{ABSENCE_INTERVAL, GRACE, MAX_NAMES, SpecClaims, orders};
use crate::state::app::App;
use crate::state::app::https::KeyId;
use crate::state::app::listed::{DomainChange, ListFailure, ListedDomains, ListedName, Listing};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::rejection::Rejection;
use crate::state::{ClusterState, Outcome};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long no listed name is ordered after the CA has failed or refused.
const PAUSE: SignedDuration = SignedDuration::from_mins(1);

/// An event names this many of the dropped names, and counts the others.
const NAMED_IN_EVENT: usize = 10;

impl ClusterState {
    /// How many listed names all apps have together.
    #[must_use]
    pub fn listed_names(&self) -> usize {
        self.apps.values().map(|app| app.listed.names.len()).sum()
    }

    #[must_use]
    pub fn app_that_lists(&self, name: &str) -> Option<&AppName> {
        self.apps.values().find(|app| app.listed.names.contains_key(name)).map(App::name)
    }

    pub(in crate::state) fn change_domains(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        change: &DomainChange,
    ) -> Outcome {
        let dropped = match change {
            DomainChange::Listed(listing) => self.take_listing(name, listing, context.at)?,
            DomainChange::Drop { names } => {
                let listed = Arc::make_mut(&mut self.app_with_list(name)?.listed);
                names.iter().filter(|name| listed.names.remove(*name).is_some()).cloned().collect()
            }
            DomainChange::CreateKey { key } => {
                let number = self.next.event;
                let app = self.app_with_list(name)?;
                app.store_https_key(number, key, context.at);
                Arc::make_mut(&mut app.listed).key = Some((number, context.at));
                // This keeps any other key or secret from getting the same number.
                self.add_event(context, About::app(name), EventDetail::ListedKeyCreated);
                Vec::new()
            }
            _ => {
                self.app_with_list(name)?.record_progress(change, context.at)?;
                Vec::new()
            }
        };
        let app = self.app_with_list(name)?;
        let listed = Arc::make_mut(&mut app.listed);
        listed.version += 1;
        let used = BTreeSet::from_iter(listed.certificates().map(|certificate| certificate.intermediates));
        listed.intermediates.retain(|digest, _| used.contains(digest));
        app.forget_secrets();
        if !dropped.is_empty() {
            let count = dropped.len() as u64;
            let names = dropped.into_iter().take(NAMED_IN_EVENT).collect();
            self.add_event(context, About::app(name), EventDetail::DomainsDropped { names, count });
        }
        DONE
    }

    fn app_with_list(&mut self, name: &AppName) -> Result<&mut App, Rejection> {
        self.apps.get_mut(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))
    }

    /// Returns the names that it drops. Another list or a spec may have taken a name since the proposer looked.
    fn take_listing(
        &mut self,
        app: &AppName,
        listing: &Listing,
        at: Timestamp,
    ) -> Result<Vec<String>, Rejection> {
        let (claims, settled) = (SpecClaims::of(self), SpecClaims::settled(self));
        let is_taken = |name: &&String| settled.against(app, name).is_some();
        let taken = BTreeSet::from_iter(self.app(app)?.listed.names.keys().filter(is_taken).cloned());
        let is_free =
            |name: &&String| claims.against(app, name).is_none() && self.app_that_lists(name).is_none();
        let free = listing.added.iter().filter(is_free);
        let added = Vec::from_iter(free.take(MAX_NAMES.saturating_sub(self.listed_names())).cloned());

        let listed = Arc::make_mut(&mut self.app_with_list(app)?.listed);
        let failed_for = listed.failure.take().map(|failure| at.duration_since(failure.since));
        let gap = at.duration_since(std::mem::replace(&mut listed.replied_at, at));
        let silence = failed_for.unwrap_or_default().max(gap - ABSENCE_INTERVAL * 2);
        for (name, known) in &mut listed.names {
            let since =
                known.absent_since.map_or(at, |since| (since + silence.max(SignedDuration::ZERO)).min(at));
            let absent_since = listing.absent.contains(name).then_some(since);
            if known.absent_since != absent_since {
                Arc::make_mut(known).absent_since = absent_since;
            }
        }
        let goes = |name: &String, known: &mut Arc<ListedName>| {
            taken.contains(name) || known.absent_since.is_some_and(|since| at.duration_since(since) >= GRACE)
        };
        let dropped = listed.names.extract_if(.., goes).map(|(name, _)| name).collect();
        listed.names.extend(added.into_iter().map(|name| (name, Arc::default())));
        listed.refused.clone_from(&listing.refused);
        Ok(dropped)
    }
}

impl App {
    /// Applies a change that neither adds nor drops a name. One for a name that is gone only counts as an order.
    fn record_progress(&mut self, change: &DomainChange, at: Timestamp) -> Result<(), Rejection> {
        if let DomainChange::Issued { certificate, .. } = change
            && !self.listed.keys().contains(&certificate.key)
        {
            return Err(Rejection::KeysChanged);
        }
        let acme = self.proxy().and_then(|proxy| proxy.https.as_ref());
        let after_order = acme.map_or(at, |acme| orders::after_order(&self.listed, acme, at));
        let listed = Arc::make_mut(&mut self.listed);
        match change {
            DomainChange::ListFailed { reason } => {
                let since = listed.failure.as_ref().map_or(at, |failure| failure.since);
                listed.failure = Some(ListFailure { since, reason: reason.clone() });
            }
            DomainChange::Refresh => listed.refreshes += 1,
            DomainChange::Checked { names } => {
                for (name, dns) in names {
                    listed.update(name, |known| known.dns = dns.clone());
                }
            }
            DomainChange::Issued { name, certificate, intermediates } => {
                listed.limit_recovers_at = after_order;
                listed
                    .intermediates
                    .entry(certificate.intermediates)
                    .or_insert_with(|| Arc::clone(intermediates));
                listed.update(name, |known| {
                    known.certificate = Some(certificate.clone());
                    known.failure = None;
                });
            }
            DomainChange::OrderFailed { name, failure, pauses } => {
                listed.limit_recovers_at = after_order;
                if *pauses {
                    listed.paused_until = at + PAUSE;
                }
                listed.update(name, |known| known.failure = Some(Box::new(failure.clone())));
            }
            DomainChange::Schedule { name, renew_at } => listed.update(name, |known| {
                // A renewal that is due may be an operator's, which the CA's opinion must not postpone.
                if let Some(certificate) = known.certificate.as_mut().filter(|had| at < had.renew_at) {
                    certificate.renew_at = *renew_at;
                }
            }),
            DomainChange::Listed(_) | DomainChange::Drop { .. } | DomainChange::CreateKey { .. } => {}
        }
        Ok(())
    }
}

impl ListedDomains {
    fn update(&mut self, name: &str, change: impl FnOnce(&mut ListedName)) {
        if let Some(known) = self.names.get_mut(name) {
            change(Arc::make_mut(known));
        }
    }

    /// Ends every back-off. With `replaces_keys`, also makes every certificate due, with a new key.
    pub(super) fn renew(&mut self, replaces_keys: bool, at: Timestamp) {
        self.version += 1;
        self.paused_until = at;
        self.key.take_if(|_| replaces_keys);
        for known in self.names.values_mut().map(Arc::make_mut) {
            if let Some(failure) = &mut known.failure {
                failure.retry_at = failure.not_before.map_or(at, |asked| asked.max(at));
            }
            if let Some(certificate) = known.certificate.as_mut().filter(|_| replaces_keys) {
                certificate.renew_at = at;
            }
        }
    }

    /// Drops the certificates whose keys are lost, so that they are ordered again.
    pub(super) fn keep_keys(&mut self, opens: impl Fn(KeyId) -> bool) {
        self.version += 1;
        self.key.take_if(|(key, _)| !opens(*key));
        for known in self.names.values_mut() {
            if known.certificate.as_ref().is_some_and(|certificate| !opens(certificate.key)) {
                Arc::make_mut(known).certificate = None;
            }
        }
    }
}
