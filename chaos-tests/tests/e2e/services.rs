//! Only an admin removes a service that the proxy publishes.

use crate::support::{TestCluster, assert_says};

#[tokio::test(flavor = "multi_thread")]
async fn an_operators_spec_keeps_a_service_that_an_admins_spec_removes() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let write = |name: &str, services: &str| {
        let path = test.path().join(name);
        let root = test.path().join("opt");
        let spec = format!(
            "name = 'shop'\nroot = {root:?}\n[proxy]\nports = [4000]\ndomains = ['a.org']\n{services}"
        );
        std::fs::write(&path, spec).unwrap();
        path.to_string_lossy().into_owned()
    };
    let with_service = write("with.toml", "services = { 'b.org' = '127.0.0.1:3000' }");
    let without = write("without.toml", "");
    let ada = test.path().join("ada").to_string_lossy().into_owned();
    ctl.run(&["operator", "add", "ada", "--role", "operator", "--out", &ada]).await.unwrap();
    ctl.run(&["app", "apply", &with_service]).await.unwrap();
    let is_published = async || ctl.run(&["app", "show", "shop"]).await.unwrap().stdout.contains("b.org");

    let kept = ctl.run(&["--identity", &ada, "app", "apply", &without]).await.unwrap();
    assert_says(&kept.stderr, &["b.org, which stays published"]);
    let refusal = ctl.expect_refusal(&["--identity", &ada, "app", "remove", "shop", "--yes"]).await.unwrap();
    assert_says(&refusal, &["only an admin"]);
    assert!(is_published().await);

    assert_says(
        &ctl.run(&["app", "apply", &without]).await.unwrap().stderr,
        &["b.org is no longer published"],
    );
    assert!(!is_published().await);
}
