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
async fn a_restart_applies_a_replaced_secret_and_a_rollback_keeps_it() {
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
    let runs_with = async |value| says(&checkout, 0, "app rpc System.get_env(~s(A))", &[value]).await;
    for keeping in ["restart --keep-settings", "restart --node n1"] {
        says(&checkout, 0, keeping, &["\"Use a secret\"", "stay pending: secret.A"]).await;
        runs_with("first").await;
    }
    says(&checkout, 0, "restart", &["new values of these secrets: A", "is completed"]).await;
    runs_with("second").await;
    says(&checkout, 1, "rollback", &["their earlier values: A", "`--restore-secrets`"]).await;

    checkout.write("../third", "A=third").unwrap();
    says(&checkout, 0, "secrets import ../third", &["secret A replaced"]).await;
    checkout.edit("lib/server.ex", "reuseaddr: true", "reuseaddr: true, nodelay: true").unwrap();
    checkout.edit(SPEC, "upgrade.bake", "service.memory_max = '90%'\nupgrade.bake").unwrap();
    checkout.edit(SPEC, "PORT =", "C = 'new', PORT =").unwrap();
    checkout.commit("Send without delay").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    let rolled_back = checkout.expect(0, "rollback").await.unwrap();
    assert_says(&rolled_back, &["keep their running values: A", "do not go back: service.memory_max"]);
    runs_with("third").await;
    says(&checkout, 0, "app rpc System.get_env(~s(C))", &["nil"]).await;
    let running = checkout.shell("git rev-parse --short=7 HEAD~1").await.unwrap();
    says(&checkout, 1, &format!("rollback --to {running}"), &["already runs 1.0.0"]).await;

    let (_, hint) = rolled_back.split_once("after this rollback, run `relupctl ").unwrap();
    let restore = hint.split('`').next().unwrap();
    says(&checkout, 1, restore, &["their earlier values: A", "`--restore-secrets`"]).await;
    says(&checkout, 0, &format!("{restore} --restore-secrets"), &["is completed"]).await;
    runs_with("second").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_to_an_unhealthy_release_completes_only_with_allow_downtime() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    let table = test.path().join("table");
    std::fs::write(&table, "").unwrap();
    let spec = std::fs::read_to_string(checkout.directory.join(SPEC)).unwrap();
    let check = format!("{{ name = 'table', exec = ['/usr/bin/test', '-e', {table:?}] }}, ");
    checkout.edit(SPEC, "100, check = [", &format!("20, check = [{check}")).unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    checkout.write(SPEC, &spec).unwrap();
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;

    std::fs::remove_file(table).unwrap();
    says(&checkout, 3, "rollback", &["`--allow-downtime`", "1 of 1 instances are healthy"]).await;
    says(&checkout, 0, "rollback --allow-downtime", &["hello back to 1.0.0", "is completed"]).await;
}
