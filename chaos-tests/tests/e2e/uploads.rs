//! The directory for uploads that `docs/guides/uploads.md` describes.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING, SPEC, quick_spec};
use chaos_tests::wait;
use std::fs;
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

const WRITE: &str = r#"path = Path.join(System.fetch_env!("HOME"), "uploads"); File.mkdir_p!(path); File.write!(path <> "/photo", "a cat")"#;
const READ: &str = r#"File.read!(Path.join(System.fetch_env!("HOME"), "uploads/photo"))"#;

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_outlives_deploys_its_release_and_a_rollback() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let mut checkout = Checkout::of_hello(&test.path().join("developer"), ctl.program()).await.unwrap();
    checkout.socket = ctl.socket().to_owned();
    let root = test.cluster.directory().join("n1/opt/hello");
    let spec = quick_spec(&format!("root = {root:?}\nkeep = 2"), test.cluster.another_app_port().unwrap());
    checkout.write(SPEC, &spec).unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();
    let rpc = async |expression: &str| ctl.run(&["app", "rpc", "hello", expression]).await.unwrap().stdout;
    rpc(WRITE).await;
    let version = ctl.status().await.unwrap().instance("n1", "hello").unwrap().settled.clone();
    let first = root.join("versions").join(version);
    assert!(first.is_dir());

    for (from, to) in [("Hello,", "Welcome,"), ("Welcome,", "Greetings,")] {
        checkout.edit(GREETING, from, to).unwrap();
        checkout.commit("Change the greeting").await.unwrap();
        checkout.expect(0, "deploy --yes --restart").await.unwrap();
        assert_says(&rpc(READ).await, &["a cat"]);
    }
    let is_removed = async || Ok((!first.exists()).then_some(()));
    wait::until("`keep` removes the first release", PATIENCE, is_removed).await.unwrap();
    checkout.expect(0, "rollback hello --watch").await.unwrap();
    assert_says(&rpc(READ).await, &["a cat"]);
    assert_eq!(fs::read_to_string(root.join("uploads/photo")).unwrap(), "a cat");
}
