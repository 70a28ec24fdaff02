//! A deploy that fails changes nothing for visitors, wherever it fails and whatever its spec changes.

use super::shop::{PATIENCE, Shop};
use crate::support::assert_says;
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::ctl::CommandOutput;
use chaos_tests::report::{Figure, RunReport};
use chaos_tests::wait;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::time::Duration;

const PUBLIC: &str = "domains = ['shop.example.com']\ntrusted = ['127.0.0.1']";
const PRIVATE: &str = "domains = ['shop.example.com']\ntrusted = ['127.0.0.1']\nallow = ['203.0.113.0/24']";
const MOVED: &str = "domains = ['new.test']\ntrusted = ['127.0.0.1']\nrequest_log = true";
const MOVED_TO_OTHERS: &str = "domains = ['new.test']\ntrusted = ['127.0.0.1']\nallow = ['198.51.100.0/24']";

/// A visitor from each of the two networks, at each of the two domains.
const VISITS: [(&str, &str); 4] = [
    ("shop.example.com", "203.0.113.7"),
    ("shop.example.com", "198.51.100.7"),
    ("new.test", "203.0.113.7"),
    ("new.test", "198.51.100.7"),
];

/// Where a deploy fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Check,
    Task,
    Health,
    AbortInPreparation,
    AbortOnTrial,
    Hold,
}

#[tokio::test(flavor = "multi_thread")]
async fn no_failed_deploy_changes_the_site_and_added_protection_stays() {
    use Failure::{AbortInPreparation, AbortOnTrial, Check, Health, Hold, Task};
    let shop = Shop::installed(PUBLIC).await;
    shop.push("0.4.0", "healthy").await;
    shop.push("0.3.0", "unhealthy").await;
    let public = [200, 200, 404, 404];
    let private = [200, 403, 404, 404];

    let output = fail(&shop, Health, PRIVATE, None).await;
    assert_says(&output.stdout, &["stays private", "app make-public shop`"]);
    assert_eq!(visit(&shop).await, private);
    shop.test.ctl().run(&["app", "make-public", APP]).await.unwrap();

    let (mut tried, mut changed) = (1, Vec::new());
    for (old, new, before, meanwhile, failures) in [
        (PUBLIC, MOVED, public, [200; 4], &[Check, Task, Health, AbortOnTrial][..]),
        (PRIVATE, MOVED, private, [200, 403, 200, 403], &[Task, Health, AbortInPreparation, AbortOnTrial]),
        (PRIVATE, MOVED_TO_OTHERS, private, [200, 403, 200, 403], &[Check, Task, Health, AbortOnTrial, Hold]),
    ] {
        if old == PRIVATE {
            shop.test.apply(&shop.spec(false, old)).await;
        }
        expect(&shop, before).await.unwrap();
        let spec = stored_spec(&shop).await;
        for failure in failures {
            fail(&shop, *failure, new, Some(meanwhile)).await;
            tried += 1;
            if expect(&shop, before).await.is_err() || stored_spec(&shop).await != spec {
                changed.push(format!("{failure:?}: {new}"));
            }
        }
    }

    let mut report = RunReport::default();
    report.push(Figure::exactly("failed_deploys_changing_the_site", changed.len() as u64, 0));
    report.push(Figure::at_least("failed_deploys", tried, 12));
    if let Some(directory) = std::env::var_os("FIGURES_DIRECTORY") {
        report.write(&Path::new(&directory).join("failed_deploys.json")).unwrap();
    }
    assert_eq!(changed, [""; 0]);
}

/// Deploys a spec with these lines of `[proxy]`, another variable and other policy. A deploy that is aborted must first
/// show visitors the statuses `meanwhile`.
async fn fail(
    shop: &Shop,
    failure: Failure,
    lines: &'static str,
    meanwhile: Option<[u16; 4]>,
) -> CommandOutput {
    let ctl = shop.test.ctl();
    let config =
        SpecConfig { bake: Duration::from_secs(600), environment: "MODE = 'new'", ..shop.spec(false, lines) };
    let path = shop.test.cluster.write_spec(&config).unwrap();
    let task = |code: &str| format!("[[task]]\nname = 'migrate'\nrun = ['bin/shop', 'eval', '{code}']");
    let (first, last) = match failure {
        Failure::Check => ("packages = ['relupd-no-such-package']", String::new()),
        Failure::Task => ("", task("error(broken).")),
        Failure::AbortInPreparation => ("", task("timer:sleep(infinity).")),
        Failure::Health | Failure::AbortOnTrial | Failure::Hold => ("", String::new()),
    };
    fs::write(&path, format!("keep = 1\n{first}\n{}\n{last}", fs::read_to_string(&path).unwrap())).unwrap();
    let (spec, version) =
        (path.to_string_lossy(), if failure == Failure::Health { "0.3.0" } else { "0.4.0" });
    let arguments = ["--spec", &spec, "deploy", version, "--yes", "--retry", "--allow-public"];
    let abort = async {
        let (step, command) = match failure {
            Failure::Check | Failure::Task | Failure::Health => return,
            Failure::AbortInPreparation => ("prepared", &["rollout", "abort", APP][..]),
            Failure::AbortOnTrial => ("baking", &["rollout", "abort", APP][..]),
            Failure::Hold => ("baking", &["rollout", "abort", APP, "--hold"][..]),
        };
        let has_reached = async || {
            let rollout: Value = ctl.json(&["rollout", "show"]).await?;
            let is_running = rollout["summary"]["ended_at"].is_null();
            Ok((is_running && rollout["nodes"][0]["step"] == step).then_some(()))
        };
        wait::until(&format!("the node is {step}"), PATIENCE, has_reached).await.unwrap();
        expect(shop, meanwhile.unwrap()).await.unwrap();
        ctl.run(command).await.unwrap();
    };
    let (output, ()) = tokio::join!(ctl.try_run(&arguments), abort);
    let output = output.unwrap();
    let expected = match failure {
        Failure::Check => "relupd-no-such-package",
        _ => "the previous spec is back",
    };
    assert!(output.code != 0 && output.stdout.contains(expected), "{failure:?}: {output:?}");
    output
}

async fn visit(shop: &Shop) -> [u16; 4] {
    let mut statuses = [0; 4];
    for (status, (domain, client)) in statuses.iter_mut().zip(VISITS) {
        let response = shop.proxy.get(domain, "/headers", &format!("x-forwarded-for: {client}\r\n")).await;
        *status = response.map_or(0, |response| response.status);
    }
    statuses
}

async fn expect(shop: &Shop, expected: [u16; 4]) -> anyhow::Result<()> {
    let matches = async || {
        let statuses = visit(shop).await;
        anyhow::ensure!(statuses == expected, "{statuses:?}");
        Ok(Some(()))
    };
    wait::until(&format!("visitors get {expected:?}"), PATIENCE, matches).await
}

async fn stored_spec(shop: &Shop) -> String {
    let app: Value = shop.test.ctl().json(&["app", "show", APP]).await.unwrap();
    app["spec"].as_str().unwrap().to_owned()
}
