//! The certificates of an app's domains.

use super::time;
use crate::https::trust::{host_roots, is_trusted};
use jiff::Timestamp;
use relupd_core::https::{self, Domain};
use relupd_core::spec::is_wildcard;
use relupd_core::state::app::App;
use relupd_core::{Message, message};
use relupd_proto::api::v1;

pub(super) fn certificates(app: &App, now: Timestamp) -> Vec<v1::SiteCertificate> {
    let is_own_trusted =
        app.https.own.as_ref().is_some_and(|own| is_trusted(&own.chain, &host_roots(now), now));
    let view = |domain: Domain<'_>| {
        let chain = domain.served.map(|served| &served.chain);
        let failure = domain.request.and_then(|request| request.failure.as_ref());
        let state = match (domain.is_valid(now), chain, domain.acme) {
            (true, ..) => v1::CertificateState::Valid,
            (false, Some(_), _) => v1::CertificateState::Expired,
            (false, None, Some(_)) => v1::CertificateState::Pending,
            (false, None, None) => v1::CertificateState::Missing,
        };
        v1::SiteCertificate {
            domain: domain.name.to_owned(),
            state: state.into(),
            own: domain.is_own,
            untrusted: domain.is_own && domain.is_valid(now) && !is_own_trusted,
            issuer: chain.map(|chain| chain.issuer.clone()).unwrap_or_default(),
            expires_at: chain.map(|chain| time(chain.not_after)),
            renews_at: domain.issued.map(|issued| time(issued.renewal.at)),
            error: failure.map(|failure| failure.reason.clone()).unwrap_or_default(),
            retry_at: failure.map(|failure| time(failure.retry_at)),
            text: problem(app, &domain, now).map(|problem| problem.line()).unwrap_or_default(),
        }
    };
    https::domains_of(app, now).into_iter().map(view).collect()
}

pub(super) fn notes(app: &App, now: Timestamp) -> Vec<Message> {
    https::domains_of(app, now).iter().filter_map(|domain| problem(app, domain, now)).collect()
}

fn problem(app: &App, domain: &Domain<'_>, now: Timestamp) -> Option<Message> {
    let (name, app_name) = (domain.name, app.name());
    let expiry = domain.served.map(|served| {
        let at = served.chain.not_after;
        format!("{} at {}", if now < at { "expires" } else { "expired" }, at.strftime("%F %TZ"))
    });
    if domain.acme.is_none() {
        let otherwise = if is_wildcard(name) {
            "or set `https.dns_command` in [proxy]"
        } else {
            "or turn on `https` in [proxy]"
        };
        let set = format!(
            "run `relupctl app certificate set {app_name} --certificate FILE --key FILE`, {otherwise}"
        );
        let problem = match expiry {
            Some(expiry) => {
                domain.needs_attention(now).then(|| message!("the certificate for {name} {expiry}"))?
            }
            None => message!("there is no certificate for {name}"),
        };
        return Some(problem.with_hint(set));
    }
    let warning = domain.request.and_then(|request| request.warning.as_deref()).map(Message::from_line);
    let subject = match expiry {
        Some(expiry) => format!("the certificate for {name} {expiry}, and is not renewed yet"),
        None => format!("the certificate for {name} is pending"),
    };
    let Some(failure) = domain.request.and_then(|request| request.failure.as_ref()) else {
        let waits = match https::is_deployed(app) {
            true => "the order is in progress",
            false => "it is ordered once the app is deployed behind the proxy",
        };
        let why = Message::join(warning.into_iter().chain([waits.into()]), "; ");
        return (!domain.is_valid(now)).then(|| why.context(subject));
    };
    let later = message!("relupd tries again at {}", failure.retry_at.strftime("%F %TZ"));
    let retry = match failure.not_before {
        _ if failure.retry_at <= now => message!("relupd is trying again"),
        Some(asked) if now < asked => later,
        _ => later.with_hint(format!("to try now, run `relupctl app certificate renew {app_name}`")),
    };
    let parts = warning.into_iter().chain([Message::from_line(&failure.reason), retry]);
    Some(Message::join(parts, "; ").context(subject))
}
