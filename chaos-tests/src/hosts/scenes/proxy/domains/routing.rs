//! Every name at every host.

use super::cluster::{STAGING, Sites, TENANT, UNCLAIMED, Visit};
use super::visitors;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::clients::{ClientProgram, RealClient, SiteAddress, SiteRequest};
use crate::hosts::scenes::proxy::app::{PATIENCE, RESTARTED};
use crate::hosts::scenes::proxy::client::{DOMAIN, get};
use crate::hosts::scenes::proxy::websockets;
use crate::report::Figure;
use crate::wait;
use anyhow::{Context as _, ensure};
use futures::{SinkExt as _, StreamExt as _};
use tokio_tungstenite::tungstenite::Message;

pub(super) async fn check_features(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<()> {
    let (ctl, relay) = (hosts.ctl(0)?, sites.addresses[2]);
    sites.expect(Visit::to(STAGING, "/page"), "401").await?;

    let (mut socket, _) = Box::pin(websockets::open(&sites.client(relay, DOMAIN))).await?;
    socket.send(Message::text("ping")).await?;
    ensure!(
        socket.next().await.context("the websocket has closed")?? == Message::text("ping"),
        "it has no echo"
    );

    let site = SiteAddress { domain: DOMAIN, address: (relay, 443).into(), is_https: true };
    let mut chromium = RealClient::start(ClientProgram::Chromium, site).await?;
    chromium.expect(&SiteRequest::get("/in-chromium"), "shop /in-chromium").await?;
    chromium.expect(&SiteRequest::get("/x/../blog/é"), "blog /blog/%C3%A9").await?;
    chromium.expect(&SiteRequest::post("/blog/comments", 50_000), "blog /blog/comments").await?;
    drop(chromium);

    let is_logged = async || {
        let log = ctl.run(&["logs", "shop", "--requests", "--grep", "in-chromium"]).await?.stdout;
        Ok((log.lines().count() == 1 && log.starts_with(hosts.all()[2].name())).then_some(()))
    };
    wait::until("the request is logged once, by the host that the visitor chose", PATIENCE, is_logged)
        .await?;

    get((relay, 80).into(), DOMAIN, "/.relupd/health/shop").await?;
    ctl.run(&["app", "maintenance", "on", "rest"]).await?;
    sites.wait_for(Visit::to(UNCLAIMED, "/page"), "503").await?;
    sites.expect(Visit::to(UNCLAIMED, "/.relupd/health/rest"), "200").await?;
    ctl.run(&["app", "maintenance", "off", "rest"]).await?;
    sites.wait_for(Visit::to(UNCLAIMED, "/page"), "rest /page").await?;

    // The names of an app that is down go to no other app.
    ctl.run(&["app", "stop", "staging", "--allow-downtime"]).await?;
    let staging = Visit::to(STAGING, "/page").with_password_of("staging");
    sites.wait_for(staging, "503").await?;
    sites.expect(Visit::to(UNCLAIMED, "/.relupd/health/staging"), "503").await?;
    ctl.run(&["app", "start", "staging"]).await?;
    sites.wait_for(staging, "staging /page").await
}

/// Restarts an app with two hosts and one with a single host, and moves that one to another host.
pub(super) async fn deploy_under_load(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<Vec<Figure>> {
    sites.wait_for(Visit::to(TENANT, "/page"), "shop /page").await?;
    let ctl = hosts.ctl(0)?;
    let deploys = async {
        for app in ["shop", "blog"] {
            let rolled = ctl.roll(app, RESTARTED).await?.summary;
            ensure!(
                rolled.phase == "completed",
                "the rollout of {app} is {}: {}",
                rolled.phase,
                rolled.reason
            );
        }
        let [first, second] = [0, 1].map(|index| hosts.all()[index].name());
        ctl.run(&["node", "label", first, "blog=yes"]).await?;
        let has_arrived =
            async || Ok((ctl.status().await?.instance(first, "blog")?.health == "healthy").then_some(()));
        wait::until("the blog runs on the first host", PATIENCE, has_arrived).await?;
        ctl.run(&["node", "label", second, "blog=no"]).await?;
        let is_planned = async || ctl.plan_settings("blog").await.map(Some);
        ctl.carry_out(&wait::until("the move is planned", PATIENCE, is_planned).await?).await?;
        let has_left = async || Ok(ctl.status().await?.instance(second, "blog").is_err().then_some(()));
        wait::until("the blog has left the second host", PATIENCE, has_left).await?;
        sites.expect(Visit::to(DOMAIN, "/blog"), "blog /blog").await
    };
    let visits = visitors::during(sites, deploys).await?;
    Ok(vec![
        Figure::at_least("routed_requests", visits.requests, 500),
        Figure::exactly("misrouted_requests", visits.misrouted.len() as u64, 0),
        Figure::exactly("routed_lost_requests", visits.lost.len() as u64, 0),
    ])
}
