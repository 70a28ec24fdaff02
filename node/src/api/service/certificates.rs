//! Sets, removes and renews the certificates of an app's domains.

use crate::api::context::ApiContext;
use crate::api::error::{internal, invalid, not_found, refused};
use crate::api::resolve;
use crate::cluster::SecretKeeper;
use crate::https::pem::{self, KeyedChain};
use crate::https::trust::{host_roots, is_trusted};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::app::https::{Chain, HttpsChange};
use relupd_core::state::command::Command;
use relupd_core::{Message, ensure, message};
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use std::collections::BTreeSet;
use tonic::Status;

pub(super) async fn set(
    context: &ApiContext,
    actor: Actor,
    request: &v1::SetCertificateRequest,
) -> Result<(), Status> {
    let unchanged = |error: Message| invalid(error.context("the certificate was not set"));
    change(context, actor, &request.app, |state, app| {
        let KeyedChain { chain, key } =
            pem::read(&request.certificate, &request.key, &host_roots(wall()), wall()).map_err(unchanged)?;
        expect_covered(app, &chain).and_then(|()| expect_trusted(app, &chain)).map_err(unchanged)?;
        let voters = context.member()?.cluster.raft_status().membership.voters.clone();
        let key = SecretKeeper::seal_https_key(state, app.name(), &key, &voters).map_err(internal)?;
        Ok(HttpsChange::SetOwn { chain, key })
    })
    .await
}

/// Checks that a certificate fits the app. It need not cover every domain, but must keep those that its predecessor covers.
fn expect_covered(app: &App, chain: &Chain) -> Result<(), Message> {
    let name = app.name();
    let proxy = app.proxy().ok_or_else(
        || message!("app {name} is not behind the proxy"; hint: "add `[proxy]` to its spec, and deploy"),
    )?;
    ensure!(
        proxy.paths.is_empty(),
        "app {name} has only paths on its domains";
        hint: "set the certificate for the app that has the rest of them"
    );
    let list = |names: &BTreeSet<String>| Vec::from_iter(names.iter().map(String::as_str)).join(", ");
    ensure!(
        proxy.domains.is_empty() || proxy.names().any(|domain| chain.covers(domain)),
        "it is for {}, not for {}", list(&chain.names), list(&proxy.domains);
        hint: "check the file, or change `domains` in [proxy] and deploy first"
    );
    let Some(own) = &app.https.own else { return Ok(()) };
    let mut lost =
        if proxy.domains.is_empty() { own.chain.names.clone() } else { proxy.names().cloned().collect() };
    lost.retain(|domain| own.chain.covers(domain) && !chain.covers(domain));
    ensure!(
        lost.is_empty(),
        "unlike the current one, it is not for {}", list(&lost);
        hint: "check the file; if that is intended, run `relupctl app certificate remove {name}` first"
    );
    Ok(())
}

/// Keeps a chain that browsers reject from replacing a trusted one, as when a renewal lacks its intermediate.
fn expect_trusted(app: &App, chain: &Chain) -> Result<(), Message> {
    let (roots, now) = (host_roots(wall()), wall());
    let was_trusted = app.https.own.as_ref().is_some_and(|own| is_trusted(&own.chain, &roots, now));
    ensure!(
        !was_trusted || is_trusted(chain, &roots, now),
        "unlike the current one, it reaches no trusted root";
        hint: "add your CA's intermediates; if that is intended, run `relupctl app certificate remove {}` first", app.name()
    );
    Ok(())
}

pub(super) async fn remove(context: &ApiContext, actor: Actor, app: &str) -> Result<(), Status> {
    change(context, actor, app, |_, app| match app.https.own {
        Some(_) => Ok(HttpsChange::RemoveOwn),
        None => Err(not_found(message!(
            "app {} has no certificate of your own", app.name();
            hint: "to turn off automatic certificates, remove `https` from [proxy] and deploy"
        ))),
    })
    .await
}

pub(super) async fn renew(
    context: &ApiContext,
    actor: Actor,
    app: &str,
    replaces_keys: bool,
) -> Result<(), Status> {
    change(context, actor, app, |_, app| match app.proxy().and_then(|proxy| proxy.https.as_ref()) {
        Some(_) => Ok(HttpsChange::Renew { replaces_keys }),
        None => Err(refused(message!(
            "app {} has no automatic certificates", app.name();
            hint: "add `https = {{ accept_terms = true }}` to [proxy], and deploy"
        ))),
    })
    .await
}

async fn change(
    context: &ApiContext,
    actor: Actor,
    app: &str,
    build: impl Fn(&ClusterState, &App) -> Result<HttpsChange, Status>,
) -> Result<(), Status> {
    let command = |state: &ClusterState| {
        let app = resolve::app(state, app)?;
        Ok((Command::ChangeHttps { app: app.name().clone(), change: Box::new(build(state, app)?) }, ()))
    };
    context.propose_fenced(actor, command).await
}
