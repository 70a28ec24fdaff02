//! Staging and production share a cluster, and a command for one never reaches the other.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, SPEC};

/// A project whose production app is `shop`, with a worker in a second spec. Only `shop` is installed.
async fn project(test: &TestCluster) -> Checkout {
    let checkout = Checkout::empty(&test.path().join("developer"), test.ctl().program()).unwrap();
    let identity = test.ctl().add_admin("admin", test.path()).await.unwrap();
    let contexts = format!("contexts.shared.identity = {identity:?}");
    let script = format!("mkdir -p ~/.config/relupctl; echo '{contexts}' >~/.config/relupctl/contexts.toml");
    checkout.shell(&script).await.unwrap();
    for (file, app) in [(SPEC, "shop"), ("worker.toml", "worker")] {
        let root = test.path().join("n1/opt").join(format!("{app}-staging"));
        let spec = format!(
            "name = '{app}'\ndriver = 'fake'\n[env.production]\ncontext = 'shared'\n\
             [env.staging]\ncontext = 'shared'\nname = '{app}-staging'\nroot = {root:?}\n"
        );
        checkout.write(file, &spec).unwrap();
        checkout.expect(0, &format!("app apply {file} --env staging")).await.unwrap();
    }
    checkout.write(".env", "PASSWORD=for-staging\n").unwrap();
    checkout
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_for_staging_refuses_the_app_plans_and_rollouts_of_production() {
    let test = TestCluster::without_vms(1).await;
    let checkout = project(&test).await;
    test.apply_fake("bake = \"2m\"").await;
    let plan = test.ctl().plan("shop", "0.2.0").await.unwrap();
    let start = format!("rollout start {}", plan.id);
    for command in [
        "run shop eval seed()",
        "secrets import shop .env",
        "app maintenance on shop",
        "app remove shop --yes",
        "app stop shop",
        "app apply ../../fake.toml",
        "console shop",
        "logs shop",
        "rollback shop",
        "plan shop",
        "node repair n1 --app shop",
        "rollout start shop",
        "rollout show r1",
        &start,
    ] {
        let refusal = checkout.expect(1, &format!("{command} --env staging")).await.unwrap();
        assert_says(&refusal, &["did you mean shop-staging?", "--env production"]);
    }
    assert_says(
        &checkout.expect(0, "secrets list --env production").await.unwrap(),
        &["shop has no secrets"],
    );

    checkout.expect(0, &format!("{start} --env production")).await.unwrap();
    for command in ["rollout abort r2", "rollout abort shop", "rollout abort", "rollout pause"] {
        assert_says(
            &checkout.expect(1, &format!("{command} --env staging")).await.unwrap(),
            &["shop-staging"],
        );
    }
    assert_says(&checkout.expect(0, "rollout pause --env production").await.unwrap(), &["r2 is paused"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_command_takes_a_spec_and_an_unrelated_app_stays_reachable() {
    let test = TestCluster::formed(1).await;
    let checkout = project(&test).await;
    let root = test.path().join("n1/opt/blog");
    checkout.write("../blog.toml", &format!("name = 'blog'\ndriver = 'fake'\nroot = {root:?}")).unwrap();
    checkout.write("../broken.toml", "name = ").unwrap();
    checkout.write("cron.toml", "name = 'cron'\nrelease = 'shop'").unwrap();
    checkout.shell("mkdir deploy").await.unwrap();
    let apart = "name = 'jobs'\n[env.production]\n[env.staging]\ncontext = 'shared'\nname = 'jobs-staging'";
    checkout.write("deploy/jobs.toml", apart).unwrap();
    checkout.shell("git init -q && git add deploy").await.unwrap();
    for (code, command, expected) in [
        (1, "app stop cron --env staging", "the spec of cron has no [env.staging]"),
        (1, "app stop jobs --env staging", "did you mean jobs-staging? To work on jobs in this cluster"),
        (0, "app apply ../blog.toml --env staging", "applied to app blog"),
        (0, "app freeze blog --reason sale --env staging", "blog is frozen"),
        (
            0,
            "secrets list --spec worker.toml --env staging",
            "`relupctl --env staging --spec worker.toml secrets set",
        ),
        (0, "--spec worker.toml secrets import .env --env staging", "for app worker-staging"),
        (0, "secrets import worker-staging .env --env staging", "for app worker-staging"),
        (1, "secrets import worker .env --env staging", "did you mean worker-staging?"),
        (1, "app stop shop-staging --spec worker.toml --env staging", "did you mean worker-staging?"),
        (1, "app stop shop-staging --env production", "did you mean shop?"),
        (1, "app stop shop-staging --env stagign", "has no [env.stagign]"),
        (1, "app stop other --spec ../blog.toml", "did you mean blog?"),
        (1, "app apply worker.toml --spec ../blog.toml", "--spec selects ../blog.toml"),
        (1, "init --spec new.toml", "drop --spec"),
        (2, "logs --spec ../broken.toml", "cannot parse"),
    ] {
        assert_says(&checkout.expect(code, command).await.unwrap(), &[expected]);
    }
}
