//! Carries out one duty, and records its result.

use super::acme::{Ca, Setback, SetbackKind, thumbprint};
use super::dns_command::DnsCommand;
use super::dns_record::DnsRecord;
use super::{pem, reachability};
use crate::cluster::{Cluster, SecretKeeper};
use crate::query::QueryRouter;
use instant_acme::Order;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};
use relupd_core::https::schedule::{self, Advice};
use relupd_core::https::{self, Domain, Duty};
use relupd_core::ids::AppName;
use relupd_core::spec::is_wildcard;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::app::https::{Account, Chain, HttpsChange, Issued, KeyId, Request, SealedKey};
use relupd_core::state::command::Command;
use relupd_core::{Message, causes, message};
use relupd_net::membership::GossipView;
use relupd_sys::clock::wall;
use relupd_sys::failure::LogFailure as _;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// An order that neither fails nor finishes is replaced after this many, which takes about two hours.
const ATTEMPTS_PER_ORDER: u32 = 8;

pub(crate) struct Issuer {
    pub(super) cluster: Cluster,
    secrets: SecretKeeper,
    hosts: QueryRouter,
    gossip: watch::Receiver<Arc<GossipView>>,
    /// Each new key changes the epoch that the next one is fenced with.
    pub(super) sealing: Mutex<()>,
}

/// What an attempt has found out so far.
struct Attempt<'a> {
    app: &'a App,
    domain: &'a Domain<'a>,
    request: Request,
}

impl Issuer {
    pub(crate) fn new(
        cluster: Cluster,
        secrets: SecretKeeper,
        hosts: QueryRouter,
        gossip: watch::Receiver<Arc<GossipView>>,
    ) -> Self {
        Self { cluster, secrets, hosts, gossip, sealing: Mutex::new(()) }
    }

    /// Fails only if it could not record a result.
    pub(super) async fn perform(&self, name: &AppName, duty: &Duty) -> Result<(), Message> {
        let creates_key = matches!(duty, Duty::CreateAccount | Duty::Request(_));
        let _turn = if creates_key { Some(self.sealing.lock().await) } else { None };
        // A new leader may not have applied the last one's order yet, and one without a quorum could record nothing.
        self.cluster.read_barrier().await.map_err(|error| Message::of(&error))?;
        let (state, now) = (self.cluster.state(), wall());
        let Some(app) = state.apps.get(name).filter(|app| https::duties(app, now).contains(duty)) else {
            return Ok(());
        };
        let domains = https::domains_of(app, now);
        let domain = domains.iter().find(|domain| Some(domain.name) == duty.domain());
        let change = match (duty, domain, &app.https.account) {
            (Duty::Order(_), Some(domain @ Domain { request: Some(request), .. }), Some(account)) => {
                self.order(Attempt { app, domain, request: (*request).clone() }, account).await
            }
            (Duty::Ask(name), Some(Domain { issued: Some(issued), .. }), _) => ask(name, issued).await,
            _ => return self.record(state.fenced(command(app, self.new_key(&state, app, domain)?))).await,
        };
        self.record(command(app, change)).await
    }

    /// The key of the domain's next certificate, or else of the account.
    fn new_key(
        &self,
        state: &ClusterState,
        app: &App,
        domain: Option<&Domain<'_>>,
    ) -> Result<HttpsChange, Message> {
        let domain = domain.and_then(|domain| Some((domain.name, domain.acme?)));
        // Let's Encrypt asks for P-384 in certificates. The ACME client takes only P-256 for an account.
        let algorithm = if domain.is_some() { &PKCS_ECDSA_P384_SHA384 } else { &PKCS_ECDSA_P256_SHA256 };
        let pair = KeyPair::generate_for(algorithm).map_err(|error| causes(&error))?;
        let key = self.seal(state, app.name(), &pair)?;
        Ok(match domain {
            Some((domain, acme)) => {
                HttpsChange::Request { domain: domain.to_owned(), directory: acme.directory.clone(), key }
            }
            None => HttpsChange::CreateAccount { thumbprint: thumbprint(&pair), key },
        })
    }

    pub(super) fn seal(
        &self,
        state: &ClusterState,
        app: &AppName,
        key: &KeyPair,
    ) -> Result<SealedKey, Message> {
        let voters = self.cluster.raft_status().membership.voters.clone();
        SecretKeeper::seal_https_key(state, app, &key.serialize_pem(), &voters)
    }

    async fn order(&self, mut attempt: Attempt<'_>, account: &Account) -> HttpsChange {
        let (domain, key) = (attempt.domain.name.to_owned(), attempt.request.key);
        // The CA sends no request to a wildcard.
        let is_requested = !is_wildcard(&domain);
        let checked =
            if is_requested { Some(reachability::check(&domain, &account.thumbprint).await) } else { None };
        attempt.request.warning =
            checked.as_ref().and_then(|checked| checked.as_ref().err()).map(Message::line);
        // The proxies redirect to HTTPS once they have a certificate. A renewal does not change that, so it never waits.
        let is_renewal = attempt.domain.is_valid(wall());
        let cause_of_loop =
            if is_renewal || !is_requested { None } else { reachability::cause_of_loop(&domain).await };
        let obtained = if let Some(cause) = cause_of_loop {
            attempt.request.warning = Some(cause.line());
            let reason =
                message!("relupd does not order a certificate, because it would start a redirect loop");
            Err(Setback::new(SetbackKind::Interrupted, reason))
        } else {
            self.obtain(&mut attempt, account.key).await
        };
        let setback = match obtained {
            Ok(chain) => {
                tracing::info!(domain, expires = %chain.not_after, "the CA has issued a certificate");
                return HttpsChange::Issue {
                    domain,
                    key,
                    renew_at: schedule::renew_at(&chain, wall()),
                    chain,
                };
            }
            Err(setback) => setback,
        };
        let (Setback { reason, retry_after, kind }, mut request) = (setback, attempt.request);
        tracing::warn!(domain, reason = reason.line(), "cannot get a certificate; retrying later");
        let order = request.order.clone();
        let is_stuck = (attempt.domain.failures() + 1).is_multiple_of(ATTEMPTS_PER_ORDER);
        request.order.take_if(|_| kind != SetbackKind::Interrupted || is_stuck);
        if request.warning.is_none() && kind == SetbackKind::Invalid {
            request.warning = checked.and_then(Result::ok).map(|found| found.line());
        }
        request.failure =
            Some(schedule::failure(request.failure.as_ref(), reason.line(), retry_after, wall()));
        HttpsChange::Fail { domain, order, request }
    }

