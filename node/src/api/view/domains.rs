//! The domains of an app, and the notes on its list and its paths.

use super::certificates::certificates;
use super::time;
use jiff::{SignedDuration, Timestamp};
use relupd_core::listed::{GRACE, MAX_NAMES, SpecClaims, orders};
use relupd_core::spec::Proxy;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::listed::{DnsState, ListedName};
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use std::collections::BTreeMap;

/// A list that fails for a shorter time, as during a restart, is not worth a note in `status`.
const TOLERATED_FAILURE: SignedDuration = SignedDuration::from_mins(2);

/// A single failed order is often transient.
const FAILURES_TO_NOTE: u32 = 3;

/// The spec's names, then the listed ones, then the refused ones. `dns` has the states of the spec's.
pub(crate) fn domains(
    state: &ClusterState,
    app: &App,
    dns: &BTreeMap<String, DnsState>,
    now: Timestamp,
) -> Vec<v1::Domain> {
    let base = |name: &str, state: v1::DomainState| v1::Domain {
        name: name.to_owned(),
        app: app.name().to_string(),
        state: state.into(),
        ..v1::Domain::default()
    };
    let refused =
        |name: &str, text: String| v1::Domain { listed: true, text, ..base(name, v1::DomainState::Refused) };
    let certificates =
        BTreeMap::from_iter(certificates(app, now).into_iter().map(|one| (one.domain.clone(), one)));
    let mut all = Vec::new();
    for (proxy, name) in
        app.proxy().into_iter().flat_map(|proxy| proxy.names().map(move |name| (proxy, name)))
    {
        let mut domain = base(name, v1::DomainState::Served);
        domain.paths = proxy.paths.iter().cloned().collect();
        set_dns(&mut domain, dns.get(name).unwrap_or(&DnsState::Unchecked));
        if let Some(certificate) = certificates.get(name) {
            set_certificate(&mut domain, certificate);
        }
        all.push(domain);
    }
    let claims = SpecClaims::of(state);
    for (name, known) in &app.listed.names {
        if let Some(owner) = claims.against(app.name(), name) {
            all.push(refused(name, format!("it belongs to app {owner}")));
        } else if !is_in_spec(app, name) {
            let mut domain = base(name, v1::DomainState::Served);
            describe_listed(&mut domain, app, known, &certificates, now);
            all.push(domain);
        }
    }
    all.extend(app.listed.refused.entries.iter().map(|(name, reason)| refused(name, reason.clone())));
    all
}

/// Such a name is served whether or not the app lists it.
pub(crate) fn is_in_spec(app: &App, name: &str) -> bool {
    app.proxy().is_some_and(|proxy| proxy.names().any(|own| own == name))
}

fn describe_listed(
    domain: &mut v1::Domain,
    app: &App,
    known: &ListedName,
    of_spec: &BTreeMap<String, v1::SiteCertificate>,
    now: Timestamp,
) {
    domain.listed = true;
    if let Some(since) = known.absent_since {
        domain.set_state(v1::DomainState::Absent);
        domain.drops_at = Some(time(since + GRACE));
    }
    set_dns(domain, &known.dns);
    let Some(acme) = app.proxy().and_then(|proxy| proxy.https.as_ref()) else { return };
    if orders::is_certified_by_spec(app, &domain.name)
        && let Some(wildcard) =
            relupd_core::spec::wildcard_of(&domain.name).and_then(|name| of_spec.get(&name))
    {
        return set_certificate(domain, wildcard);
    }
    domain.set_certificate(match &known.certificate {
        Some(certificate) if now < certificate.not_after => v1::CertificateState::Valid,
        Some(_) => v1::CertificateState::Expired,
        None => v1::CertificateState::Pending,
    });
    domain.expires_at = known.certificate.as_ref().map(|certificate| time(certificate.not_after));
    domain.renews_at = known.certificate.as_ref().map(|certificate| time(certificate.renew_at));
    if !known.dns.is_ready() {
        return;
    }
    if let Some(failure) = &known.failure {
        domain.renews_at = Some(time(failure.retry_at));
        domain.text.clone_from(&failure.reason);
    } else if known.certificate.is_none() && orders::orders_left(&app.listed, acme, now) == 0 {
        domain.text = "it waits for the CA's limit on orders".to_owned();
    }
}

