//! What `app remove` leaves on a host, and deploying the app again.

use crate::support::{TestCluster, assert_says};
use chaos_tests::crowd::{APP, Crowd, NEW, OLD, archive, completed};
use chaos_tests::wait;
use std::process::Command;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);
const PASSWORD: &str = "correct-horse-battery-staple";

async fn wait_until_removed(crowd: &Crowd) {
    let is_gone =
        async || Ok(crowd.ctl.run(&["app", "list"]).await?.stdout.contains("no apps yet").then_some(()));
    wait::until("the app is removed", PATIENCE, is_gone).await.unwrap();
}

async fn remove(crowd: &Crowd) {
    crowd.ctl.run(&["app", "remove", APP, "--yes"]).await.unwrap();
    wait_until_removed(crowd).await;
}

/// The files of all nodes that contain the password, one per line.
fn copies(crowd: &Crowd) -> String {
    let found =
        Command::new("grep").args(["-rlsF", "-Dskip", PASSWORD]).arg(&crowd.directory).output().unwrap();
    String::from_utf8(found.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_stays_on_a_host_even_if_it_was_down_during_the_removal() {
    let mut test = TestCluster::formed(3).await;
    let crowd = Crowd::push(&test.cluster).await.unwrap();
    crowd.apply("distribution.mode = \"off\"\nenvironment.PASSWORD = \"{{secret.DB}}\"").await.unwrap();
    crowd.ctl.run_with_input(&["app", "secret", "set", APP, "DB", "-"], PASSWORD).await.unwrap();
    completed(&crowd.ctl.roll(APP, OLD).await.unwrap()).unwrap();
    assert_says(&copies(&crowd), &["/n1/", "/n2/", "/n3/"]);

    test.cluster.stop_daemon(2).await.unwrap();
    crowd.ctl.run(&["app", "remove", APP, "--yes"]).await.unwrap();
    test.cluster.start_daemon(2).await.unwrap();
    wait_until_removed(&crowd).await;
    assert_eq!(copies(&crowd), "");
    assert!(crowd.directory.join("n3/opt/crowd/versions").join(OLD).is_dir(), "the releases are kept");
}

/// Deploys with the spec that was last applied, and returns the exit code and the output.
async fn deploy(crowd: &Crowd, version: &str) -> (i32, String) {
    let (spec, archive) = (crowd.directory.join("crowd.toml"), archive(version).await.unwrap());
    let (spec, archive) = (spec.to_string_lossy(), archive.to_string_lossy());
    let ended = crowd.ctl.try_run(&["deploy", "--yes", "--spec", &spec, &archive]).await.unwrap();
    (ended.code, ended.stderr + &ended.stdout)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_deploy_after_a_removal_installs_the_same_or_another_release() {
    let test = TestCluster::formed(1).await;
    let crowd = Crowd::install(&test.cluster, "").await.unwrap();
    for (version, is_stopped) in [(OLD, false), (NEW, true), (OLD, false)] {
        if is_stopped {
            crowd.ctl.run(&["app", "stop", APP, "--allow-downtime"]).await.unwrap();
            let marker = crowd.directory.join("n1/opt/crowd/.stopped");
            wait::until("the app is stopped", PATIENCE, async || Ok(marker.exists().then_some(())))
                .await
                .unwrap();
        }
        remove(&crowd).await;
        let (code, output) = deploy(&crowd, version).await;
        assert_eq!(code, 0, "{output}");
        let status = crowd.ctl.status().await.unwrap();
        assert_eq!(status.instance("n1", APP).unwrap().settled, version);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_that_fails_after_a_removal_starts_nothing() {
    let test = TestCluster::formed(1).await;
    let crowd = Crowd::install(&test.cluster, "").await.unwrap();
    crowd.apply("[[task]]\nname = \"migrate\"\nrun = [\"bin/crowd\", \"eval\", \"halt(1).\"]").await.unwrap();
    remove(&crowd).await;
    let (code, output) = deploy(&crowd, NEW).await;
    assert_ne!(code, 0, "{output}");
    assert_says(&output, &["migrate"]);
    let status = crowd.ctl.status().await.unwrap();
    let instance = status.instance("n1", APP).unwrap();
    assert_eq!((instance.running.as_str(), instance.permanent.as_str()), ("", ""));
}
