//! Staging and production share the name of a release, and real VMs run it.

use super::shared_cluster::{HIDDEN_VERSION, SharedCluster, add_key};
use crate::support::{TestCluster, assert_says};
use chaos_tests::artifacts::stub_release;
use chaos_tests::checkout::{Checkout, GREETING, SPEC};

/// A project with both environments, each with a context of the same name.
async fn project(test: &TestCluster) -> Checkout {
    let (mut checkout, _) = test.hello("").await;
    let other_port = test.cluster.another_app_port().unwrap();
    let root = test.path().join("n1/opt/staging");
    let spec = std::fs::read_to_string(checkout.directory.join(SPEC)).unwrap();
    let environments = format!(
        "[env.production]\ncontext = 'production'\n\
         [env.staging]\ncontext = 'staging'\nname = 'staging'\nrelease = 'hello'\nroot = {root:?}\n\
         environment.PORT = '{other_port}'\nhealth.check = [{{ tcp = '{{{{node.address}}}}:{other_port}' }}]\n"
    );
    checkout.write(SPEC, &(spec + &environments)).unwrap();
    checkout.commit("Add staging").await.unwrap();
    checkout.socket.clear();
    checkout
}

/// Chooses the identity for both environments.
async fn use_key(checkout: &Checkout, identity: &str) {
    let contexts =
        format!("contexts.staging.identity = {identity:?}\ncontexts.production.identity = {identity:?}");
    let script = format!("mkdir -p ~/.config/relupctl; echo '{contexts}' >~/.config/relupctl/contexts.toml");
    checkout.shell(&script).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limited_key_deploys_hot_and_only_a_key_for_both_apps_promotes() {
    let test = TestCluster::formed(1).await;
    let checkout = project(&test).await;
    let says = async |code, command: &str, parts: &[&str]| {
        assert_says(&checkout.expect(code, command).await.unwrap(), parts);
    };
    let admin = test.ctl().add_admin("admin", test.path()).await.unwrap();
    use_key(&checkout, &admin).await;
    for environment in ["staging", "production"] {
        says(0, &format!("deploy --yes --env {environment}"), &["First installation"]).await;
    }
    let ci = add_key(&test, "ci", &["--app", "staging"]).await;
    let both = add_key(&test, "both", &["--app", "staging", "--app", "hello"]).await;

    use_key(&checkout, &ci).await;
    checkout.edit(GREETING, "Hello,", "Hi,").unwrap();
    let commit = checkout.commit("Greet briefly").await.unwrap();
    says(0, "deploy --yes --env staging", &["Hot upgrade", "completed"]).await;
    says(0, "rollback --yes --watch --env staging", &["completed"]).await;
    says(0, "deploy --yes --retry --env staging", &["already uploaded", "Hot upgrade"]).await;
    says(0, "logs --env staging", &[]).await;
    for command in ["deploy --yes --env production", "deploy --yes --env production --from staging"] {
        says(1, command, &["is limited to staging"]).await;
    }
    let version = format!("1.0.0+g{commit}");
    let refusal = test.ctl().expect_refusal(&["plan", "hello", &version]).await.unwrap();
    assert_says(&refusal, &["not for app hello"]);

    use_key(&checkout, &both).await;
    says(0, "deploy --yes --env production --from staging", &["Hot upgrade", "completed"]).await;
    says(0, "status --env production", &[&commit]).await;

    // Production's release is a copy, to which the key for staging can add nothing.
    use_key(&checkout, &ci).await;
    let releases: Vec<serde_json::Value> = test.ctl().json(&["release", "list"]).await.unwrap();
    let copy =
        releases.iter().find(|release| release["pushed_by"] == "both").unwrap()["version"].as_str().unwrap();
    let relup = format!("release relup --derive --from 1.0.0 --to {copy} --env staging");
    says(1, &relup, &["other apps can run"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limited_key_only_adds_releases_of_its_own_app() {
    let shared = SharedCluster::start().await;
    let ctl = shared.test.ctl();
    let directory = shared.test.path().join("other");
    let archive =
        |name, version| stub_release(&directory, name, version).unwrap().to_string_lossy().into_owned();
    let key = ["--identity", shared.key.as_str()];
    for (command, reason) in [
        (&["release", "push", &archive("blog", "8.0.0")][..], "cannot push releases named blog"),
        (&["release", "push", &archive("shop", HIDDEN_VERSION)], "another app has a release"),
        (&["release", "push", &archive("shop", "0.3.0"), "--replace"], "cannot replace releases"),
        (&["release", "remove", "0.2.0"], "cannot change or remove releases"),
        (&["plan", "staging", HIDDEN_VERSION], "not found"),
    ] {
        assert_says(&ctl.expect_refusal(&[&key, command].concat()).await.unwrap(), &[reason]);
    }

    // The push does not make a plan of production stale.
    ctl.run(&["rollout", "abort", &shared.rollout]).await.unwrap();
    ctl.watch_to_end(&shared.rollout).await.unwrap();
    let plan = ctl.plan("production", HIDDEN_VERSION).await.unwrap();
    ctl.run(&[&key[..], &["release", "push", &archive("shop", "0.3.0")]].concat()).await.unwrap();
    ctl.run(&[&key[..], &["plan", "staging", "0.3.0"]].concat()).await.unwrap();
    ctl.start(&plan).await.unwrap();
}
