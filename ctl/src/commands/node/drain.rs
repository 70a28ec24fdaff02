//! `relupctl node drain` and `relupctl node undrain`.

use crate::connection::{Session, present};
use crate::error::exit::Exit;
use crate::hosts::drain::{self, apps_that_need, wait_until_drained};
use crate::hosts::serving;
use crate::prompt::confirm::is_interactive;
use crate::prompt::risk::Consent;
use crate::scope::time_limit;
use crate::view::node::drained_text;
use clap::Args;
use relupd_core::duration;
use relupd_core::risk::{ALLOW_DOWNTIME, FORCE};
use relupd_proto::api::v1;
use relupd_proto::downtime::Downtime;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Name or ID of the node
    node: String,
    /// Undrain automatically after this long, e.g. 2h [default: wait for `relupctl node undrain`]
    #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
    lasts: Option<Duration>,
    /// Keep the apps running, and start them when the host boots
    #[arg(long)]
    keep_apps: bool,
    /// Drain the node even if the cluster could lose its quorum
    #[arg(long)]
    force: bool,
    /// Drain the node even if an app has no other host or healthy instance, or fewer than `min_healthy`
    #[arg(long)]
    allow_downtime: bool,
}

pub(super) async fn drain(args: DrainArgs, session: &Session) -> anyhow::Result<Exit> {
    let DrainArgs { node, lasts, keep_apps, force, allow_downtime } = args;
    let lasts: Option<prost_types::Duration> = lasts.map(TryInto::try_into).transpose()?;
    let affected = apps_that_need(&node, session).await?;
    let mut unserved = Vec::new();
    for (app, why) in &affected {
        if !matches!(why, Downtime::BelowMinimum { left: 1.., .. } | Downtime::Moves) {
            unserved.push(app.as_str());
        } else if keep_apps {
            session.format.note(format!("warning: shutting {node} down {}", why.harm(app)));
        }
    }
    let apps = unserved.join(" and ");
    let mut consent =
        Consent::new(session.format, false).with_flag(FORCE, force).with_flag(ALLOW_DOWNTIME, allow_downtime);
    let request = v1::DrainNodeRequest { node, lasts, keep_apps, ..Default::default() };
    let node = wait_until_drained(drain::start(session, request, &mut consent).await?, session).await?;
    session.format.print(&node, |node| drained_text(node, &apps))?;
    session.format.note(format!("return it to service with `relupctl node undrain {}`", node.name));
    let has_failed = node.drain.is_some_and(|drain| !drain.failed_hooks.is_empty());
    Ok(if has_failed { Exit::Incomplete } else { Exit::Done })
}

pub(super) async fn undrain(node: String, wait: bool, session: &Session) -> anyhow::Result<Exit> {
    let request = v1::UndrainNodeRequest { node };
    let mut node = present(time_limit::call(session, session.nodes().undrain_node(request)).await?.node)?;
    if !wait && !is_interactive(session.format) {
        session.format.print(&node, |node| format!("{} is no longer drained", node.name))?;
        session.format.note(format!(
            "its apps may still be starting; wait for them with `relupctl node undrain {} --wait`",
            node.name
        ));
        return Ok(Exit::Done);
    }
    let not_serving = serving::wait(session, &[&node.name], |_| true).await?;
    let request = v1::GetNodeRequest { node: node.id };
    node = present(time_limit::call(session, session.nodes().get_node(request)).await?.node)?;
    if not_serving.is_empty() && node.liveness() != v1::Liveness::Dead {
        session.format.print(&node, |node| format!("{} is back in service", node.name))?;
        return Ok(Exit::Done);
    }
    let state = if node.liveness() == v1::Liveness::Dead { "unreachable" } else { "not in service" };
    session.format.print(&node, |node| format!("{} is no longer drained, but {state}", node.name))?;
    for app in &not_serving {
        session.format.note(app.message().context("error"));
    }
    Ok(Exit::Incomplete)
}
