//! `staging` and `production` run the release `shop`, and `blog` runs another. The key `ci` is limited to `staging`.

use crate::support::TestCluster;
use chaos_tests::artifacts::stub_release;
use serde_json::Value;

/// Only the key of production may see this version of `shop`.
pub(super) const HIDDEN_VERSION: &str = "9.9.9";

/// No response to the limited key may contain these, unless it repeats the request.
pub(super) const HIDDEN: [&str; 4] = ["production", "blog", "LIVE_PASSWORD", "live-key"];

pub(super) struct SharedCluster {
    pub(super) test: TestCluster,
    /// The directory of the limited key's identity.
    pub(super) key: String,
    /// A running rollout of production.
    pub(super) rollout: String,
    /// A plan for the blog, which has not been started.
    pub(super) plan: String,
}

impl SharedCluster {
    pub(super) async fn start() -> Self {
        let test = TestCluster::formed(1).await;
        let ctl = test.ctl();
        let archive = |name: &str, version: &str| {
            stub_release(test.path(), name, version).unwrap().to_string_lossy().into_owned()
        };
        for (name, version) in [("shop", "0.1.0"), ("shop", "0.2.0"), ("blog", "7.0.0"), ("blog", "7.1.0")] {
            ctl.run(&["release", "push", &archive(name, version)]).await.unwrap();
        }
        for (app, version) in [("staging", "0.1.0"), ("production", "0.1.0"), ("blog", "7.0.0")] {
            ctl.run(&["app", "apply", &write_spec(&test, app, "")]).await.unwrap();
            assert_eq!(ctl.roll(app, version).await.unwrap().summary.phase, "completed");
            test.wait_until_app_is_healthy(app).await;
        }
        let key = add_key(&test, "ci", &["--app", "staging"]).await;
        ctl.run(&["operator", "allow", "ci", "console"]).await.unwrap();
        let live = add_key(&test, "live-key", &["--app", "production"]).await;
        ctl.run(&["--identity", &live, "release", "push", &archive("shop", HIDDEN_VERSION)]).await.unwrap();
        ctl.run_with_input(&["secrets", "set", "production", "LIVE_PASSWORD"], "hunter2").await.unwrap();
        ctl.run(&["app", "apply", &write_spec(&test, "production", "upgrade.canary_bake = '1h'")])
            .await
            .unwrap();
        let rollout = ctl.start(&ctl.plan("production", "0.2.0").await.unwrap()).await.unwrap();
        let plan = ctl.plan("blog", "7.1.0").await.unwrap().id;
        Self { test, key, rollout, plan }
    }

    /// The events that the limited key has caused outside staging. Every command that changes something has one.
    pub(super) async fn changes_elsewhere(&self) -> Vec<Value> {
        let listed = self.test.ctl().run(&["events", "--last", "1000", "--output", "json"]).await.unwrap();
        let all = serde_json::Deserializer::from_str(&listed.stdout).into_iter::<Value>().map(Result::unwrap);
        let all = Vec::from_iter(all);
        assert!(all.iter().any(|event| event["actor"] == "live-key"), "{}", listed.stdout);
        all.into_iter().filter(|event| event["actor"] == "ci" && event["app"] != "staging").collect()
    }
}

/// Returns the identity's directory.
pub(super) async fn add_key(test: &TestCluster, name: &str, limits: &[&str]) -> String {
    let directory = test.path().join(name).to_string_lossy().into_owned();
    let add = ["operator", "add", name, "--role", "operator", "--out", &directory];
    test.ctl().run(&[&add, limits].concat()).await.unwrap();
    directory
}

/// A line in `changes` replaces the one with the same key.
pub(super) fn spec(test: &TestCluster, app: &str, changes: &str) -> String {
    let release = if app == "blog" { "blog" } else { "shop" };
    let root = test.path().join("n1/opt").join(app);
    let usual = format!(
        "name = '{app}'\nrelease = '{release}'\ndriver = 'fake'\nroot = {root:?}\nhealth.interval = '200ms'\n\
         upgrade.bake = '100ms'"
    );
    let key = |line: &str| line.split(' ').next().map(str::to_owned);
    let kept = usual.lines().filter(|line| changes.lines().all(|change| key(change) != key(line)));
    Vec::from_iter(kept.chain(changes.lines())).join("\n")
}

pub(super) fn write_spec(test: &TestCluster, app: &str, changes: &str) -> String {
    let path = test.path().join("spec.toml");
    std::fs::write(&path, spec(test, app, changes)).unwrap();
    path.to_string_lossy().into_owned()
}
