//! Talks to an ACME CA (RFC 8555). Each step follows from the order's status, so any node can continue an order.

use super::transport::{Head, Transport};
use crate::health::probe::innermost;
use data_encoding::BASE64URL_NOPAD;
use http::StatusCode;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier,
    Key, NewOrder, Order, OrderStatus, Problem,
};
use jiff::{SignedDuration, Timestamp};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use relupd_core::https::schedule::Advice;
use relupd_core::message::escaped;
use relupd_core::spec::is_wildcard;
use relupd_core::state::app::https::Chain;
use relupd_core::words::is_display_control;
use relupd_core::{Message, message};
use relupd_sys::clock::monotonic;
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use std::collections::BTreeSet;
use std::time::Duration;

const FIRST_POLL: Duration = Duration::from_secs(1);
const LONGEST_POLL: Duration = Duration::from_secs(8);

/// An order that takes longer is continued after a back-off.
const PATIENCE: Duration = Duration::from_secs(90);

const MAX_DETAIL_CHARACTERS: usize = 400;

/// Why an attempt has failed.
#[derive(Debug)]
pub(super) struct Setback {
    pub(super) reason: Message,
    pub(super) retry_after: Option<SignedDuration>,
    pub(super) kind: SetbackKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetbackKind {
    /// The order may still succeed.
    Interrupted,
    /// The CA no longer has the order.
    Gone,
    /// The order has failed, usually because the CA could not reach the domain.
    Invalid,
}

impl Setback {
    pub(super) const fn new(kind: SetbackKind, reason: Message) -> Self {
        Self { reason, retry_after: None, kind }
    }
}

pub(super) struct Ca {
    account: Account,
    transport: Transport,
}

/// The thumbprint of a P-256 key (RFC 7638).
pub(super) fn thumbprint(key: &KeyPair) -> String {
    let (x, y) = key.public_key_raw()[1..].split_at(32);
    let [x, y] = [x, y].map(|coordinate| BASE64URL_NOPAD.encode(coordinate));
    let key = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
    BASE64URL_NOPAD.encode(digest(&SHA256, key.as_bytes()).as_ref())
}

impl Ca {
    /// Finds the account of this key. The first call creates it, and agrees to the CA's terms.
    pub(super) async fn connect(directory: &str, key: &KeyPair) -> Result<Self, Setback> {
        let transport = Transport::new().map_err(|error| setback(None, &Error::Other(error.into())))?;
        let der = PrivatePkcs8KeyDer::from(key.serialize_der());
        let key = Key::from_pkcs8_der(der.clone_key()).map_err(|error| setback(None, &error))?;
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        match builder.create_from_key((key, der.into()), directory.to_owned()).await {
            Ok((account, _)) => Ok(Self { account, transport }),
            Err(error) => Err(setback(transport.last(), &error)),
        }
    }

    /// Like [`Self::connect`], for an account whose [URL](Self::account_url) is known.
    pub(super) async fn reconnect(directory: &str, key: &KeyPair, url: String) -> Result<Self, Setback> {
        Self::with_account(directory, key.serialize_der().into(), url).await
    }

    pub(super) fn account_url(&self) -> &str {
        self.account.id()
    }

    /// For renewal information, which needs no account.
    pub(super) async fn anonymous(directory: &str) -> Result<Self, Setback> {
        let (_, unused) = Key::generate_pkcs8().map_err(|error| setback(None, &error))?;
        Self::with_account(directory, unused, String::new()).await
    }

    async fn with_account(
        directory: &str,
        key: PrivatePkcs8KeyDer<'static>,
        url: String,
    ) -> Result<Self, Setback> {
        let transport = Transport::new().map_err(|error| setback(None, &Error::Other(error.into())))?;
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        let account = builder.from_parts(url, key, directory.to_owned()).await;
        Ok(Self { account: account.map_err(|error| setback(transport.last(), &error))?, transport })
    }

    /// Places an order. A CA exempts it from its limits if it names the certificate that it `replaces`.
    pub(super) async fn place(
        &self,
        domain: &str,
        profile: Option<&str>,
        replaces: Option<&Chain>,
    ) -> Result<Order, Setback> {
        let names = [Identifier::Dns(domain.to_owned())];
        if let Some(profile) = profile {
            let offered = self.account.profiles().map(|offered| offered.name).collect();
            check_profile(profile, &offered)
                .map_err(|reason| Setback::new(SetbackKind::Interrupted, reason))?;
        }
        let new_order = || match profile {
            Some(profile) => NewOrder::new(&names).profile(profile),
            None => NewOrder::new(&names),
        };
        if let Some(replaces) = replaces.and_then(identifier) {
            match self.account.new_order(&new_order().replaces(replaces)).await {
                Ok(order) => return Ok(order),
                Err(error) if self.is_transient() => return Err(self.setback(&error)),
                // The CA does not support that, or does not accept it from this account.
                Err(_) => {}
            }
        }
        self.account.new_order(&new_order()).await.map_err(|error| self.setback(&error))
    }

