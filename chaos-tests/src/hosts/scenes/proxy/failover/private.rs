//! A private site whose last host forwards its requests, and the audit trail in the hosts' journals.

use super::site::{DeployedSite, PATIENCE};
use crate::checkout::SPEC;
use crate::hosts::scenes::proxy::app::BASE;
use crate::hosts::scenes::proxy::client::{Body, Client, DOMAIN, Protocol, Reply};
use crate::hosts::scenes::proxy::websockets;
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use hyper::Request;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

const KEYS: &str = "[proxy]\nallow = ['198.51.100.0/24']\npassword = '{{secret.DOOR}}'";
const PASSWORD: &str = "open-sesame";

/// The user `ada` with [`PASSWORD`].
const LOGIN: &str = "Basic YWRhOm9wZW4tc2VzYW1l";

pub(super) async fn play(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let public = std::fs::read_to_string(site.checkout.directory.join(SPEC))?;
    site.run(0, "setup --yes --no-builder --open-ports").await?;
    site.checkout.edit(SPEC, "[proxy]", KEYS)?;
    site.checkout.write("door.env", &format!("DOOR={PASSWORD}\n"))?;
    site.run(0, "secrets import door.env").await?;
    site.deploy_version(0, BASE).await?;
    // A new spec repeats the health checks, and a drain needs their result.
    wait::until("n3 can be drained", PATIENCE, async || site.run(0, "node drain n3").await.map(|_| Some(())))
        .await?;
    let checked = expect_only_logins(site).await;
    site.run(0, "node undrain n3 --wait").await?;
    checked?;
    expect_journals(site).await?;

    site.checkout.edit(SPEC, "[environment]", "[environment]\nIP = '0.0.0.0'")?;
    site.run(1, "setup --yes --no-builder --open-ports").await?;
    let refused = site.deploy_version(1, BASE).await?;
    ensure!(refused.contains("own port is open"), "refused for another reason: {refused}");
    site.run(0, "setup --yes --no-builder").await?;
    site.deploy_version(0, BASE).await?;

    site.checkout.write(SPEC, &public)?;
    site.run(0, "app make-public").await?;
    site.deploy_version(0, BASE).await?;
    Ok(Vec::new())
}

async fn expect_only_logins(site: &DeployedSite<'_>) -> anyhow::Result<()> {
    let client = Client::new(site.address(2), None);
    let get = async |path: &str, header: &str, value: &str| -> anyhow::Result<Reply> {
        let request = Request::get(path).header("host", DOMAIN).header(header, value);
        client.send(Protocol::NewConnection, request.body(Body::default())?).await
    };
    wait::until("n3 forwards a request with the password", PATIENCE, async || {
        let reply = get("/host", "authorization", LOGIN).await?.expect_success()?;
        Ok((reply.body != "n3").then_some(()))
    })
    .await?;
    for (header, value) in [
        ("authorization", "Basic YWRhOndyb25n"),
        ("x-forwarded-for", "198.51.100.7"),
        ("x-forwarded-app", "shop"),
        ("x-forwarded-held", "1"),
    ] {
        let reply = get("/host", header, value).await?;
        ensure!(reply.status == 401, "{header}: {reply:?}");
    }
    let health = get("/.relupd/health/shop", "accept", "*/*").await?;
    ensure!(health.status != 401, "the health URL asks for the password");

    let refused = websockets::open(&client).await.map(drop);
    ensure!(format!("{refused:?}").contains("401"), "a websocket without the password: {refused:?}");
    let mut request = format!("ws://{DOMAIN}/echo").into_client_request()?;
    request.headers_mut().insert("authorization", LOGIN.parse()?);
    client_async(request, client.connect("http/1.1").await?).await?;
    Ok(())
}

async fn expect_journals(site: &DeployedSite<'_>) -> anyhow::Result<()> {
    for host in site.hosts.all() {
        let matches =
            ["_SYSTEMD_UNIT=relupd.service", "TARGET=relupd::audit", "F_ACTION=secret-set", "F_APP=shop"];
        let entries = host.run(&[&["journalctl", "--output=json"][..], &matches].concat()).await?;
        ensure!(
            entries.contains(r#""F_ACTOR":"admin""#),
            "the journal of {} has only {entries}",
            host.name()
        );
        ensure!(
            !host.run(&["journalctl"]).await?.contains(PASSWORD),
            "{} has logged the password",
            host.name()
        );
    }
    Ok(())
}
