//! The demo, as `make demo KEEP=1` and `make clean-demo` run it.

#![allow(clippy::unwrap_used, reason = "helpers may fail the test")]

use chaos_local::http;
use std::net::SocketAddr;
use tokio::process::Command;

/// What a newcomer is willing to read.
const MAX_LINES: usize = 150;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn the_demo_passes_in_few_lines_and_keeps_its_cluster_until_it_is_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let demo = async |option: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_demo"));
        command.args([option, "--directory"]).arg(directory.path()).output().await.unwrap()
    };
    let played = demo("--keep").await;
    let text = String::from_utf8([played.stdout, played.stderr].concat()).unwrap();
    let proxy: Option<SocketAddr> =
        text.lines().find_map(|line| line.split_once("curl http://")?.1.strip_suffix('/')?.parse().ok());
    let kept = match proxy {
        Some(proxy) => http::get(proxy, "/").await.ok(),
        None => None,
    };
    // Nothing is asserted before this, because a failure would leave the cluster running.
    let stopped = demo("--stop").await;

    assert!(played.status.success() && stopped.status.success(), "{text}");
    assert!(text.lines().count() <= MAX_LINES && !text.contains("hint:"), "{text}");
    // On a busy machine a plan may not know the method yet, so this checks what the demo has verified afterwards.
    for part in ["no VM restarted", "a new VM took over from the old one", "is rolled back"] {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
    assert!(kept.unwrap().body.contains("Welcome!"));
    // Another test may have taken the port by now.
    assert!(!http::get(proxy.unwrap(), "/").await.is_ok_and(|page| page.body.contains("Welcome!")));
}
