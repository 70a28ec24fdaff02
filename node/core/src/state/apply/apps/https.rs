//! Applies changes to an app's certificates.

use crate::ids::{AppName, NodeId};
use crate::state::app::App;
use crate::state::app::https::{
    Account, Https, HttpsChange, HttpsEvent, Issued, KEYS, KeyId, Renewal, Request, SealedKey,
    SiteCertificate,
};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::rejection::Rejection;
use crate::state::secret::{SecretOrigin, SecretVersion};
use crate::state::{ClusterState, Outcome};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

impl ClusterState {
    pub(in crate::state) fn change_https(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        change: &HttpsChange,
    ) -> Outcome {
        // Each new key comes with an event, so no other key or secret gets this number.
        let new_key = self.next.event;
        let app = self.apps.get_mut(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))?;
        let event = changed(Arc::make_mut(&mut app.https), change, new_key, context.at)?;
        if let HttpsChange::CreateAccount { key, .. }
        | HttpsChange::Request { key, .. }
        | HttpsChange::SetOwn { key, .. } = change
        {
            app.store_https_key(new_key, key, context.at);
        }
        if let HttpsChange::Renew { replaces_keys } = change
            && !app.listed.is_unused()
        {
            Arc::make_mut(&mut app.listed).renew(*replaces_keys, context.at);
        }
        app.forget_certificates(context.at);
        if let Some(event) = event {
            self.add_event(context, About::app(name), EventDetail::Https(event));
        }
        DONE
    }
}

/// Changes nothing if it fails.
fn changed(
    https: &mut Https,
    change: &HttpsChange,
    new_key: KeyId,
    at: Timestamp,
) -> Result<Option<HttpsEvent>, Rejection> {
    Ok(match change.clone() {
        HttpsChange::CreateAccount { .. } if https.account.is_some() => return Err(Rejection::KeysChanged),
        HttpsChange::CreateAccount { thumbprint, .. } => {
            https.account = Some(Account { key: new_key, thumbprint });
            Some(HttpsEvent::AccountCreated)
        }
        HttpsChange::Request { domain, directory, .. } => {
            let request = Request { directory, key: new_key, order: None, warning: None, failure: None };
            https.requests.insert(domain.clone(), request);
            Some(HttpsEvent::Requested { domain })
        }
        HttpsChange::Order { domain, key, url, warning } => {
            let request =
                request_of(https, &domain, |request| request.key == key && request.order.is_none())?;
            (request.order, request.warning) = (Some(url), warning);
            None
        }
        HttpsChange::Issue { domain, key, chain, renew_at } => {
            let directory = request_of(https, &domain, |request| request.key == key)?.directory.clone();
            let (not_after, renewal) = (chain.not_after, Renewal { at: renew_at, ask_at: at });
            let issued = Issued { certificate: SiteCertificate { chain, key }, directory, at, renewal };
            https.requests.remove(&domain);
            https.issued.insert(domain.clone(), Arc::new(issued));
            Some(HttpsEvent::Issued { domain, not_after })
        }
        HttpsChange::Fail { domain, order, request: failed } => {
            let request =
                request_of(https, &domain, |request| request.key == failed.key && request.order == order)?;
            // A domain may fail for months, and must not evict the other events.
            let first = if request.failure.is_none() { failed.failure.clone() } else { None };
            *request = failed;
            first.map(|failure| HttpsEvent::Failed { domain, reason: failure.reason })
        }
        HttpsChange::Schedule { domain, key, renewal } => {
            // A renewal that is due may be an operator's, which the CA's opinion must not postpone.
            let issued = https.issued.get_mut(&domain);
            let issued = issued.filter(|issued| issued.certificate.key == key && issued.renewal.at > at);
            Arc::make_mut(issued.ok_or(Rejection::KeysChanged)?).renewal = renewal;
            None
        }
        HttpsChange::SetOwn { chain, .. } => {
            let not_after = chain.not_after;
            https.own = Some(Arc::new(SiteCertificate { chain, key: new_key }));
            Some(HttpsEvent::OwnSet { not_after })
        }
        HttpsChange::RemoveOwn => https.own.take().map(|_| HttpsEvent::OwnRemoved),
        HttpsChange::Renew { replaces_keys } => {
            renew(https, replaces_keys, at);
            Some(HttpsEvent::RenewalRequested)
        }
    })
}

fn request_of<'h>(
    https: &'h mut Https,
    domain: &str,
    is_expected: impl Fn(&Request) -> bool,
) -> Result<&'h mut Request, Rejection> {
    https.requests.get_mut(domain).filter(|request| is_expected(request)).ok_or(Rejection::KeysChanged)
}

fn renew(https: &mut Https, replaces_keys: bool, at: Timestamp) {
    if replaces_keys {
        https.account = None;
        https.requests.clear();
    }
    for failure in https.requests.values_mut().filter_map(|request| request.failure.as_mut()) {
        failure.retry_at = failure.not_before.map_or(at, |asked| asked.max(at));
    }
    for issued in https.issued.values_mut() {
        let renewal = &mut Arc::make_mut(issued).renewal;
        *renewal = Renewal { at: if replaces_keys { at } else { renewal.at }, ask_at: at };
    }
}

impl App {
    pub(super) fn store_https_key(&mut self, number: KeyId, key: &SealedKey, set_at: Timestamp) {
        let SealedKey { value, keys } = key.clone();
        let sealed = SecretVersion {
            value,
            keys,
            set_at,
            former_readers: BTreeSet::new(),
            origin: SecretOrigin::Operator,
        };
        self.secrets.entry(KEYS.to_owned()).or_default().insert(number, Arc::new(sealed));
    }

    /// A domain that has left the spec keeps its certificate until that expires, because CAs limit how often they issue
    /// the same one.
    fn forget_certificates(&mut self, now: Timestamp) {
        let domains = BTreeSet::from_iter(self.proxy().into_iter().flat_map(|proxy| proxy.names().cloned()));
        let https = Arc::make_mut(&mut self.https);
        https
            .issued
            .retain(|domain, issued| domains.contains(domain) || now < issued.certificate.chain.not_after);
        https.requests.retain(|domain, _| domains.contains(domain));
        self.forget_secrets();
    }

    /// Drops whatever has a key that this node cannot unseal. Automatic certificates are then ordered again.
    pub(in crate::state) fn forget_unreadable_keys(&mut self, node: NodeId) {
        let stored = self.secrets.get(KEYS);
        let opens =
            |key: KeyId| stored.and_then(|all| all.get(&key)).is_some_and(|one| one.keys.contains_key(&node));
        let https = Arc::make_mut(&mut self.https);
        https.account.take_if(|account| !opens(account.key));
        https.own.take_if(|own| !opens(own.key));
        https.issued.retain(|_, issued| opens(issued.certificate.key));
        https.requests.retain(|_, request| opens(request.key));
        if !self.listed.is_unused() {
            Arc::make_mut(&mut self.listed).keep_keys(opens);
        }
    }
}
