//! Deploys a quarantined release again, if the operator wants that.

use crate::commands::confirm::agrees;
use crate::connection::{Session, answer};
use anyhow::ensure;
use relupd_proto::api::v1;

/// What to do if the release is quarantined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Yes,
    Ask,
    No,
}

/// Returns once the release is not quarantined.
pub(super) async fn lift_quarantine(
    session: &Session,
    release: &v1::Release,
    retry: Retry,
) -> anyhow::Result<()> {
    let mut client = session.quarantines();
    let quarantines = answer(client.list_quarantines(v1::ListQuarantinesRequest {}).await)?.quarantines;
    let Some(found) = quarantines.into_iter().find(|found| found.digest == release.manifest) else {
        return Ok(());
    };
    let v1::Quarantine { name, version, rollout, reason, digest, .. } = found;
    let problem =
        format!("{name} {version} is quarantined, because it failed in rollout {rollout}: {reason}");
    ensure!(retry != Retry::No, "{problem}; hint: to try it again, deploy with `--retry`");
    if retry == Retry::Ask {
        let question = format!("{problem}\nLift the quarantine and try it again? [y/N] ");
        ensure!(agrees(question).await?, "cancelled; nothing was deployed");
    }
    answer(client.lift_quarantine(v1::LiftQuarantineRequest { digest }).await)?;
    session.format.hint(&format!("quarantine lifted for {name} {version}"));
    Ok(())
}
