//! The on-disk layouts of releases (a directory each, or the shared libraries of relupd 0.1.0), and upgrades
//! between the two.

use crate::support::{Host, get, transition, vsn};
use relupd_core::driver::{
    CheckResult, Condition, DriverError, Liveness, Method, RollbackStrategy, Transition,
};
use relupd_host::driver::backend::{Installer as _, Process as _, StagedRelease};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory of an application in a staged or placed tree.
fn library(tree: &Path, name: &str) -> PathBuf {
    let found = fs::read_dir(tree.join("lib")).unwrap().map(|entry| entry.unwrap().path());
    let starts = format!("{name}-");
    found.into_iter().find(|path| path.file_name().unwrap().to_string_lossy().starts_with(&starts)).unwrap()
}

/// Changes a byte of a library without changing its version, as another build machine would.
fn built_elsewhere(staged: &StagedRelease) {
    let app = library(&staged.tree, "stdlib").join("ebin/stdlib.app");
    let text = fs::read_to_string(&app).unwrap();
    fs::write(&app, format!("{text}%% built elsewhere\n")).unwrap();
}

async fn clean(host: &Host, version: &str) {
    let observed = host.driver.observe().await.unwrap();
    assert_eq!(
        (observed.condition.clone(), observed.permanent_version().cloned()),
        (Condition::Clean, Some(vsn(version)))
    );
    assert_eq!(host.info()["version"], version);
}

