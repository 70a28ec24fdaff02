//! Pushes that are refused, interrupted, repeated, or run out of disk space.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::cluster::APP;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
async fn archives_without_a_release_are_refused_by_name_and_change_nothing() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let whole = fs::read(test.samples.archive("0.1.0")).unwrap();
    let truncated = test.path().join("truncated.tar.gz");
    fs::write(&truncated, &whole[..whole.len() / 2]).unwrap();
    let corrupt = test.path().join("corrupt.tar.gz");
    let mut bytes = whole.clone();
    let middle = bytes.len() / 2;
    bytes[middle..middle + 64].fill(0);
    fs::write(&corrupt, bytes).unwrap();
    let text = test.path().join("text.tar.gz");
    fs::write(&text, "not an archive").unwrap();
    let missing = test.path().join("missing.tar.gz");
    let empty = archive(&test, "empty", &[]);
    let traversal = archive(&test, "traversal", &["--transform", "s|^|../../|", "-P"]);
    for path in [truncated, corrupt, text, missing, empty, traversal] {
        let path = path.to_string_lossy().into_owned();
        let output = ctl.expect_refusal(&["release", "push", &path]).await.unwrap();
        assert_says(&output, &[&path]);
    }
    let releases: Vec<serde_json::Value> = ctl.json(&["release", "list"]).await.unwrap();
    assert!(releases.is_empty(), "{releases:?}");
    ctl.run(&["release", "push", &test.samples.archive("0.1.0").to_string_lossy()]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_cannot_start_is_refused_before_anything_is_sent() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let tree = test.path().join("shop");
    for (spoil, expected) in [
        ("rm -r erts-*", "include_erts"),
        ("chmod 644 erts-*/bin/beam.smp", "beam.smp is not executable"),
        ("mv erts-* erts-12.3", "built for OTP 24 (ERTS 12.3)"),
        ("echo '[{shop, [}].' > releases/0.1.0/sys.config", "cannot parse releases/0.1.0/sys.config"),
    ] {
        fs::create_dir(&tree).unwrap();
        run(Command::new("tar").arg("-xzf").arg(test.samples.archive("0.1.0")).arg("-C").arg(&tree));
        run(Command::new("sh").args(["-ec", spoil]).current_dir(&tree));
        let output = ctl.expect_refusal(&["release", "push", &tree.to_string_lossy()]).await.unwrap();
        assert_says(&output, &[expected]);
        fs::remove_dir_all(&tree).unwrap();
    }
    let releases: Vec<serde_json::Value> = ctl.json(&["release", "list"]).await.unwrap();
    assert!(releases.is_empty(), "{releases:?}");
    let store = test.cluster.members()[0].state_dir().join("store");
    let kept = Command::new("find").arg(store).args(["-type", "f"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&kept.stdout), "");

    // With `driver = "restart"` a release may use the host's runtime. The error's hint suggests this.
    fs::create_dir(&tree).unwrap();
    run(Command::new("tar").arg("-xzf").arg(test.samples.archive("0.1.0")).arg("-C").arg(&tree));
    run(Command::new("sh").args(["-ec", "rm -r erts-*"]).current_dir(&tree));
    let (spec, root) = (test.path().join("restart.toml"), test.cluster.directory().join("n1/opt/shop"));
    let text = format!(
        "name = \"shop\"\nroot = {root:?}\ndriver = \"restart\"\n[restart]\ncommand = \"bin/shop\"\n"
    );
    fs::write(&spec, text).unwrap();
    ctl.run(&["app", "apply", &spec.to_string_lossy()]).await.unwrap();
    ctl.run(&["release", "push", &tree.to_string_lossy()]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_release_may_be_pushed_again_but_a_version_never_changes_its_content() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let archive = test.samples.archive("0.1.0");
    for _ in 0..2 {
        ctl.run(&["release", "push", &archive.to_string_lossy()]).await.unwrap();
    }
    // Another build of the same version, with one more file.
    let tree = test.path().join("other");
    fs::create_dir(&tree).unwrap();
    run(Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(&tree));
    fs::write(tree.join("releases/0.1.0/extra"), "other").unwrap();
    let other = test.path().join("other.tar.gz");
    run(Command::new("tar").arg("-czf").arg(&other).arg("-C").arg(&tree).arg("."));
    let output = ctl.expect_refusal(&["release", "push", &other.to_string_lossy()]).await.unwrap();
    assert_says(&output, &["0.1.0"]);
}

/// In the layout of Distillery, whose boot file is named like the release.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_pushed_like_an_archive() {
    let test = TestCluster::formed(1).await;
    let tree = test.path().join("shop");
    fs::create_dir(&tree).unwrap();
    run(Command::new("tar").arg("-xzf").arg(test.samples.archive("0.1.0")).arg("-C").arg(&tree));
    let release = tree.join("releases/0.1.0");
    fs::rename(release.join("start.boot"), release.join("shop.boot")).unwrap();
    let ctl = test.ctl();
    for _ in 0..2 {
        ctl.run(&["release", "push", &tree.to_string_lossy()]).await.unwrap();
    }
    let path = test.cluster.write_spec(&quick()).unwrap();
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await.unwrap();
    let rolled = ctl.roll(APP, "0.1.0").await.unwrap();
    assert_eq!(rolled.summary.phase, "completed", "{}", rolled.summary.reason);
    test.wait_until_healthy(0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_push_leaves_no_release_and_can_be_repeated() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let archive = test.samples.archive("0.1.0").to_string_lossy().into_owned();
    let arguments = ["release", "push", archive.as_str()];
    // Interrupts it at different points.
    for reached in [10, 50, 150, 300].map(Duration::from_millis) {
        let mut push = ctl.command(&arguments).stdout(Stdio::null()).spawn().unwrap();
        if timeout(reached, push.wait()).await.is_err() {
            push.kill().await.unwrap();
        }
        let releases: Vec<serde_json::Value> = ctl.json(&["release", "list"]).await.unwrap();
        assert!(releases.iter().all(|release| release["files"].as_u64() > Some(100)), "{releases:?}");
    }
    ctl.run(&arguments).await.unwrap();
    ctl.run(&["release", "show", "0.1.0"]).await.unwrap();
}

/// An archive with one empty file.
fn archive(test: &TestCluster, name: &str, options: &[&str]) -> std::path::PathBuf {
    let tree = test.path().join(name);
    fs::create_dir(&tree).unwrap();
    fs::write(tree.join("file"), "").unwrap();
    let path = test.path().join(format!("{name}.tar.gz"));
    run(Command::new("tar").args(options).arg("-czf").arg(&path).arg("-C").arg(&tree).arg("file"));
    path
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// A file system in memory, unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: &Path, size: &str) -> Self {
        DirBuilder::new().recursive(true).mode(0o700).create(path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o"]).arg(format!("size={size}")).arg("tmpfs").arg(path);
        run(&mut mount);
        Self(path.to_owned())
    }

    fn grow(&self, size: &str) {
        run(Command::new("mount").arg("-o").arg(format!("remount,size={size}")).arg(&self.0));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a daemon may still have files open there.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

mod needs_mounts {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_push_onto_a_full_disk_is_refused_by_name_and_works_once_there_is_space() {
        let mut test = TestCluster::prepared(1).await;
        let store = test.cluster.members()[0].state_dir().join("store");
        let disk = SmallDisk::mount(&store, "4m");
        test.cluster.form().await.unwrap();
        let ctl = test.ctl();
        let archive = test.samples.archive("0.1.0").to_string_lossy().into_owned();

        let output = ctl.expect_refusal(&["release", "push", &archive]).await.unwrap();
        assert_says(&output, &["space", &store.to_string_lossy()]);
        let releases: Vec<serde_json::Value> = ctl.json(&["release", "list"]).await.unwrap();
        assert!(releases.is_empty(), "{releases:?}");

        disk.grow("256m");
        ctl.run(&["release", "push", &archive]).await.unwrap();
        ctl.run(&["release", "show", "0.1.0"]).await.unwrap();
    }
}
