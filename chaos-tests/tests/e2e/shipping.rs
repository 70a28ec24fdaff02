//! A deploy ships what this build made from this working tree, and undoes nobody's work silently.

use crate::deploys::{hello, says};
use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING, SPEC};
use chaos_tests::wait;
use std::process::Stdio;
use std::time::Duration;

/// Reads a file of the release that the app is committed to, on the first node.
async fn deployed(test: &TestCluster, file: &str) -> Option<String> {
    let apps: Vec<serde_json::Value> = test.ctl().json(&["app", "list"]).await.unwrap();
    let versions = test.cluster.directory().join("n1/opt/hello/versions");
    std::fs::read_to_string(versions.join(apps[0]["current"].as_str().unwrap()).join(file)).ok()
}

async fn clone_of(checkout: &Checkout, test: &TestCluster) -> Checkout {
    let mut clone = Checkout::empty(&test.path().join("colleague"), test.ctl().program()).unwrap();
    clone.socket.clone_from(&checkout.socket);
    clone.shell(&format!("git clone -q {} .", checkout.directory.display())).await.unwrap();
    clone
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_of_an_earlier_build_is_deployed() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    checkout
        .shell("mkdir -p rel/overlays/etc priv; echo old >rel/overlays/etc/old.pem; echo key | tee -a .gitignore >priv/key")
        .await
        .unwrap();
    says(&checkout, 1, "deploy --yes", &["1 file that git ignores, which may be private: priv/key"]).await;
    checkout.edit(SPEC, "upgrade.bake", "build.ships = ['priv/key']\nupgrade.bake").unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();
    assert_eq!(deployed(&test, "etc/old.pem").await.unwrap(), "old\n");

    // The module keeps its size, and gets an older date.
    checkout.shell(&format!("rm rel/overlays/etc/old.pem; sed -i s/Hello,/Howdy,/ {GREETING}; touch -t 200001010000 {GREETING}")).await.unwrap();
    says(&checkout, 0, "deploy --yes", &["2 files changed"]).await;
    assert_eq!(deployed(&test, "etc/old.pem").await, None);

    let piped = "build.command = 'MIX_ENV=prod mix release --overwrite | tee log'\nbuild.archive = '_build/prod/rel/hello'";
    checkout.edit(SPEC, "upgrade.bake", &format!("{piped}\nupgrade.bake")).unwrap();
    says(&checkout, 0, "deploy --yes", &["Nothing to do"]).await;
    checkout.edit(GREETING, "end", "dne").unwrap();
    says(
        &checkout,
        1,
        "deploy --yes",
        &["TokenMissingError", "the build did not write _build/prod/rel/hello"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn the_cookie_changes_only_if_the_project_changes_it() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    // A VM without a name starts no epmd, and still gets its cookie.
    checkout
        .edit(
            SPEC,
            "distribution.mode = \"off\"\nenvironment = {",
            "environment = { RELEASE_DISTRIBUTION = \"none\",",
        )
        .unwrap();
    // Without the variable, mix generates one.
    checkout
        .edit(
            "mix.exs",
            "app: :hello,",
            "app: :hello, releases: [hello: [cookie: System.get_env(\"COOKIE\")]],",
        )
        .unwrap();
    checkout.commit("Leave distribution to the release").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    let generated = deployed(&test, "releases/COOKIE").await.unwrap();

    let colleague = clone_of(&checkout, &test).await;
    colleague.edit(GREETING, "Hello,", "Hi,").unwrap();
    says(&colleague, 0, "deploy --yes", &["Hot upgrade"]).await;
    assert_eq!(deployed(&test, "releases/COOKIE").await.unwrap(), generated);

    // It has the form of a generated one.
    let own = format!("{}====", "A".repeat(52));
    colleague.edit("mix.exs", "System.get_env(\"COOKIE\")", &format!("{own:?}")).unwrap();
    says(&colleague, 1, "deploy --yes --hot", &["1 file changed", "a new cookie needs a restart"]).await;
    says(&colleague, 0, "deploy --yes", &["by restart", "the cookie changes, so every VM restarts"]).await;
    assert_eq!(deployed(&test, "releases/COOKIE").await.unwrap(), own);
    colleague.edit(SPEC, "upgrade.bake", "keep = 9\nupgrade.bake").unwrap();
    says(&colleague, 0, "deploy --yes", &["already uploaded", "spec applied"]).await;
    says(&checkout, 0, "deploy --dry-run", &["relupd sets", "keep = 5"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_stops_if_a_colleague_deploys_or_rolls_back_during_its_build() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    let colleague = clone_of(&checkout, &test).await;
    colleague.edit(GREETING, "Hello,", "Fixed,").unwrap();
    let fix = colleague.commit("Fix the greeting").await.unwrap();

    let script = "MIX_ENV=prod mix release --path out; touch built; until rm go; do sleep 0.1; done";
    checkout
        .edit(
            SPEC,
            "upgrade.bake",
            &format!("build = {{ command = '{script}', archive = 'out' }}\nupgrade.bake"),
        )
        .unwrap();
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Welcome visitors").await.unwrap();
    for (own, meanwhile, code, expected) in [
        ("deploy --yes", "deploy --yes", 1, &[&fix, "after this command began", "`--force`"][..]),
        ("deploy --yes", "rollback --watch", 1, &["rolled back to 1.0.0 (rollout r3"]),
        (
            "deploy --yes --force",
            "deploy --yes --retry",
            0,
            &["is not an ancestor of this one", "Hot upgrade from 1.0.0+g"],
        ),
    ] {
        let building = checkout.command(own).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let is_built = async || Ok(std::fs::remove_file(checkout.directory.join("built")).ok());
        wait::closely("the release is built", Duration::from_secs(300), is_built).await.unwrap();
        says(&colleague, 0, meanwhile, &["is completed"]).await;
        checkout.write("go", "").unwrap();
        let ended = building.wait_with_output().await.unwrap();
        let said = String::from_utf8([ended.stderr, ended.stdout].concat()).unwrap();
        assert_eq!(ended.status.code(), Some(code), "{said}");
        assert_says(&said, expected);
    }
}
