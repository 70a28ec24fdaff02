//! Decides whether a release's quarantine blocks a deploy.

use crate::connection::{Session, answer};
use relupd_core::Message;
use relupd_core::risk::{Risk, RiskKind};
use relupd_proto::api::v1;

/// Which quarantines the command line has agreed to lift.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifts {
    Nothing,
    /// A failed hot upgrade does not show that the release fails after a boot.
    AfterHotUpgrade,
    Any,
}

pub(crate) async fn risk(
    session: &Session,
    release: &v1::Release,
    lifts: Lifts,
) -> anyhow::Result<Option<Risk>> {
    if release.quarantined.is_empty() {
        return Ok(None);
    }
    let is_accepted = match lifts {
        Lifts::Nothing => false,
        Lifts::AfterHotUpgrade => cause(session, release).await?.is_some_and(|cause| failed_hot(&cause)),
        Lifts::Any => true,
    };
    let what = Message::from_line(&release.quarantined)
        .with_hint(&release.quarantine_hint)
        .context("this build is quarantined, because an earlier rollout of it failed");
    Ok((!is_accepted).then(|| Risk::new(RiskKind::FailedRelease, what)))
}

/// The rollout that quarantined the release. The cluster keeps only the newest rollouts.
async fn cause(session: &Session, release: &v1::Release) -> anyhow::Result<Option<v1::Rollout>> {
    let all = answer(session.quarantines().list_quarantines(v1::ListQuarantinesRequest {}).await)?;
    let Some(found) = all.quarantines.into_iter().find(|one| one.digest == release.manifest) else {
        return Ok(None);
    };
    match answer(session.rollouts().get_rollout(v1::GetRolloutRequest { rollout: found.rollout }).await) {
        Err(error) if error.has_code("not-found") => Ok(None),
        found => Ok(found?.rollout),
    }
}

/// The cluster has a remedy for the node that failed as long as a restart is worth trying. The methods alone do not
/// tell, because the nodes of one rollout may differ in them.
fn failed_hot(rollout: &v1::Rollout) -> bool {
    let mut hot = rollout.nodes.iter().filter(|node| node.method() == v1::Method::Hot);
    hot.any(|node| rollout.remedies.iter().any(|remedy| remedy.node_id == node.node_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_method_of_the_failed_node_counts() {
        let node = |id: &str, method: v1::Method| v1::NodeProgress {
            node_id: id.to_owned(),
            method: method.into(),
            ..Default::default()
        };
        let with_remedy_for = |id: Option<&str>| v1::Rollout {
            nodes: vec![node("a", v1::Method::Hot), node("b", v1::Method::Restart)],
            remedies: Vec::from_iter(
                id.map(|id| v1::Remedy { node_id: id.to_owned(), ..Default::default() }),
            ),
            ..Default::default()
        };
        assert!(failed_hot(&with_remedy_for(Some("a"))));
        assert!(!failed_hot(&with_remedy_for(Some("b"))));
        assert!(!failed_hot(&with_remedy_for(None)));
    }
}
