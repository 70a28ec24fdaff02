//! `rollback`, `restart` and `secrets` say what has just happened, and what they will and will not change.

use crate::deploys::{hello, says};
use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{GREETING, SPEC};

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_after_a_failed_deploy_asks_and_versions_select_releases() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    let good = format!("1.0.0+g{}", checkout.commit("Welcome visitors").await.unwrap());
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;

    checkout.edit("lib/server.ex", "reuseaddr: true", "reuseaddr: :broken").unwrap();
    let broken = format!("1.0.0+g{}", checkout.commit("Break the server").await.unwrap());
    let failed = checkout.command("deploy --yes").output().await.unwrap();
    let notes = String::from_utf8_lossy(&failed.stderr);
    assert_eq!(failed.status.code(), Some(3), "{notes}");
    assert_says(
        notes.lines().last().unwrap(),
        &[&format!("hello now runs {good}"), "Welcome visitors", "1 of 1 instances are healthy"],
    );

    says(&checkout, 1, "deploy --yes", &["`--retry`"]).await;
    says(&checkout, 1, "rollback --yes", &["has already been rolled back", "`--to 1.0.0`"]).await;
    let declined = test.on_terminal(1, "rollback hello", "n\n").await;
    assert_says(&declined, &["has already been rolled back", "\"Add a spec\"", "nothing was changed"]);
    says(&checkout, 0, &format!("quarantine lift {broken}"), &["quarantine lifted"]).await;
    says(&checkout, 1, &format!("rollback --to {broken}"), &["has no earlier revision"]).await;
    says(&checkout, 0, "rollback 1.0.0 --dry-run", &["hello back to 1.0.0 "]).await;
    let first = checkout.shell("git rev-parse --short=7 HEAD~2").await.unwrap();
    says(&checkout, 0, &format!("rollback --to {first} --dry-run"), &["hello back to 1.0.0 "]).await;
    assert_says(&test.on_terminal(0, "rollback hello --to 1.0.0", "").await, &["is completed"]);
    says(&checkout, 1, &format!("deploy --yes {good}"), &["and this deploys it again", "`--retry`"]).await;
    says(&checkout, 0, &format!("plan hello {good}"), &["risk (--retry)", "--retry --watch`"]).await;
    says(&checkout, 1, "rollout start hello", &["and this deploys it again", "`--retry`"]).await;
    says(&checkout, 0, &format!("deploy --yes --retry {good}"), &["is completed"]).await;
    says(&checkout, 1, "logs helo", &["did you mean hello?"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_secret_is_named_by_a_restart_and_by_a_rollback_which_can_keep_it() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    checkout.edit(SPEC, "PORT =", "A = '{{secret.A}}', B = 'a:${HIDDEN}', PORT =").unwrap();
    checkout.commit("Use a secret").await.unwrap();
    says(&checkout, 0, "secrets list", &["not set"]).await;
    checkout.write("../first", "A=first").unwrap();
    says(&checkout, 0, "secrets import ../first", &["secret A set"]).await;
    let refused = checkout.expect(1, "deploy --yes").await.unwrap();
    assert_says(&refused, &["environment.B contains a variable", "{{literal}}"]);
    assert!(!refused.contains("HIDDEN"), "{refused}");
    checkout.edit(SPEC, "B = 'a:", "B = '{{literal}}a:").unwrap();
    checkout.commit("Use a secret").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    says(&checkout, 0, "app rpc System.get_env(~s(B))", &["a:${HIDDEN}"]).await;

    checkout.write("../second", "A=second").unwrap();
    says(&checkout, 0, "secrets import ../second", &["secret A replaced", "run `relupctl deploy`"]).await;
    says(&checkout, 0, "restart --watch", &["\"Use a secret\"", "stay pending: secret.A"]).await;

    checkout.edit("lib/server.ex", "reuseaddr: true", "reuseaddr: true, nodelay: true").unwrap();
    checkout.edit(SPEC, "upgrade.bake", "service.memory_max = '90%'\nupgrade.bake").unwrap();
    checkout.commit("Send without delay").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    let declined = test.on_terminal(1, "rollback hello", "n\n").await;
    assert_says(
        &declined,
        &["their earlier values: A", "--keep-settings", "do not go back: service.memory_max"],
    );
    says(&checkout, 0, "rollback --keep-settings --watch", &["hello back to 1.0.0 ", "is completed"]).await;
    says(&checkout, 1, "rollback --to 1.0.0", &["already runs 1.0.0"]).await;
    says(&checkout, 0, "app rpc System.get_env(~s(A))", &["second"]).await;
}
