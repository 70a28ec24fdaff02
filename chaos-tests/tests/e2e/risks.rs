//! A script cannot open a private site, or drop what a colleague has added, without the flag for that.

use crate::support::{TestCluster, assert_says};
use chaos_tests::artifacts::stub_release;
use chaos_tests::checkout::{Checkout, SPEC};

/// A repository with the spec of a private site that ann has deployed, and the option for bob's key.
async fn private_site(test: &TestCluster) -> (Checkout, String) {
    let mut checkout = Checkout::empty(&test.path().join("ann"), test.ctl().program()).unwrap();
    test.ctl().socket().clone_into(&mut checkout.socket);
    let (root, port) = (test.path().join("n1/opt/shop"), test.cluster.another_app_port().unwrap());
    let spec = format!(
        "name = 'shop'\ndriver = 'fake'\nroot = {root:?}\n\
         [proxy]\nports = [{port}]\ndomains = ['a.test', 'old.test']\nallow = ['203.0.113.0/24']\n"
    );
    checkout.write(SPEC, &spec).unwrap();
    checkout.shell("git init -q").await.unwrap();
    checkout.commit("Add a spec").await.unwrap();
    checkout.expect(0, "app apply relupd.app.toml").await.unwrap();
    let bob = test.ctl().add_admin("bob", test.path()).await.unwrap();
    (checkout, format!("--identity {bob}"))
}

async fn cluster() -> TestCluster {
    let mut test = TestCluster::prepared(1).await;
    test.cluster.enable_proxies().unwrap();
    test.cluster.form().await.unwrap();
    test
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_opens_a_private_site_without_its_own_flag() {
    let test = cluster().await;
    let (checkout, _) = private_site(&test).await;
    let deploy = format!("deploy {}", stub_release(test.path(), "shop", "0.1.0").unwrap().display());
    checkout.edit(SPEC, "allow = ['203.0.113.0/24']\n", "").unwrap();
    assert_says(
        &checkout.expect(0, &format!("{deploy} --dry-run")).await.unwrap(),
        &["risk (--allow-public)"],
    );
    for command in [format!("{deploy} --yes"), "rollout start p1".into(), "app apply relupd.app.toml".into()]
    {
        let refusal = checkout.expect(1, &format!("{command} --force --output json")).await.unwrap();
        assert_says(&refusal, &[r#""code":"risk""#, r#""name":"public-site""#, "`--allow-public`"]);
    }
    assert_says(&checkout.expect(0, "app show").await.unwrap(), &["203.0.113.0/24"]);
    checkout.expect(0, "app apply relupd.app.toml --allow-public").await.unwrap();
    assert!(!checkout.expect(0, "app show").await.unwrap().contains("203.0.113.0/24"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_domain_that_goes_is_named_and_is_a_risk_if_a_colleague_added_it() {
    let test = cluster().await;
    let (checkout, as_bob) = private_site(&test).await;
    let deploy = format!("deploy {}", stub_release(test.path(), "shop", "0.1.0").unwrap().display());
    checkout.shell("sed \"s/'a.test'/&, 'customer.test'/\" relupd.app.toml >../bob.toml").await.unwrap();
    checkout.expect(0, &format!("{as_bob} app apply ../bob.toml")).await.unwrap();

    checkout.edit(SPEC, ", 'old.test'", "").unwrap();
    checkout.commit("Retire a domain").await.unwrap();
    let gone = "no longer served: customer.test, old.test";
    let refusal = checkout.expect(1, &format!("{deploy} --yes")).await.unwrap();
    assert_says(&refusal, &[gone, "your copy lacks: proxy.domains customer.test (by bob)\n", "`--force`"]);
    assert_says(&checkout.expect(1, "app apply relupd.app.toml").await.unwrap(), &["customer.test (by bob)"]);

    // ann wrote old.test, but bob's checkout has the commit that removes it.
    let planned = checkout.expect(0, &format!("{as_bob} {deploy} --dry-run")).await.unwrap();
    assert!(planned.contains(gone) && !planned.contains("risk ("), "{planned}");
    assert_says(&checkout.expect(0, "app apply relupd.app.toml --force").await.unwrap(), &[gone]);
}