fn set_dns(domain: &mut v1::Domain, dns: &DnsState) {
    domain.set_dns(match dns {
        DnsState::Unchecked => v1::DnsState::Unchecked,
        DnsState::Ready => v1::DnsState::Ready,
        DnsState::Missing => v1::DnsState::Missing,
        DnsState::Elsewhere(_) => v1::DnsState::Elsewhere,
    });
    if let DnsState::Elsewhere(reason) = dns {
        domain.text.clone_from(reason);
    }
}

fn set_certificate(domain: &mut v1::Domain, certificate: &v1::SiteCertificate) {
    domain.certificate = certificate.state;
    domain.expires_at = certificate.expires_at;
    domain.renews_at = certificate.retry_at.or(certificate.renews_at);
    if domain.text.is_empty() && domain.dns() != v1::DnsState::Missing {
        domain.text.clone_from(&certificate.error);
    }
}

/// Why the last poll of the app's list has failed.
pub(crate) fn list_failure(app: &App) -> Option<Message> {
    let failure = app.listed.failure.as_ref()?;
    let context =
        format!("app {} has not listed its domains since {}", app.name(), failure.since.strftime("%F %TZ"));
    Some(Message::from_line(&failure.reason).context(context))
}

/// What the app's own team has to act on. A customer's DNS record is not among that.
pub(crate) fn list_notes(state: &ClusterState, app: &App, now: Timestamp) -> Vec<Message> {
    let (name, listed) = (app.name(), &app.listed);
    let mut notes = Vec::from_iter(without_host(state, app));
    if listed.refused.beyond_limit > 0 {
        notes.push(message!(
            "app {name} lists {} more than the cluster's limit of {MAX_NAMES} names, and those are not served",
            listed.refused.beyond_limit;
            hint: "list fewer names; `relupctl domains {name} --drop-absent` makes room at once for those that are gone"
        ));
    }
    let names = Vec::from_iter(listed.names.iter().filter(|(name, _)| !is_in_spec(app, name)));
    let absent = Vec::from_iter(names.iter().filter_map(|(_, known)| known.absent_since));
    if let Some(first) = absent.iter().min().filter(|_| absent.len() > 1 && absent.len() * 2 > names.len()) {
        let has_key = app.proxy().is_some_and(|proxy| proxy.domains_from.is_some());
        let check = if has_key { "check the app's list" } else { "its spec has no `proxy.domains_from`" };
        notes.push(message!(
            "app {name} no longer lists {} of its {} domains, and relupd drops the first at {}",
            absent.len(), names.len(), (*first + GRACE).strftime("%F %TZ");
            hint: "{check}; if that is right, run `relupctl domains {name} --drop-absent`"
        ));
    }
    let is_failing = |known: &ListedName| {
        let is_unprotected = known.certificate.as_ref().is_none_or(|certificate| certificate.renew_at <= now);
        known.dns.is_ready()
            && is_unprotected
            && known.failure.as_ref().is_some_and(|failure| failure.attempts >= FAILURES_TO_NOTE)
    };
    let failing = listed.names.values().filter(|known| is_failing(known)).count();
    if failing > 0 {
        notes.push(message!(
            "the CA issues no certificate for {failing} of the domains that app {name} lists, although they point to the cluster";
            hint: "see `relupctl domains {name}`"
        ));
    }
    notes
}

/// The notes for `status`.
pub(super) fn notes(state: &ClusterState, app: &App, now: Timestamp) -> Vec<Message> {
    let is_lasting = app
        .listed
        .failure
        .as_ref()
        .is_some_and(|failure| now.duration_since(failure.since) >= TOLERATED_FAILURE);
    let failure = list_failure(app).filter(|_| is_lasting && app.running);
    failure.into_iter().chain(list_notes(state, app, now)).collect()
}

/// Reports a domain on which the app has paths, but no other app has the rest.
fn without_host(state: &ClusterState, app: &App) -> Option<Message> {
    let guest = app.proxy().filter(|proxy| !proxy.paths.is_empty())?;
    let hosts =
        Vec::from_iter(state.apps.values().filter_map(App::proxy).filter(|proxy| proxy.paths.is_empty()));
    let has = |host: &Proxy, domain: &str| host.domains.is_empty() || host.serves(domain);
    let is_served = |domain: &&String| {
        hosts.iter().any(|host| has(host, domain)) || state.app_that_lists(domain).is_some()
    };
    let domain = guest.domains.iter().find(|domain| !is_served(domain))?;
    Some(message!(
        "app {} has paths on {domain}, but no app has the rest of it, so it has no certificate either", app.name();
        hint: "add it to `domains` of another app, or remove `paths`"
    ))
}
