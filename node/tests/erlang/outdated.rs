//! VMs that a relupd older than 0.6.0 started: they keep running, and every upgrade or rollback restarts them.

use crate::support::{Host, transition, vsn};
use relupd_analysis::Changes;
use relupd_core::driver::{
    CheckResult, Condition, Drained, DriverError, Method, Purge, RollbackStrategy, Transition,
};
use relupd_host::driver::backend::{Installer as _, Process as _};
use relupd_proto::api::v1::EvaluateRequest;
use relupd_proto::peer::v1::console_question::Step;
use relupd_release::verdict::RestartCause;
use std::assert_matches;
use std::process::Command;

/// Makes the running VM report the link revision of relupd 0.5.0, and restarts the daemon as an upgrade would.
async fn outdate(host: Host) -> Host {
    let link = include_str!("../../otp/src/vm/relupd_link.erl");
    let directory = host.directory.path();
    let source = directory.join("relupd_link.erl");
    std::fs::write(&source, link.replace("revision => ?REVISION", "revision => 7")).unwrap();
    assert!(Command::new("erlc").arg("-o").arg(directory).arg(&source).status().unwrap().success());

    let expression = format!(r#"{{module, _}} = code:load_abs("{}/relupd_link")."#, directory.display());
    let load = Step::Evaluate(EvaluateRequest { erlang: true, expression, ..Default::default() });
    let session = host.driver.app_vm.console(Vec::new(), load).await.unwrap().handle;
    loop {
        let poll = Step::Poll(Default::default());
        let answer = host.driver.app_vm.console(session.clone(), poll).await.unwrap();
        assert!(!answer.failed, "{answer:?}");
        if answer.end.is_some() {
            break;
        }
    }
    // The link runs the loaded code from its next connection on.
    let host = host.reopen();
    host.settle().await;
    host
}

/// An outdated VM in the middle of a rollout, with a hot upgrade from 0.1.0 to 0.2.0 on trial.
async fn outdated_on_trial() -> (Host, Transition) {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    host.driver.install(&up).await.unwrap();
    (outdate(host).await, up)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_vm_keeps_running_until_a_deploy_restarts_it() {
    let host = Host::running("0.1.0").await;
    let boot = host.info()["boot"].clone();
    let host = outdate(host).await;
    assert_eq!(host.driver.observe().await.unwrap().condition, Condition::Clean);

    let (running, changes) = (vsn("0.1.0"), Changes::default());
    let derived = host.driver.hot_checks.verdict(&running, &changes, &Default::default()).await.unwrap();
    assert_eq!(derived.reasons[0].cause, RestartCause::OlderVm);

    host.place("0.2.0").await;
    let hot = transition("0.1.0", "0.2.0", Method::Hot);
    let checks = host.preflight(&hot).await;
    let is_refusal = |result: &CheckResult| match result {
        CheckResult::NotHot { reason, .. } => reason.contains("older than 0.6.0"),
        _ => false,
    };
    assert!(checks.iter().any(|check| is_refusal(&check.result)), "{checks:#?}");
    assert_matches!(host.driver.install(&hot).await, Err(DriverError::NeedsRestart { .. }));
    let info = host.info();
    assert_eq!((&info["version"], &info["boot"]), (&"0.1.0".into(), &boot));

    host.driver.install(&transition("0.1.0", "0.2.0", Method::Restart)).await.unwrap();
    assert_eq!(host.info()["version"], "0.2.0");
    let next = host.driver.hot_checks.verdict(&vsn("0.2.0"), &changes, &Default::default()).await.unwrap();
    assert!(next.reasons.iter().all(|reason| reason.cause != RestartCause::OlderVm), "{next}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trial_of_an_outdated_vm_is_committed_without_a_restart() {
    let (host, up) = outdated_on_trial().await;
    let boot = host.info()["boot"].clone();
    host.driver.install(&up).await.unwrap();
    host.driver.verify(&up).await.unwrap();
    assert_matches!(host.driver.drain(&up, Purge::Soft).await, Ok(Drained::Clear(_)));
    host.driver.commit(&up).await.unwrap();

    let observed = host.driver.observe().await.unwrap();
    assert_eq!(observed.permanent_version(), Some(&vsn("0.2.0")));
    assert_eq!(observed.condition, Condition::Clean);
    assert_eq!(host.info()["boot"], boot);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trial_of_an_outdated_vm_is_rolled_back_by_restart() {
    let (host, up) = outdated_on_trial().await;
    let by_relup = host.driver.restore(&up, RollbackStrategy::RelupDown).await;
    assert_matches!(by_relup, Err(DriverError::NeedsRestart { .. }));
    assert_eq!(host.info()["version"], "0.2.0");

    host.driver.restore(&up, RollbackStrategy::Restart).await.unwrap();
    assert_eq!(host.info()["version"], "0.1.0");
    assert_eq!(host.driver.observe().await.unwrap().condition, Condition::Clean);
}
