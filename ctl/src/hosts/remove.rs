//! `relupctl node remove`.

use crate::connection::{Session, answer};
use crate::prompt::confirm::{confirm_quorum_loss, confirmed};
use relupd_core::ensure;
use relupd_proto::api::v1;

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Name or ID of the node
    node: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Remove the node even if the cluster would lose its quorum
    #[arg(long)]
    force: bool,
}

pub(crate) async fn remove(
    RemoveArgs { node, yes, force }: RemoveArgs,
    session: &Session,
) -> anyhow::Result<()> {
    let question = format!("Permanently remove node {node}? This cannot be undone. [y/N] ");
    ensure!(yes || confirmed(&question)?, "cancelled; nothing was removed");
    let removed = confirm_quorum_loss(!yes, &format!("Remove {node}"), async |agreed| {
        let request = v1::RemoveNodeRequest { node: node.clone(), force: force || agreed };
        answer(session.cluster().remove_node(request).await)
    })
    .await?;
    session.format.print(&removed, |removed| {
        format!("{} ({}) removed and its certificates revoked", removed.name, removed.node_id)
    })
}
