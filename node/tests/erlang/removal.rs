//! Which releases a host may delete, and what a release inherits from an earlier one with the same version.

use crate::support::{Host, transition, vsn};
use relupd_core::driver::{Method, RollbackStrategy};
use relupd_core::ids::Digest;
use relupd_host::driver::backend::{Installer as _, Process as _, StagedRelease, Wanted};
use relupd_host::driver::removal::Removal;
use std::fs;
use std::sync::Arc;

async fn remove(host: &Host, version: &str) -> Removal {
    host.driver.store.remove(&vsn(version), Digest::of(version.as_bytes())).await.unwrap()
}

/// Another build with the version 0.2.0.
fn earlier_build(host: &Host) -> StagedRelease {
    StagedRelease { manifest: Digest::of(b"earlier"), ..host.stage("0.2.0") }
}

async fn upgrade(host: &Host) {
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    host.driver.install(&up).await.unwrap();
    host.driver.verify(&up).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_was_rolled_back_stays_until_the_vm_restarts() {
    let host = Host::running("0.1.0").await;
    host.place("0.4.0").await;
    upgrade(&host).await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    host.drained(&up).await;
    host.driver.restore(&up, RollbackStrategy::RelupDown).await.unwrap();

    let host = host.reopen();
    host.settle().await;
    assert_eq!(remove(&host, "0.2.0").await, Removal::InUse);
    assert_eq!(remove(&host, "0.4.0").await, Removal::Gone, "it never ran");

    host.driver.stop().await.unwrap();
    host.driver.start().await.unwrap();
    assert_eq!(remove(&host, "0.2.0").await, Removal::Gone);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_is_used_again_is_judged_by_its_own_modules() {
    let host = Host::running("0.1.0").await;
    let (earlier, module) = (earlier_build(&host), "ebin/shop_counter.beam");
    let old = host.tree("0.1.0").join("lib/shop-0.1.0").join(module);
    fs::write(earlier.tree.join("lib/shop-0.2.0").join(module), fs::read(old).unwrap()).unwrap();
    host.driver.store.place_for_plan(&earlier).await.unwrap();
    // An observation reads the modules of every placed release.
    host.driver.observe().await.unwrap();
    let nothing: Wanted = Arc::new(|_| false);
    host.driver.store.remove_unplanned(&nothing).await.unwrap();
    assert!(!host.tree("0.2.0").exists());
    upgrade(&host).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_is_used_again_is_installed_with_its_own_applications() {
    let host = Host::running("0.1.0").await;
    let earlier = earlier_build(&host);
    fs::rename(earlier.tree.join("lib/shop-0.2.0"), earlier.tree.join("lib/shop-0.1.9")).unwrap();
    let path = earlier.tree.join("releases/0.2.0/shop.rel");
    let rel = fs::read_to_string(&path).unwrap();
    assert!(rel.contains("{shop,\"0.2.0\"}"), "{rel}");
    fs::write(&path, rel.replace("{shop,\"0.2.0\"}", "{shop,\"0.1.9\"}")).unwrap();
    host.driver.store.place(&earlier).await.unwrap();
    upgrade(&host).await;
}
