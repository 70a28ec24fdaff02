//! Runs the commands behind the manual's sample output.

use crate::support::{TestCluster, quick};
use chaos_tests::artifacts::Binaries;
use chaos_tests::checkout::{Checkout, GREETING, SPEC, Stopper, quick_spec};
use chaos_tests::cluster::{SpecConfig, free_port};
use chaos_tests::manual::check_sample;
use chaos_tests::wait;
use std::net::Ipv4Addr;
use std::time::Duration;

const LOCAL_GUIDE: &str = "docs/guides/local.md";

/// A terminal interleaves stderr and stdout.
async fn terminal(checkout: &Checkout, relupctl: &str, arguments: &str) -> String {
    checkout.shell(&format!("'{relupctl}' {arguments} 2>&1 || true")).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_readme_shows_real_deploys() {
    let mut test = TestCluster::prepared(3).await;
    test.cluster.enable_proxies().unwrap();
    test.cluster.form().await.unwrap();
    let ctl = test.ctl();
    let mut checkout = Checkout::of_hello(&test.path().join("developer"), ctl.program()).await.unwrap();
    checkout.socket = ctl.socket().to_owned();
    let relupctl = ctl.program().to_string_lossy();
    let run = async |arguments| terminal(&checkout, &relupctl, arguments).await;

    let root = format!("root = \"{}/{{{{node.name}}}}/opt/hello\"", test.cluster.directory().display());
    let ports = [(); 2].map(|()| test.cluster.another_app_port().unwrap());
    let spec = quick_spec(&root, ports[0]);
    checkout.write(SPEC, &spec.replace("bake = \"0s\"", "bake = \"1s\"")).unwrap();
    checkout.overlap_behind_proxy(ports).unwrap();
    checkout.commit("Add a spec").await.unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();

    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Welcome visitors").await.unwrap();
    check_sample("README.md", "a hot deploy", &run("deploy --yes").await).unwrap();

    checkout.edit("lib/server.ex", "reuseaddr: true", "reuseaddr: true, backlog: 1024").unwrap();
    checkout.commit("Raise the backlog").await.unwrap();
    check_sample("README.md", "a restart", &run("deploy --yes").await).unwrap();

    checkout.edit("lib/server.ex", "\"PORT\"", "\"HTTP_PORT\"").unwrap();
    checkout.commit("Rename PORT").await.unwrap();
    check_sample("README.md", "an automatic rollback", &run("deploy --yes").await).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_local_guide_shows_a_real_deploy_and_rollback() {
    let (home, relupctl) = (tempfile::tempdir().unwrap(), Binaries::of_this_build().unwrap().relupctl);
    let checkout = Checkout::of_hello(home.path(), &relupctl).await.unwrap();
    let relupctl = relupctl.to_string_lossy();
    let run = async |arguments| terminal(&checkout, &relupctl, arguments).await;

    let _stopper = Stopper(&checkout);
    checkout.expect(0, "init").await.unwrap();
    let port = free_port(&[Ipv4Addr::LOCALHOST]).unwrap();
    let check = format!("[[health.check]]\ntcp = \"127.0.0.1:{port}\"");
    checkout
        .write(
            SPEC,
            &format!(
                "name = \"hello\"\nenvironment.PORT = \"{port}\"\nupgrade.stateful = \"hot\"\n{check}\n"
            ),
        )
        .unwrap();
    checkout.commit("Add a spec").await.unwrap();
    checkout.expect(0, "deploy --local --yes").await.unwrap();

    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Welcome visitors").await.unwrap();
    check_sample(LOCAL_GUIDE, "a local hot deploy", &run("deploy --local --yes").await).unwrap();
    check_sample(LOCAL_GUIDE, "a local rollback", &run("rollback --local").await).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pages_on_releases_and_rollouts_show_real_output() {
    let test = TestCluster::installed(3, &["0.1.0", "0.2.0", "0.4.0"]).await;
    let ctl = test.ctl();
    let template = ctl.try_run(&["release", "relup", "--from", "0.2.0", "--to", "0.4.0"]).await.unwrap();
    check_sample("docs/guides/appups.md", "relupctl release relup --from 0.2.0 --to 0.4.0", &template.stdout)
        .unwrap();

    test.apply(&SpecConfig { bake: Duration::from_secs(600), ..quick() }).await;
    let plan = ctl.run(&["plan", "shop", "0.2.0"]).await.unwrap().stdout;
    check_sample("docs/reference/rollouts.md", "relupctl plan shop 0.2.0", &plan).unwrap();

    ctl.run(&["rollout", "start", "shop"]).await.unwrap();
    let is_baking = async || {
        let why = ctl.run(&["rollout", "why"]).await?.stdout;
        check_sample("docs/reference/rollouts.md", "relupctl rollout why", &why).map(Some)
    };
    wait::until("the canary bakes", Duration::from_secs(60), is_baking).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_on_overlaps_shows_a_real_plan() {
    let test = TestCluster::formed(1).await;
    let slots = Some([(); 2].map(|()| test.cluster.another_app_port().unwrap()));
    test.install(&["0.1.0", "0.4.0"], &SpecConfig { slots, ..quick() }).await;
    let plan = test.ctl().run(&["plan", "shop", "0.4.0"]).await.unwrap().stdout;
    check_sample("docs/how-it-works/overlap.md", "relupctl plan shop 0.4.0", &plan).unwrap();
}