/// Restarts the VM within its process, as OTP does after a crash beyond the point of no return.
async fn restart_in_process(host: &Host) {
    let mut liveness = host.driver.liveness();
    let boot = |liveness: &Liveness| match liveness {
        Liveness::Up { boot_nonce } => Some(boot_nonce.clone()),
        _ => None,
    };
    let before = boot(&liveness.borrow_and_update()).unwrap();
    let _ = get(host.port, "/restart");
    liveness.wait_for(|now| boot(now).is_some_and(|now| now != before)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_library_with_the_same_version_and_other_bytes_is_accepted() {
    let host = Host::running("0.1.0").await;
    let staged = host.stage("0.2.0");
    built_elsewhere(&staged);
    host.driver.store.place(&staged).await.unwrap();
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    host.driver.install(&up).await.unwrap();
    host.driver.verify(&up).await.unwrap();
    host.driver.commit(&up).await.unwrap();
    clean(&host, "0.2.0").await;
    host.driver.restore(&up, RollbackStrategy::RelupDown).await.unwrap();
    clean(&host, "0.1.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_hot_upgrade_the_vm_starts_again_as_the_new_release() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    host.driver.install(&up).await.unwrap();
    host.driver.commit(&up).await.unwrap();
    restart_in_process(&host).await;
    clean(&host, "0.2.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_upgrades_hot_from_the_old_layout_and_rolls_back() {
    let mut host = Host::running_shared("0.1.0").await;
    let boot = host.info()["boot"].clone();
    host.whole = true;
    host.place("0.2.0").await;
    clean(&host, "0.1.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    host.driver.install(&up).await.unwrap();
    host.driver.verify(&up).await.unwrap();
    host.driver.commit(&up).await.unwrap();
    clean(&host, "0.2.0").await;
    assert_eq!(fs::read_link(host.root().join("current")).unwrap(), PathBuf::from("versions/0.2.0"));
    host.driver.restore(&up, RollbackStrategy::RelupDown).await.unwrap();
    clean(&host, "0.1.0").await;
    assert!(!host.root().join("current").exists());
    assert_eq!(host.info()["boot"], boot, "the VM has not restarted");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_upgrades_by_restart_from_the_old_layout_and_rolls_back() {
    let mut host = Host::running_shared("0.1.0").await;
    host.whole = true;
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Restart);
    host.driver.install(&up).await.unwrap();
    host.driver.commit(&up).await.unwrap();
    clean(&host, "0.2.0").await;
    host.driver.stop().await.unwrap();
    host.driver.start().await.unwrap();
    clean(&host, "0.2.0").await;
    host.driver.restore(&up, RollbackStrategy::Restart).await.unwrap();
    clean(&host, "0.1.0").await;
    host.driver.stop().await.unwrap();
    host.driver.start().await.unwrap();
    clean(&host, "0.1.0").await;
}

/// By default these libraries write in the app's working directory.
#[tokio::test(flavor = "multi_thread")]
async fn mnesia_and_sqlite_keep_every_row_across_upgrade_rollback_and_restart() {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/samples/rows");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../chaos-tests/sample/rows/build.sh");
    let built = Command::new(script).arg(&samples).output().unwrap();
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let archive = |version: &str| samples.join(format!("shop-{version}.tar.gz"));
    let mut host = Host::new();
    let mut rows = 0;
    let mut one_more = |host: &Host| {
        rows += 1;
        let (_, body) = host.get("/row").unwrap();
        let kept: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(kept, serde_json::json!({ "mnesia": rows, "sqlite": rows }));
    };
    // The first release shares its libraries, the next one gets a directory of its own.
    host.whole = false;
    host.driver.store.place(&host.stage_from(&archive("1.0.0"), "1.0.0")).await.unwrap();
    let first = Transition { from: None, ..transition("1.0.0", "1.0.0", Method::First) };
    host.driver.install(&first).await.unwrap();
    host.driver.commit(&first).await.unwrap();
    one_more(&host);
    host.whole = true;
    host.driver.store.place(&host.stage_from(&archive("1.1.0"), "1.1.0")).await.unwrap();
    for method in [Method::Hot, Method::Restart] {
        let operation = format!("test/{method}");
        let up = Transition { operation, ..transition("1.0.0", "1.1.0", method) };
        host.driver.install(&up).await.unwrap();
        one_more(&host);
        host.driver.commit(&up).await.unwrap();
        host.driver.stop().await.unwrap();
        host.driver.start().await.unwrap();
        one_more(&host);
        host.driver.restore(&up, RollbackStrategy::Restart).await.unwrap();
        one_more(&host);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registered_library_is_never_replaced_by_another_of_its_name() {
    let host = Host::running_shared("0.1.0").await;
    let staged = host.stage("0.2.0");
    let stdlib = std::fs::read_dir(staged.tree.join("lib")).unwrap().map(|entry| entry.unwrap().path());
    let stdlib = stdlib.into_iter().find(|path| path.to_string_lossy().contains("stdlib-")).unwrap();
    std::fs::write(stdlib.join("ebin/lists.beam"), "another").unwrap();
    let error = host.driver.store.place(&staged).await.unwrap_err();
    assert!(
        matches!(&error, DriverError::Refused { reason, .. } if reason.text.contains("stdlib-")),
        "{error}"
    );
    assert!(!host.driver.store.is_placed(&staged.version, &staged.manifest).await.unwrap());
    host.driver.repair(Some(&vsn("0.1.0"))).await.unwrap();
    assert_eq!(host.driver.observe().await.unwrap().condition, Condition::Clean);
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_that_relx_replaces_are_replaced_for_a_hot_upgrade() {
    let host = Host::with(|settings| {
        // OTP cannot read the configuration before the variable is replaced.
        let own = [("RELX_REPLACE_OS_VARS", "true"), ("GREETING", "\"hello, all\"")];
        settings.environment.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
    });
    for version in ["0.1.0", "0.2.0"] {
        let staged = host.stage(version);
        let config = staged.tree.join(format!("releases/{version}/sys.config"));
        let text = fs::read_to_string(&config).unwrap();
        fs::write(&config, text.replace(&format!("\"hello from {version}\""), "${GREETING}")).unwrap();
        host.driver.store.place(&staged).await.unwrap();
    }
    host.first("0.1.0").await;
    assert_eq!(host.info()["greeting"], "hello, all");
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    let checks = host.preflight(&up).await;
    assert!(checks.iter().all(|check| check.result == CheckResult::Passed), "{checks:#?}");
    host.driver.install(&up).await.unwrap();
    host.driver.verify(&up).await.unwrap();
    host.driver.commit(&up).await.unwrap();
    clean(&host, "0.2.0").await;
    assert_eq!(host.info()["greeting"], "hello, all");
}
