//! Orders the certificates of listed names. An order is not recorded until it ends, so the next leader starts it again.

use super::changes::{command, until_changed, version};
use super::checks::record_dns;
use crate::https::acme::{Ca, Setback, SetbackKind};
use crate::https::issuer::{Issuer, usable_chain};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rcgen::{KeyPair, PKCS_ECDSA_P384_SHA384};
use relupd_core::https::schedule;
use relupd_core::ids::{AppName, Digest};
use relupd_core::listed::orders;
use relupd_core::spec::Acme;
use relupd_core::state::app::App;
use relupd_core::state::app::https::{Chain, KeyId};
use relupd_core::state::app::listed::DomainChange;
use relupd_core::{Message, causes};
use relupd_sys::clock::wall;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::sleep;

/// Each order takes at least a second, which keeps the requests far below what Let's Encrypt allows an address.
const AT_ONCE: usize = 12;
const PACE: Duration = Duration::from_secs(1);

/// The wait after a result that could not be recorded, and so has no back-off in the state.
const PAUSE: Duration = Duration::from_secs(15);

/// Back-offs end, and the CA's limit recovers, while the state stays the same.
const INTERVAL: Duration = Duration::from_secs(15);

struct ListedOrders<'i> {
    issuer: &'i Issuer,
    /// The URL of each account, by its key and the CA's directory. A CA allows only a few lookups of it in a second.
    accounts: Mutex<BTreeMap<(KeyId, String), String>>,
}

/// Runs until it is dropped.
pub(super) async fn run(issuer: &Issuer) {
    let listed = ListedOrders { issuer, accounts: Mutex::default() };
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        let state = issuer.cluster.state();
        for (app_name, app) in state.apps.iter().filter(|(_, app)| !app.listed.names.is_empty()) {
            for name in orders::due(app, wall()) {
                if busy.len() < AT_ONCE && busy.insert(name.to_owned()) {
                    running.push(Box::pin(listed.attempt(app_name.clone(), name.to_owned())));
                }
            }
        }
        let seen = version(&state);
        drop(state);
        tokio::select! {
            Some(name) = running.next() => drop(busy.remove(&name)),
            () = until_changed(&issuer.cluster, seen, INTERVAL), if busy.len() < AT_ONCE => {}
        }
    }
}

impl ListedOrders<'_> {
    /// Returns the name once another attempt may start.
    async fn attempt(&self, app: AppName, name: String) -> String {
        let (ordered, ()) = tokio::join!(self.order(&app, &name), sleep(PACE));
        if let Err(error) = ordered {
            tracing::warn!(%app, domain = name, error = error.line(), "cannot work on a certificate; retrying");
            sleep(PAUSE).await;
        }
        name
    }

    /// Fails only if it could not record a result.
    async fn order(&self, app: &AppName, name: &str) -> Result<(), Message> {
        // A new leader may not have applied the last one's result yet, and one without a quorum could record nothing.
        self.issuer.cluster.read_barrier().await.map_err(|error| Message::of(&error))?;
        self.create_key(app).await?;
        let state = self.issuer.cluster.state();
        let Some(app) = state.apps.get(app).cloned() else { return Ok(()) };
        drop(state);
        let (Some(acme), Some(known), Some((key, _))) =
            (orders::acme(&app), app.listed.names.get(name), app.listed.key)
        else {
            return Ok(());
        };
        // The name may have moved since its last check, and a failed validation counts against the CA's limits.
        if !orders::needs_certificate(&app, Digest::of(acme.directory.as_bytes()), name, known, wall())
            || !record_dns(self.issuer, &app, &[name.to_owned()]).await
        {
            return Ok(());
        }
        let change = match self.obtain(&app, acme, name, key).await {
            Ok(chain) => {
                tracing::info!(domain = name, expires = %chain.not_after, "the CA has issued a certificate");
                DomainChange::issued(name, &chain, key, &acme.directory, schedule::renew_at(&chain, wall()))
            }
            Err(Setback { reason, retry_after, kind }) => {
                tracing::info!(
                    domain = name,
                    reason = reason.line(),
                    "cannot get a certificate; retrying later"
                );
                self.accounts.lock().await.clear();
                let failure = schedule::failure(known.failure.as_deref(), reason.line(), retry_after, wall());
                DomainChange::OrderFailed {
                    name: name.to_owned(),
                    failure,
                    pauses: kind == SetbackKind::Interrupted,
                }
            }
        };
        self.issuer.record(command(app.name(), change)).await
    }

    async fn create_key(&self, app: &AppName) -> Result<(), Message> {
        let _turn = self.issuer.sealing.lock().await;
        let state = self.issuer.cluster.state();
        if !state.apps.get(app).is_some_and(|app| orders::needs_key(&app.listed, wall())) {
            return Ok(());
        }
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).map_err(|error| causes(&error))?;
        let key = self.issuer.seal(&state, app, &pair)?;
        self.issuer.record(state.fenced(command(app, DomainChange::CreateKey { key }))).await
    }

    async fn obtain(&self, app: &App, acme: &Acme, name: &str, key: KeyId) -> Result<Chain, Setback> {
        let key = self.issuer.key(app, key)?;
        let ca = self.connect(app, &acme.directory).await?;
        let is_from_this_ca = app.listed.names[name]
            .certificate
            .as_ref()
            .is_some_and(|had| had.ca == Digest::of(acme.directory.as_bytes()));
        let replaces = app.listed.chain(name).filter(|_| is_from_this_ca);
        let order = ca.place(name, acme.profile.as_deref(), replaces.as_ref()).await?;
        usable_chain(&ca.complete(order, name, &key).await?, name, &key)
    }

    async fn connect(&self, app: &App, directory: &str) -> Result<Ca, Setback> {
        let account = app.https.account.as_ref().map(|account| account.key).unwrap_or_default();
        let key = self.issuer.key(app, account)?;
        let mut accounts = self.accounts.lock().await;
        if let Some(url) = accounts.get(&(account, directory.to_owned())).cloned() {
            drop(accounts);
            return Ca::reconnect(directory, &key, url).await;
        }
        let ca = Ca::connect(directory, &key).await?;
        accounts.insert((account, directory.to_owned()), ca.account_url().to_owned());
        Ok(ca)
    }
}
