//! `relupctl node remove`.

use super::drain::{self, wait_until_drained};
use crate::connection::{Session, answer, present};
use crate::error::Context as _;
use crate::error::exit::ServerError;
use crate::prompt::confirm::{confirm_quorum_loss, confirmed};
use crate::prompt::risk::Consent;
use crate::scope::time_limit;
use relupd_core::risk::{ALLOW_DOWNTIME, RiskKind};
use relupd_core::{ensure, message};
use relupd_proto::api::v1;

/// The daemon's error code for a node that responds and still runs apps.
const RUNS_APPS: &str = "runs-apps";

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Name or ID of the node
    node: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Remove the node without draining it, and even if the cluster would lose its quorum, or an app its data,
    /// or if an app with `instances = 1` may still be running on it
    #[arg(long)]
    force: bool,
    /// Drain the node even if an app has no other host or healthy instance, or fewer than `min_healthy`
    #[arg(long)]
    allow_downtime: bool,
}

pub(crate) async fn remove(
    RemoveArgs { node, yes, force, allow_downtime }: RemoveArgs,
    session: &Session,
) -> anyhow::Result<()> {
    let question = format!("Permanently remove node {node}? This cannot be undone. [y/N] ");
    ensure!(yes || confirmed(&question)?, "cancelled; nothing was removed");
    let request = |may_cost_quorum| v1::RemoveNodeRequest {
        node: node.clone(),
        force: may_cost_quorum,
        keep_apps: force,
    };
    // The daemon asks for a drain last, so no node is drained for a removal that it would refuse anyway.
    let what = format!("Remove {node}");
    let first_try = confirm_quorum_loss(!yes, &what, async |agreed| {
        let removed: Result<_, ServerError> =
            answer(session.cluster().remove_node(request(force || agreed)).await);
        match removed {
            Err(error) if error.has_code(RUNS_APPS) => Ok((None, agreed)),
            removed => removed.map(|removed| (Some(removed), agreed)),
        }
    });
    let removed = match time_limit::within(session.timeout.unwrap_or(time_limit::DEFAULT), first_try).await? {
        (Some(removed), _) => removed,
        (None, agreed) => {
            let consent = Consent::new(session.format, yes).with_flag(ALLOW_DOWNTIME, allow_downtime);
            stop_apps(&node, session, consent).await.with_context(|| {
                message!("{node} was not removed"; hint: "to remove it and leave its apps running, pass --force")
            })?;
            time_limit::call(session, session.cluster().remove_node(request(agreed))).await?
        }
    };
    session.format.print(&removed, |removed| {
        format!("{} ({}) removed and its certificates revoked", removed.name, removed.node_id)
    })
}

/// Drains the node, which is a risk if it takes a site down.
async fn stop_apps(node: &str, session: &Session, mut consent: Consent) -> anyhow::Result<()> {
    session.format.note(format!("draining {node} first, because its apps would keep running"));
    let request = v1::GetNodeRequest { node: node.to_owned() };
    let mut found = present(time_limit::call(session, session.nodes().get_node(request)).await?.node)?;
    if found.drain.as_ref().is_none_or(|drain| drain.keeps_apps) {
        // The removal's own check of the quorum has passed. That of a drain is for a node that comes back.
        consent.accept([RiskKind::CostsQuorum.name()]);
        let request = v1::DrainNodeRequest { node: node.to_owned(), ..Default::default() };
        found = drain::start(session, request, &mut consent).await?;
    }
    let drained = wait_until_drained(found, session).await?;
    for hook in drained.drain.iter().flat_map(|drain| &drain.failed_hooks) {
        session.format.note(format!("note: {hook}"));
    }
    Ok(())
}
