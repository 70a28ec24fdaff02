//! Carries on the paused rollout of a `midway` cluster.
//!
//! A reboot fails a trial, so the nodes that were on trial when the power failed stay down here. They block the raise until
//! they are removed, and then the rollout is still paused.

use super::disks::{Disks, wait_until_live};
use super::{PATIENCE, address, expect_shop, run_when_ready, wait_for_phase, wait_until_healthy};
use crate::support::assert_says;
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use chaos_tests::witness::AppSnapshot;
use relupd_core::format::Format;
use serde_json::Value;

#[derive(Clone, Copy)]
pub(super) enum Ending {
    Resumed,
    Aborted,
}

/// For the disks on which only web-1 was on trial.
pub(super) async fn expect_paused_rollout_to_end(mut disks: Disks, rollout: &str, ending: Ending) {
    let ctl = disks.start_some(&[2, 3]).await;
    let status: Value = ctl.json(&["status"]).await.unwrap();
    if status["cluster"]["format"] != Format::OLDEST_LIVE.0 {
        expect_blocked_raise(&ctl, rollout).await;
    }
    run_when_ready(&ctl, &["node", "remove", "web-1", "--yes"]).await;
    wait_until_live(&ctl).await;
    wait_until_healthy(&ctl, "shop", &[2, 3]).await;
    let (command, phase, version) = match ending {
        Ending::Resumed => ("resume", "completed", "0.4.0"),
        Ending::Aborted => ("abort", "reverted", "0.2.0"),
    };
    carry_on(&ctl, rollout, command, phase).await;
    expect_shop(&[2, 3], version, "second-password").await;
}

/// For the disks of 0.1.0, where web-2 was on trial too. The last node recovers alone, and has no release to upgrade to.
pub(super) async fn expect_recovered_rollout_to_end(mut disks: Disks, rollout: &str, ending: Ending) {
    disks.start(3);
    let ctl = disks.ctl_on(3);
    wait_for_note(&ctl, "which waits for a quorum").await;
    run_when_ready(&ctl, &["cluster", "recover", "--lost", "web-1", "--lost", "web-2", "--yes"]).await;
    wait_until_live(&ctl).await;
    match ending {
        Ending::Resumed => carry_on(&ctl, rollout, "resume", "needs_operator").await,
        Ending::Aborted => carry_on(&ctl, rollout, "abort", "reverted").await,
    }
}

async fn carry_on(ctl: &Ctl, rollout: &str, command: &str, phase: &str) {
    let summary = wait_for_phase(ctl, rollout, "rolling").await;
    assert_ne!(summary["paused_by"], "", "{summary}");
    ctl.run(&["rollout", command, rollout]).await.unwrap();
    wait_for_phase(ctl, rollout, phase).await;
}

/// Waits until `status` has this text, and returns its output.
async fn wait_for_note(ctl: &Ctl, text: &str) -> String {
    let is_shown = async || {
        let status = ctl.try_run(&["status"]).await?.stdout;
        anyhow::ensure!(status.contains(text), "{status}");
        Ok(Some(status))
    };
    wait::until("status says what the raise waits for", PATIENCE, is_shown).await.unwrap()
}

async fn expect_blocked_raise(ctl: &Ctl, rollout: &str) {
    let status = wait_for_note(ctl, "which waits for unreachable web-1").await;
    assert_says(&status, &["upgraded nodes manage no apps", "relupctl node remove web-1"]);
    let refusal = ctl.expect_refusal(&["rollout", "resume", rollout]).await.unwrap();
    assert_says(&refusal, &["manages no apps", "relupctl status"]);
    assert!(AppSnapshot::take(address(3, 18080)).await.is_err(), "a waiting node has started its app");
}
