//! Private keys that relupctl writes in a git checkout.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::Checkout;

#[tokio::test(flavor = "multi_thread")]
async fn git_never_adds_the_key_of_an_operator() {
    let test = TestCluster::formed(1).await;
    let mut checkout = Checkout::empty(&test.path().join("developer"), test.ctl().program()).unwrap();
    checkout.socket = test.ctl().socket().to_owned();
    checkout.expect(0, "operator add early --role viewer").await.unwrap();
    checkout
        .shell("git init -q; echo '!*.pem' >.gitignore; mkdir leaked; touch leaked/key.pem")
        .await
        .unwrap();
    checkout.expect(0, "operator add second --role viewer").await.unwrap();
    checkout.expect(0, "--identity second status").await.unwrap();
    checkout.commit("Add everything").await.unwrap();
    assert_eq!(checkout.shell("git ls-files").await.unwrap(), ".gitignore\nleaked/key.pem");

    checkout.shell("rm -r leaked").await.unwrap();
    assert_says(&checkout.expect(1, "operator add leaked --role viewer").await.unwrap(), &["git tracks"]);
    checkout.shell("git rm -q --cached leaked/key.pem").await.unwrap();
    checkout.expect(0, "operator add leaked --role viewer").await.unwrap();

    for command in ["upgrade new-key signing[1].key", "cluster backup cluster.backup --unencrypted"] {
        checkout.expect(0, command).await.unwrap();
    }
    checkout.commit("Add everything again").await.unwrap();
    assert_eq!(checkout.shell("git ls-files").await.unwrap(), ".gitignore");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_identity_keeps_its_rights_and_ends_the_old_one() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let path = |name: &str| test.path().join(name).to_string_lossy().into_owned();
    let (old, new) = (path("old"), path("new"));
    ctl.run(&["operator", "add", "ci", "--role", "admin", "--out", &old]).await.unwrap();
    ctl.run(&["operator", "allow", "ci", "console"]).await.unwrap();
    let own = ctl.expect_refusal(&["--identity", &old, "operator", "renew", "ci", "--print"]).await.unwrap();
    assert_says(&own, &["your own key"]);
    assert_says(&ctl.expect_refusal(&["operator", "renew", "cj", "--print"]).await.unwrap(), &["cj"]);

    ctl.run(&["operator", "renew", "ci", "--out", &new]).await.unwrap();
    assert_says(
        &ctl.run(&["--identity", &new, "operator", "list"]).await.unwrap().stdout,
        &["admin, console"],
    );
    assert_says(&ctl.expect_refusal(&["--identity", &old, "status"]).await.unwrap(), &["revoked"]);
}