    pub(super) async fn resume(&self, url: &str) -> Result<Order, Setback> {
        self.account.order(url.to_owned()).await.map_err(|error| {
            let status = self.transport.last().map(|head| head.status);
            let is_gone = status == Some(StatusCode::NOT_FOUND)
                || (matches!(error, Error::Api(_))
                    && matches!(status, Some(StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED)));
            Setback {
                kind: if is_gone { SetbackKind::Gone } else { SetbackKind::Interrupted },
                ..self.setback(&error)
            }
        })
    }

    /// The content of the TXT record that proves a wildcard. `None` if the CA needs no proof any more.
    pub(super) async fn dns_value(&self, order: &mut Order) -> Result<Option<String>, Setback> {
        if order.state().status != OrderStatus::Pending {
            return Ok(None);
        }
        let mut authorizations = order.authorizations();
        let Some(authorization) = authorizations.next().await else { return Ok(None) };
        let mut authorization = authorization.map_err(|error| self.setback(&error))?;
        if authorization.status != AuthorizationStatus::Pending {
            return Ok(None);
        }
        Ok(authorization
            .challenge(ChallengeType::Dns01)
            .map(|challenge| challenge.key_authorization().dns_value()))
    }

    /// Returns the chain. The TXT record of a wildcard must be visible.
    pub(super) async fn complete(
        &self,
        mut order: Order,
        domain: &str,
        key: &KeyPair,
    ) -> Result<String, Setback> {
        let (began, mut pause) = (monotonic(), FIRST_POLL);
        let failed = |error| self.setback(&error);
        if order.state().status == OrderStatus::Pending
            && let Err(error) = accept_challenges(&mut order, domain).await
            && !is_failed_validation(self.transport.last(), &error)
        {
            return Err(failed(error));
        }
        loop {
            match order.state().status {
                OrderStatus::Pending | OrderStatus::Processing => {}
                OrderStatus::Ready => {
                    order.finalize_csr(&request(domain, key).map_err(failed)?).await.map_err(failed)?
                }
                OrderStatus::Valid => {
                    return Ok(order.certificate().await.map_err(failed)?.unwrap_or_default());
                }
                OrderStatus::Invalid => {
                    return Err(Setback::new(SetbackKind::Invalid, refusal(&mut order).await));
                }
            }
            if order.state().status == OrderStatus::Valid {
                continue;
            }
            let retry_after = self.transport.last().and_then(|head| head.retry_after);
            let wait = retry_after.map_or(pause, |asked| asked.unsigned_abs().max(pause));
            if monotonic().since(began) + wait > PATIENCE {
                let reason = message!("the CA is still working on the order");
                return Err(Setback { reason, retry_after, kind: SetbackKind::Interrupted });
            }
            tokio::time::sleep(wait).await;
            pause = (pause * 3 / 2).min(LONGEST_POLL);
            order.refresh().await.map_err(failed)?;
        }
    }

    pub(super) async fn advice(&self, chain: &Chain) -> Advice {
        let Some(identifier) = identifier(chain) else { return Advice::NotOffered };
        match self.account.renewal_info(&identifier).await {
            Ok((info, ask_again)) => {
                let [start, end] = [info.suggested_window.start, info.suggested_window.end]
                    .map(|time| Timestamp::from_second(time.unix_timestamp()).unwrap_or_default());
                Advice::Window { window: start..end, ask_again: ask_again.try_into().unwrap_or_default() }
            }
            Err(Error::Unsupported(_)) => Advice::NotOffered,
            Err(error) => Advice::Unavailable { retry_after: self.setback(&error).retry_after },
        }
    }

    /// Whether the last request may succeed later as it is.
    fn is_transient(&self) -> bool {
        let status = self.transport.last().map(|head| head.status);
        status.is_none_or(|status| status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS)
    }

