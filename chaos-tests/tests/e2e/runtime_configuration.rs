//! How often a hot deploy evaluates `runtime.exs`, which result the app gets, and what happens if it raises.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{GREETING, SPEC, Visitor};
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_evaluates_each_configuration_once_and_never_reuses_that_of_another_plan() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = test.hello("").await;
    let [evaluations, motto] = ["evaluations", "motto"].map(|name| test.path().join(name));
    fs::write(&motto, "first").unwrap();
    checkout.shell("mkdir -p rel; echo '+S 3:3' >> rel/vm.args.eex").await.unwrap();
    let runtime = format!(
        "File.write!({evaluations:?}, \"x\", [:append])\n\
         config :hello, motto: String.to_atom(File.read!({motto:?})), pool: System.schedulers_online()"
    );
    checkout.configure_at_boot(&runtime).await.unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();

    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Welcome visitors").await.unwrap();
    assert_says(&checkout.expect(0, "deploy --dry-run").await.unwrap(), &["Hot upgrade"]);
    fs::write(&motto, "second").unwrap();
    fs::write(&evaluations, "").unwrap();
    assert_says(&checkout.expect(0, "deploy --yes").await.unwrap(), &["Hot upgrade", "is completed"]);

    assert_eq!(fs::read_to_string(&evaluations).unwrap(), "xx", "once for each of the two releases");
    let rendered =
        format!("cat {}/n1/opt/hello/releases/1.0.0+*/sys.config", test.cluster.directory().display());
    assert_says(&checkout.shell(&rendered).await.unwrap(), &["{motto,second}", "{pool,3}"]);

    // The running release now has a rendered file, which is evaluated again only if it is lost.
    let rendered_files = rendered.replace("cat ", "readlink ");
    for (old, new, is_lost) in [("Welcome,", "Hi,", false), ("Hi,", "Howdy,", true)] {
        if is_lost {
            checkout.shell(&format!("{rendered_files} | xargs rm")).await.unwrap();
        }
        checkout.edit(GREETING, old, new).unwrap();
        checkout.commit("Change the greeting").await.unwrap();
        fs::write(&evaluations, "").unwrap();
        assert_says(&checkout.expect(0, "deploy --yes").await.unwrap(), &["Hot upgrade", "is completed"]);
        assert_eq!(fs::read_to_string(&evaluations).unwrap(), if is_lost { "xx" } else { "x" });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_app_is_never_stopped_for_a_configuration_that_raises() {
    const RUNTIME: &str = "config/runtime.exs";
    let test = TestCluster::formed(1).await;
    let (checkout, port) = test.hello("").await;
    checkout.configure_at_boot("System.fetch_env!(\"ADDRESS\")").await.unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();
    let mut visitor = Visitor::connect(test.cluster.members()[0].app(port)).await.unwrap();

    checkout.edit(SPEC, "ADDRESS =", "ADRESS =").unwrap();
    assert_says(
        &checkout.expect(1, "deploy --yes").await.unwrap(),
        &["would fail to boot", "ADDRESS is not set"],
    );
    checkout.edit(SPEC, "ADRESS =", "ADDRESS =").unwrap();

    checkout
        .edit(RUNTIME, "System.fetch_env!(\"ADDRESS\")", "File.read!(System.fetch_env!(\"KEY_FILE\"))")
        .unwrap();
    checkout.commit("Read a key").await.unwrap();
    for deploy in ["deploy --yes", "deploy --yes --restart"] {
        assert_says(
            &checkout.expect(1, deploy).await.unwrap(),
            &["would fail to boot", "KEY_FILE is not set"],
        );
    }

    // The first task writes the wrong file, and the second one the right file.
    let key = test.path().join("key");
    checkout.shell("mkdir -p rel/overlays; touch rel/overlays/NOTICE.txt").await.unwrap();
    checkout.shell("mkdir -p rel/overlays/bin; cd rel/overlays/bin; printf '#!/bin/sh\\ntouch $KEY_FILE$1' >key; chmod +x key").await.unwrap();
    checkout.edit(SPEC, "ADDRESS =", &format!("KEY_FILE = {key:?}, ADDRESS =")).unwrap();
    checkout
        .edit(SPEC, "upgrade.bake", "task = [{ name = 'key', run = ['bin/key', '.old'] }]\nupgrade.bake")
        .unwrap();
    checkout.commit("Write the key").await.unwrap();
    assert_says(
        &checkout.expect(3, "deploy --yes").await.unwrap(),
        &["unless a task fixes that", "File.Error"],
    );
    assert_eq!(visitor.visit().await.unwrap(), "Hello, visitor 1");

    checkout.edit(SPEC, ", '.old'", "").unwrap();
    assert_says(&checkout.expect(0, "deploy --yes").await.unwrap(), &["is completed"]);
}
