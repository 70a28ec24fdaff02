//! Decides which certificate each domain is served with, and what the leader has to ask a CA for.

pub mod schedule;

use crate::spec::{Acme, Proxy, is_wildcard};
use crate::state::app::App;
use crate::state::app::https::{Https, Issued, Request, SiteCertificate};
use jiff::Timestamp;

/// A single failure is often transient, so webhooks hear of a domain only after this many.
const FAILURES_TO_ALERT: u32 = 3;

/// One domain of an app that uses HTTPS.
#[derive(Clone, Copy, Debug)]
pub struct Domain<'a> {
    /// May be a wildcard.
    pub name: &'a str,
    /// What the proxy serves. It has expired only if there is no other.
    pub served: Option<&'a SiteCertificate>,
    pub is_own: bool,
    /// Set if relupd is responsible for getting a certificate.
    pub acme: Option<&'a Acme>,
    pub issued: Option<&'a Issued>,
    pub request: Option<&'a Request>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    CreateAccount,
    /// Create the key of the domain's next certificate.
    Request(String),
    /// Place an order, or continue the open one.
    Order(String),
    /// Ask the CA when to renew.
    Ask(String),
}

/// Empty if the app has neither automatic certificates nor its own.
#[must_use]
pub fn domains<'a>(https: &'a Https, proxy: &'a Proxy, now: Timestamp) -> Vec<Domain<'a>> {
    let own = https.own.as_deref();
    let names = match (own, &proxy.https) {
        (None, None) => return Vec::new(),
        // The certificates belong to the apps that have the rest of its domains.
        _ if !proxy.paths.is_empty() => return Vec::new(),
        (Some(own), _) if proxy.domains.is_empty() => Vec::from_iter(&own.chain.names),
        _ => Vec::from_iter(proxy.names()),
    };
    let domain = |name: &'a String| {
        let own = own.filter(|own| own.chain.covers(name));
        let is_needed = own.is_none_or(|own| schedule::is_expiring(&own.chain, now));
        // The HTTP challenge cannot prove a wildcard.
        let can_prove = |acme: &&Acme| !is_wildcard(name) || !acme.dns_command.is_empty();
        let acme = proxy.https.as_ref().filter(|acme| is_needed && can_prove(acme));
        let issued = acme.and_then(|_| https.issued.get(name)).map(AsRef::as_ref);
        let request =
            acme.and_then(|acme| https.requests.get(name).filter(|open| open.directory == acme.directory));
        let automatic = issued.map(|issued: &Issued| &issued.certificate);
        let served = automatic.filter(|automatic| now < automatic.chain.not_after).or(own).or(automatic);
        Domain { name, served, is_own: own.is_some() && served == own, acme, issued, request }
    };
    names.into_iter().map(domain).collect()
}

#[must_use]
pub fn domains_of(app: &App, now: Timestamp) -> Vec<Domain<'_>> {
    let proxy = if app.removal.is_none() { app.proxy() } else { None };
    proxy.map(|proxy| domains(&app.https, proxy, now)).unwrap_or_default()
}

/// Whether every host of the app can answer a challenge.
#[must_use]
pub fn is_deployed(app: &App) -> bool {
    let deployed = app.current.as_ref().and_then(|current| app.deployed_settings(current.settings));
    deployed.is_some_and(|spec| spec.is_behind_proxy())
}

/// At most one for each domain.
#[must_use]
pub fn duties(app: &App, now: Timestamp) -> Vec<Duty> {
    let domains = domains_of(app, now);
    if app.https.account.is_none() {
        return Vec::from_iter(
            domains.iter().any(|domain| domain.acme.is_some()).then_some(Duty::CreateAccount),
        );
    }
    if !is_deployed(app) {
        return Vec::new();
    }
    domains.iter().filter_map(|domain| domain.duty(now)).collect()
}

impl Domain<'_> {
    fn duty(&self, now: Timestamp) -> Option<Duty> {
        let (acme, name) = (self.acme?, self.name.to_owned());
        if let Some(request) = self.request {
            let waits = request.failure.as_ref().is_some_and(|failure| now < failure.retry_at);
            return (!waits).then_some(Duty::Order(name));
        }
        match self.issued.filter(|issued| issued.directory == acme.directory && now < issued.renewal.at) {
            None => Some(Duty::Request(name)),
            Some(issued) => (issued.renewal.ask_at <= now).then_some(Duty::Ask(name)),
        }
    }

    #[must_use]
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.served.is_some_and(|served| now < served.chain.not_after)
    }

    #[must_use]
    pub fn failures(&self) -> u32 {
        self.request.and_then(|request| request.failure.as_ref()).map_or(0, |failure| failure.attempts)
    }

    /// Whether its first certificate is probably seconds away.
    #[must_use]
    pub fn is_being_ordered(&self) -> bool {
        self.acme.is_some() && self.served.is_none() && self.failures() == 0
    }

    /// The end of its back-off, if relupd may shorten that. A wait that the CA has asked for must be kept.
    #[must_use]
    pub fn backs_off_until(&self, now: Timestamp) -> Option<Timestamp> {
        let failure = self.request?.failure.as_ref()?;
        let is_allowed = failure.not_before.is_none_or(|asked| asked <= now);
        (is_allowed && now < failure.retry_at).then_some(failure.retry_at)
    }

    /// Whether an operator has to act.
    #[must_use]
    pub fn needs_attention(&self, now: Timestamp) -> bool {
        let is_expiring = self.served.is_some_and(|served| schedule::is_expiring(&served.chain, now));
        self.failures() >= FAILURES_TO_ALERT || (is_expiring && (self.acme.is_none() || self.failures() > 0))
    }
}

impl Duty {
    #[must_use]
    pub fn domain(&self) -> Option<&str> {
        match self {
            Self::CreateAccount => None,
            Self::Request(domain) | Self::Order(domain) | Self::Ask(domain) => Some(domain),
        }
    }
}