    fn setback(&self, error: &Error) -> Setback {
        setback(self.transport.last(), error)
    }
}

/// Fails unless the CA offers this profile. One that knows no profiles would ignore it, and issue another certificate.
fn check_profile(profile: &str, offered: &BTreeSet<&str>) -> Result<(), Message> {
    if offered.contains(profile) {
        return Ok(());
    }
    let others = if offered.is_empty() {
        "none".to_owned()
    } else {
        Vec::from_iter(offered.iter().copied()).join(", ")
    };
    Err(message!(
        "the CA does not offer the profile {profile}; it offers {}", shortened(&others);
        hint: "change or remove `profile` in [proxy.https]"
    ))
}

/// Every host can answer over HTTP already, because the answer depends only on the account.
async fn accept_challenges(order: &mut Order, domain: &str) -> Result<(), Error> {
    let (kind, name) = match is_wildcard(domain) {
        true => (ChallengeType::Dns01, "the challenge dns-01"),
        false => (ChallengeType::Http01, "the challenge http-01"),
    };
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let mut challenge = authorization.challenge(kind.clone()).ok_or(Error::Unsupported(name))?;
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
    }
    Ok(())
}

/// A fast CA has already tried the challenge when it responds. The library returns its problem like that of a refused
/// request, but the request has succeeded, and the order's status tells what follows.
fn is_failed_validation(head: Option<Head>, error: &Error) -> bool {
    matches!(error, Error::Api(_)) && head.is_some_and(|head| head.status.is_success())
}

fn request(domain: &str, key: &KeyPair) -> Result<Vec<u8>, Error> {
    let failed = |error: rcgen::Error| Error::Other(error.into());
    let mut params = CertificateParams::new([domain.to_owned()]).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(key).map_err(failed)?.der().to_vec())
}

fn identifier(chain: &Chain) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(chain.pem.as_bytes()).ok()?;
    CertificateIdentifier::try_from(&leaf).ok().map(CertificateIdentifier::into_owned)
}

/// The reason is usually in a challenge, not in the order.
async fn refusal(order: &mut Order) -> Message {
    let mut problem = order.state().error.clone();
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        problem = authorization.challenges.iter().find_map(|challenge| challenge.error.clone()).or(problem);
    }
    let reason = problem.as_ref().map_or_else(|| "the order has expired".to_owned(), detail);
    message!("the CA could not validate the domain: {reason}")
}

fn setback(head: Option<Head>, error: &Error) -> Setback {
    let refused = head.filter(|head| !head.status.is_success());
    let reason = match (error, refused, head) {
        (Error::Api(problem), ..) => message!("the CA refused: {}", detail(problem)),
        (_, Some(head), _) => message!("the CA responded with {}", head.status),
        (_, None, Some(_)) => message!(
            "cannot use the CA's response: {}", shortened(&error.to_string());
            hint: "check that `directory` is the URL of an ACME directory"
        ),
        (_, None, None) => message!(
            "cannot reach the CA: {}", shortened(&innermost(error));
            hint: "every voter needs DNS, outgoing HTTPS, and the package ca-certificates"
        ),
    };
    Setback { reason, retry_after: refused.and_then(|head| head.retry_after), kind: SetbackKind::Interrupted }
}

fn detail(problem: &Problem) -> String {
    shortened(problem.detail.as_deref().or(problem.r#type.as_deref()).unwrap_or("no reason given"))
}

/// A CA's text may quote whatever server the domain points to.
fn shortened(text: &str) -> String {
    let plain = text.chars().map(|c| if c.is_control() || is_display_control(c) { ' ' } else { c });
    escaped(&plain.take(MAX_DETAIL_CHARACTERS).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_must_be_one_that_the_ca_offers() {
        let offered = BTreeSet::from(["classic", "shortlived"]);
        check_profile("shortlived", &offered).unwrap();
        assert!(
            check_profile("short", &offered).unwrap_err().text.ends_with("it offers classic, shortlived")
        );
        assert!(check_profile("short", &BTreeSet::new()).unwrap_err().text.ends_with("it offers none"));
    }

    #[test]
    fn a_problem_in_a_successful_response_is_a_failed_validation() {
        let problem = || Error::Api(serde_json::from_str(r#"{"detail":"connection refused"}"#).unwrap());
        let head = |status| Some(Head { status, retry_after: None });
        assert!(is_failed_validation(head(StatusCode::OK), &problem()));
        assert!(!is_failed_validation(head(StatusCode::TOO_MANY_REQUESTS), &problem()));
        assert!(!is_failed_validation(head(StatusCode::OK), &Error::Unsupported("the challenge http-01")));
        assert!(!is_failed_validation(None, &problem()));
    }
}
