//! The workers of the third host's proxy: old ones with a websocket each, and one that has frozen.

use super::cluster::{self, Sites, VISITS, Visit};
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::app::PATIENCE;
use crate::hosts::scenes::proxy::client::DOMAIN;
use crate::hosts::scenes::proxy::websockets;
use crate::wait;
use anyhow::{Context as _, ensure};
use futures::{SinkExt as _, StreamExt as _};
use tokio_tungstenite::tungstenite::Message;

const MAX_OLD_WORKERS: usize = 8;

pub(super) async fn play(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<()> {
    let (ctl, host) = (hosts.ctl(0)?, &hosts.all()[2]);
    let current = async || anyhow::Ok(cluster::workers(hosts).await?.remove(2));
    let mut sockets = Vec::new();
    for _ in 0..MAX_OLD_WORKERS + 3 {
        sockets.push(Box::pin(websockets::open(&sites.client(sites.addresses[2], DOMAIN))).await?.0);
        let before = current().await?;
        host.run(&["systemctl", "reload", "relupd-proxy"]).await?;
        wait::until("another worker runs", PATIENCE, async || Ok((current().await? != before).then_some(())))
            .await?;
        sites.expect(Visit::to(DOMAIN, "/page"), "shop /page").await?;
    }
    let is_bounded = async || {
        let shown = ctl.run(&["node", "show", host.name()]).await?.stdout;
        ensure!(shown.contains(&format!("serves every app, {MAX_OLD_WORKERS} old workers")), "{shown}");
        Ok((host.pids("relupd-proxy")?.len() == MAX_OLD_WORKERS + 2).then_some(()))
    };
    wait::until("the oldest workers have exited", PATIENCE, is_bounded).await?;
    for socket in &mut sockets[3..] {
        socket.send(Message::text("ping")).await?;
        socket.next().await.context("a younger worker has lost its websocket")??;
    }
    drop(sockets);

    let frozen = current().await?;
    host.run(&["sh", "-c", &format!("kill -STOP {frozen}")]).await?;
    let is_replaced = async || {
        Ok((host.try_run(&["test", "-e", &format!("/proc/{frozen}")]).await?.code != 0).then_some(()))
    };
    wait::until("the frozen worker is gone", PATIENCE, is_replaced).await?;
    for (visit, app) in VISITS {
        sites.wait_for(visit, &format!("{app} {}", visit.path)).await?;
    }
    Ok(())
}