    /// No challenge is accepted before the order is in the state, so two leaders cannot get two certificates.
    async fn obtain(&self, attempt: &mut Attempt<'_>, account: KeyId) -> Result<Chain, Setback> {
        let Attempt { app, domain: Domain { name, issued, acme, .. }, request } = attempt;
        let (account, key) = (&self.key(app, account)?, &self.key(app, request.key)?);
        let ca = Ca::connect(&request.directory, account).await?;
        let order = match &request.order {
            Some(url) => ca.resume(url).await?,
            None => {
                let replaces = issued.filter(|issued| issued.directory == request.directory);
                let profile = acme.and_then(|acme| acme.profile.as_deref());
                let order = ca.place(name, profile, replaces.map(|issued| &issued.certificate.chain)).await?;
                let (url, warning) = (order.url().to_owned(), request.warning.clone());
                let placed = HttpsChange::Order {
                    domain: (*name).to_owned(),
                    key: request.key,
                    url: url.clone(),
                    warning,
                };
                let recorded = self.record(command(app, placed)).await;
                recorded.map_err(|error| {
                    Setback::new(SetbackKind::Interrupted, error.context("cannot record the order"))
                })?;
                request.order = Some(url);
                order
            }
        };
        let chain = match is_wildcard(name) {
            true => self.complete_by_dns(&ca, order, app, name, key).await?,
            false => ca.complete(order, name, key).await?,
        };
        usable_chain(&chain, name, key)
    }

    /// Removes the record also after a failure, because the program may have set it before it failed.
    async fn complete_by_dns(
        &self,
        ca: &Ca,
        mut order: Order,
        app: &App,
        wildcard: &str,
        key: &KeyPair,
    ) -> Result<String, Setback> {
        let Some(value) = ca.dns_value(&mut order).await? else {
            return ca.complete(order, wildcard, key).await;
        };
        let interrupted = |reason| Setback::new(SetbackKind::Interrupted, reason);
        let program = DnsCommand::new(&self.hosts, app, &self.gossip.borrow()).map_err(interrupted)?;
        let record = DnsRecord::of_wildcard(wildcard).await.map_err(interrupted)?;
        let completed = async {
            program.run("present", &record.name, &value).await.map_err(interrupted)?;
            record.wait_for(&value).await.map_err(interrupted)?;
            ca.complete(order, wildcard, key).await
        };
        let completed = completed.await;
        program
            .run("cleanup", &record.name, &value)
            .await
            .ok_or_warn("cannot remove the TXT record of a wildcard");
        completed
    }

    pub(super) fn key(&self, app: &App, key: KeyId) -> Result<KeyPair, Setback> {
        let pem = self.secrets.open_https_key(app, key);
        let pair =
            pem.and_then(|pem| KeyPair::from_pem(&pem).map_err(|_| message!("a stored key is damaged")));
        pair.map_err(|error| Setback::new(SetbackKind::Interrupted, error))
    }

    pub(super) async fn record(&self, command: Command) -> Result<(), Message> {
        let proposed = self.cluster.propose(Actor::Reconciler(self.cluster.me()), command).await;
        proposed.map_err(|error| Message::of(&error))?.map(drop).map_err(|rejection| Message::of(&rejection))
    }
}

/// Checks that the proxy can serve what the CA has issued.
pub(super) fn usable_chain(issued: &str, name: &str, key: &KeyPair) -> Result<Chain, Setback> {
    let roots = super::trust::host_roots(wall());
    let reason = match pem::read(issued.as_bytes(), key.serialize_pem().as_bytes(), &roots, wall()) {
        Ok(read) if read.chain.covers(name) => return Ok(read.chain),
        Ok(_) => "it is for another domain".to_owned(),
        Err(error) => error.text,
    };
    Err(Setback::new(SetbackKind::Interrupted, message!("cannot use what the CA has issued: {reason}")))
}

async fn ask(domain: &str, issued: &Issued) -> HttpsChange {
    let advice = match Ca::anonymous(&issued.directory).await {
        Ok(ca) => ca.advice(&issued.certificate.chain).await,
        Err(setback) => Advice::Unavailable { retry_after: setback.retry_after },
    };
    let renewal = schedule::advised(issued, &advice, wall());
    HttpsChange::Schedule { domain: domain.to_owned(), key: issued.certificate.key, renewal }
}

pub(super) fn command(app: &App, change: HttpsChange) -> Command {
    Command::ChangeHttps { app: app.name().clone(), change: Box::new(change) }
}
