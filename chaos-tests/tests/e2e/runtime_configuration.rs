//! How often a hot deploy evaluates `runtime.exs`, and which result the app gets.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING, SPEC, quick_spec};
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_evaluates_each_configuration_once_and_never_reuses_that_of_another_plan() {
    let test = TestCluster::formed(1).await;
    let mut checkout =
        Checkout::of_hello(&test.path().join("developer"), test.ctl().program()).await.unwrap();
    checkout.socket = test.ctl().socket().to_owned();
    let root = format!("root = \"{}/n1/opt/hello\"", test.cluster.directory().display());
    checkout.write(SPEC, &quick_spec(&root, test.cluster.another_app_port().unwrap())).unwrap();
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
}
