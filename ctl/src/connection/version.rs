//! Refuses a daemon that is too old.

use super::{Session, Target};
use crate::error::exit::ServerError;
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use relupd_proto::version::{DAEMON_KEY, OLDEST_SUPPORTED, is_too_old};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Response, Status};

/// The time limit for a local daemon's version. A slower one is stuck, which the command reports within its own time limit.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The version that the daemon has sent with a response or an error.
pub(super) fn sent_with<T>(result: &Result<Response<T>, Status>) -> Option<String> {
    let metadata = match result {
        Ok(response) => response.metadata(),
        Err(status) => status.metadata(),
    };
    Some(metadata.get(DAEMON_KEY)?.to_str().ok()?.to_owned())
}

/// Says that a daemon is older than the previous release, and how to upgrade it. `place` names its host.
pub(crate) fn too_old(place: &str, version: &str) -> Message {
    let own = env!("CARGO_PKG_VERSION");
    message!(
        "{place} runs relupd {version}, but relupctl {own} needs {OLDEST_SUPPORTED} or newer";
        hint: "install relupd {own} with `relupctl cluster upgrade PACKAGE`; until then, use the relupctl on that host"
    )
}

impl Session {
    /// Returns the session, unless its daemon is older than the previous release. `is_local` means the cluster of `--local`.
    pub(crate) async fn require_supported(mut self, is_local: bool) -> anyhow::Result<Self> {
        let Some(version) = self.find_version().await?.filter(|version| is_too_old(version)) else {
            return Ok(self);
        };
        let refusal = match self.target {
            Target::Remote(_) => too_old("the connected node", &version),
            Target::Socket(_) if is_local => message!(
                "the local cluster runs relupd {version}, which is too old";
                hint: "run `relupctl local stop`; the next deploy starts it with the installed relupd"
            ),
            Target::Socket(_) => too_old("this host", &version),
        };
        Err(refusal.into())
    }

    /// Whether the daemon is known to report and enforce risks. relupd 0.6.0 does not, and does not send its version.
    pub(crate) const fn reports_risks(&self) -> bool {
        self.daemon_version.is_some()
    }

    /// The daemon's version, if it can be known. Over a network, this costs a request only if the daemon does not send it.
    async fn find_version(&mut self) -> Result<Option<String>, ServerError> {
        let sent = match self.target {
            Target::Remote(_) => self.daemon_version.clone(),
            Target::Socket(_) => {
                let asked =
                    timeout(LOCAL_TIMEOUT, self.operators().get_caller(v1::GetCallerRequest {})).await;
                let Ok(result) = asked else { return Ok(None) };
                sent_with(&result)
            }
        };
        self.daemon_version.clone_from(&sent);
        if sent.is_some() {
            return Ok(sent);
        }
        match self.cluster().get_status(v1::GetStatusRequest::default()).await {
            Ok(status) => Ok(status.into_inner().cluster.and_then(version_of_this_node)),
            Err(status) if ServerError::is_transient(&status) => Err(status.into()),
            // The daemon refuses this caller, which the command's own request reports.
            Err(_) => Ok(None),
        }
    }
}

/// The version of the node that has sent the status. `None` outside a cluster.
fn version_of_this_node(cluster: v1::ClusterStatus) -> Option<String> {
    let v1::ClusterStatus { nodes, this_node, .. } = cluster;
    nodes.into_iter().find(|node| node.id == this_node).map(|node| node.daemon_version)
}
