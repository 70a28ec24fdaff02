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
    let v1::Release { name, version, quarantined, manifest, .. } = release;
    if quarantined.is_empty() {
        return Ok(());
    }
    let problem =
        format!("this build is quarantined, because an earlier rollout of it failed: {quarantined}");
    ensure!(
        retry != Retry::No,
        "{problem}; hint: if you have fixed the cause elsewhere, deploy with `--retry`"
    );
    if retry == Retry::Ask {
        let question = format!("{problem}\nLift the quarantine and try it again? [y/N] ");
        ensure!(agrees(question).await?, "cancelled; nothing was deployed");
    }
    answer(
        session.quarantines().lift_quarantine(v1::LiftQuarantineRequest { digest: manifest.clone() }).await,
    )?;
    session.format.hint(&format!("quarantine lifted for {name} {version}"));
    Ok(())
}
