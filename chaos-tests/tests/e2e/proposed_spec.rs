//! A deploy is placed and checked with the spec that it brings.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING, SPEC, Visitor, quick_spec};
use std::fs;
use std::path::Path;

/// The exit code of a deploy that a check refuses.
const REFUSED: i32 = 1;

/// The number of placed releases in which `uploads` leads to a directory.
fn with_uploads(root: &Path) -> usize {
    let versions = fs::read_dir(root.join("versions")).unwrap();
    versions.filter(|version| version.as_ref().unwrap().path().join("uploads").is_dir()).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn writable_paths_change_in_the_deploy_that_brings_them() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let mut checkout = Checkout::of_hello(&test.path().join("developer"), ctl.program()).await.unwrap();
    checkout.socket = ctl.socket().to_owned();
    let root = test.cluster.directory().join("n1/opt/hello");
    let spec = quick_spec(&format!("root = {root:?}"), test.cluster.another_app_port().unwrap());
    checkout.write(SPEC, &spec).unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();

    // This places the next release under the applied spec.
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Welcome visitors").await.unwrap();
    checkout.write(SPEC, &format!("{spec}\n[paths]\nwritable = [\"uploads\"]\n")).unwrap();
    checkout.expect(0, "deploy --dry-run").await.unwrap();
    assert_eq!(with_uploads(&root), 0);
    checkout.expect(0, "deploy --yes").await.unwrap();
    assert_eq!(with_uploads(&root), 1);

    checkout.write(SPEC, &spec).unwrap();
    checkout.expect(0, "deploy --dry-run").await.unwrap();
    assert_eq!(with_uploads(&root), 1);
    let removed = checkout.expect(0, "deploy --yes").await.unwrap();
    assert_says(&removed, &["by restart", "spec changes: paths.writable"]);
    assert_eq!(with_uploads(&root), 0);
    assert!(root.join("shared/uploads").is_dir(), "the app's data stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_names_a_host_that_lacks_a_package() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let mut checkout = Checkout::of_hello(&test.path().join("developer"), ctl.program()).await.unwrap();
    checkout.socket = ctl.socket().to_owned();
    let (root, port) =
        (test.cluster.directory().join("n1/opt/hello"), test.cluster.another_app_port().unwrap());
    let write =
        |keys: &str| checkout.write(SPEC, &quick_spec(&format!("root = {root:?}\n{keys}"), port)).unwrap();
    let missing = "packages = ['dpkg', 'relupd-no-such-package']";
    let refusal = ["n1", "not installed: relupd-no-such-package", "relupctl setup"];

    write(missing);
    assert_says(&checkout.expect(REFUSED, "deploy --yes").await.unwrap(), &refusal);
    write("");
    checkout.expect(0, "deploy --yes").await.unwrap();
    let node = test.cluster.apps()[0].1.ip();
    let mut visitor = Visitor::connect((node, port).into()).await.unwrap();
    visitor.visit().await.unwrap();

    // Only the proposed spec lists the package, and nothing else changes.
    write(missing);
    assert_says(&checkout.expect(REFUSED, "deploy --yes").await.unwrap(), &refusal);
    write(&format!("{missing}\nupgrade.checks.packages = 'warn'"));
    checkout.expect(0, "deploy --yes").await.unwrap();
    assert_says(&visitor.visit().await.unwrap(), &["Hello"]);

    write(missing);
    checkout.expect(0, "deploy --yes").await.unwrap();
    checkout.expect(0, "app restart hello --watch").await.unwrap();
}
