//! Carries on the paused rollout of a `midway` cluster.
//!
//! Its first node, web-1, was on trial when the power failed, and a reboot fails a trial. So web-1 stays down here. It blocks
//! the raise until it is removed, and then the rollout is still paused.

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
    ResumedWithoutReleases,
    AbortedWithoutReleases,
}

pub(super) async fn expect_paused_rollout_to_end(mut disks: Disks, rollout: &str, ending: Ending) {
    let ctl = disks.start_some(&[2, 3]).await;
    let status: Value = ctl.json(&["status"]).await.unwrap();
    if status["cluster"]["format"] != Format::OLDEST_LIVE.0 {
        expect_web_1_to_block_the_raise(&ctl, rollout).await;
    }
    run_when_ready(&ctl, &["node", "remove", "web-1", "--yes"]).await;
    wait_until_live(&ctl).await;

    let has_releases = matches!(ending, Ending::Resumed | Ending::Aborted);
    if has_releases {
        wait_until_healthy(&ctl, "shop", &[2, 3]).await;
    }
    let summary = ctl.json::<Value>(&["rollout", "show", rollout]).await.unwrap()["summary"].take();
    assert_ne!(summary["paused_by"], "", "{summary}");
    let (command, phase, version) = match ending {
        Ending::Resumed => ("resume", "completed", summary["version"].as_str()),
        Ending::Aborted => ("abort", "reverted", Some("0.2.0")),
        Ending::ResumedWithoutReleases => ("resume", "needs_operator", None),
        Ending::AbortedWithoutReleases => ("abort", "reverted", None),
    };
    ctl.run(&["rollout", command, rollout]).await.unwrap();
    wait_for_phase(&ctl, rollout, phase).await;
    if let Some(version) = version {
        expect_shop(&[2, 3], version, "second-password").await;
    }
}

async fn expect_web_1_to_block_the_raise(ctl: &Ctl, rollout: &str) {
    let is_named = async || {
        let status = ctl.run(&["status"]).await?.stdout;
        anyhow::ensure!(status.contains("which waits for unreachable web-1"), "{status}");
        Ok(Some(status))
    };
    let status = wait::until("status names the dead host", PATIENCE, is_named).await.unwrap();
    assert_says(&status, &["upgraded nodes manage no apps", "relupctl node remove web-1"]);
    let refusal = ctl.expect_refusal(&["rollout", "resume", rollout]).await.unwrap();
    assert_says(&refusal, &["manages no apps", "relupctl status"]);
    assert!(AppSnapshot::take(address(2, 18080)).await.is_err(), "a waiting node has started its app");
}
