//! Upgrades relupd itself, except for the steps that need root: the test acts as every host's installer.

use chaos_tests::artifacts::Binaries;
use chaos_tests::cluster::LocalCluster;
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Child;

const OLD: &str = "0.1.0-1";
const NEW: &str = "0.2.0-1";
const PATIENCE: Duration = Duration::from_secs(60);

/// A cluster whose programs look as if installed from a package.
struct PackagedCluster {
    cluster: LocalCluster,
    directory: TempDir,
    package: PathBuf,
    key: PathBuf,
}

impl PackagedCluster {
    async fn formed(size: u8) -> Self {
        let directory = tempfile::Builder::new().prefix("relupd-e2e-").tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        for name in ["bin", "lib/relupd", "keys"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        let build = Binaries::of_this_build().unwrap();
        for program in [&build.relupd, &build.relupctl] {
            let name = program.file_name().unwrap().to_string_lossy();
            fs::copy(program, at(&format!("bin/{name}"))).unwrap();
        }
        set_package_version(directory.path(), OLD);
        let binaries = Binaries::in_directory(&at("bin")).unwrap();
        let cluster = LocalCluster::prepare(directory.path(), binaries, size).unwrap();
        for member in cluster.members() {
            let own = member.state_dir().with_file_name("installer");
            fs::create_dir_all(&own).unwrap();
            let installer = own.join("asked.sh");
            fs::write(&installer, format!("#!/bin/sh\ntouch {}\n", own.join("asked").display())).unwrap();
            fs::set_permissions(&installer, fs::Permissions::from_mode(0o755)).unwrap();
            let text = fs::read_to_string(member.config()).unwrap();
            // The leader must stay leader until its turn comes, on a busy machine, too.
            let more = format!(
                "\n[raft]\nelection_ticks = 50\n\n[upgrade]\ninstaller = {installer:?}\nkeys = {:?}\ndirectory = {own:?}\n",
                at("keys")
            );
            fs::write(member.config(), text + &more).unwrap();
        }
        let (package, key) = (at("relupd.deb"), at("key.pem"));
        make_package(&at("tree"), &package);
        let mut hosts = Self { cluster, directory, package, key };
        hosts.cluster.form().await.unwrap();
        let ctl = hosts.ctl();
        let key = hosts.key.to_string_lossy().into_owned();
        ctl.run(&["upgrade", "new-key", &key]).await.unwrap();
        hosts
    }

    fn ctl(&self) -> Ctl {
        self.cluster.ctl(0)
    }

    async fn trust(&self) {
        let key = self.key.to_string_lossy().into_owned();
        let public = self.ctl().run(&["upgrade", "key", "--key", &key]).await.unwrap().stdout;
        fs::write(self.directory.path().join("keys/ada.pem"), public).unwrap();
    }

    fn arguments(&self) -> [String; 5] {
        let path = |path: &Path| path.to_string_lossy().into_owned();
        ["cluster".into(), "upgrade".into(), path(&self.package), "--key".into(), path(&self.key)]
    }

    fn start_upgrade(&self) -> Child {
        let arguments = self.arguments();
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut command = self.ctl().command(&arguments);
        command.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
        command.spawn().unwrap()
    }

    /// The host that was ordered to upgrade, and the id of the order.
    async fn wait_for_order(&self) -> (usize, String) {
        wait::until("a host is ordered to upgrade", PATIENCE, async || {
            for (index, member) in self.cluster.members().iter().enumerate() {
                let own = member.state_dir().with_file_name("installer");
                if fs::remove_file(own.join("asked")).is_ok() {
                    let staged = member.state_dir().join("upgrade");
                    assert_eq!(fs::read(staged.join("relupd.deb"))?, fs::read(&self.package)?);
                    let order: Value = serde_json::from_slice(&fs::read(staged.join("order.json"))?)?;
                    return Ok(Some((index, order["order"].as_str().unwrap().to_owned())));
                }
            }
            Ok(None)
        })
        .await
        .unwrap()
    }

    fn write_progress(&self, index: usize, order: &str, phase: &str) {
        let own = self.cluster.members()[index].state_dir().with_file_name("installer");
        let progress =
            json!({ "order": order, "from": OLD, "to": NEW, "phase": phase, "reason": "a test says so" });
        fs::write(own.join("new"), progress.to_string()).unwrap();
        fs::rename(own.join("new"), own.join("progress.json")).unwrap();
    }
}

/// Programs started from now on report this version.
fn set_package_version(directory: &Path, version: &str) {
    fs::write(directory.join("lib/relupd/package"), format!("version {version}\narchitecture amd64\n"))
        .unwrap();
}

fn make_package(tree: &Path, package: &Path) {
    fs::create_dir_all(tree.join("DEBIAN")).unwrap();
    let control = format!(
        "Package: relupd\nVersion: {NEW}\nArchitecture: amd64\nMaintainer: a <a@b.c>\nProvides: relupd-format (= {})\nDescription: d\n",
        relupd_core::format::Format::NEWEST
    );
    fs::write(tree.join("DEBIAN/control"), control).unwrap();
    let made = Command::new("dpkg-deb").args(["-Znone", "--build"]).arg(tree).arg(package).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

#[tokio::test(flavor = "multi_thread")]
async fn relupd_is_upgraded_host_by_host_with_the_leader_last() {
    let mut hosts = PackagedCluster::formed(3).await;
    let arguments = hosts.arguments();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let refused = hosts.ctl().expect_refusal(&arguments).await.unwrap();
    assert!(refused.contains("relupctl upgrade trust"), "{refused}");
    hosts.trust().await;
    let is_ready = async || {
        let planned = hosts.ctl().run(&[&arguments[..], &["--dry-run"]].concat()).await?.stdout;
        Ok((!planned.contains("waiting:")).then_some(planned))
    };
    let planned = wait::until("no node is catching up", PATIENCE, is_ready).await.unwrap();
    assert!(planned.contains("transferring leadership"), "{planned}");

    let leader = hosts.ctl().status().await.unwrap().leader().unwrap().to_owned();
    let rolling = hosts.start_upgrade();
    let mut order = Vec::new();
    for _ in 0..3 {
        let (index, name) = hosts.wait_for_order().await;
        hosts.write_progress(index, &name, "installing");
        set_package_version(hosts.directory.path(), NEW);
        hosts.cluster.stop_daemon(index).await.unwrap();
        hosts.cluster.start_daemon(index).await.unwrap();
        hosts.write_progress(index, &name, "installed");
        order.push(hosts.cluster.members()[index].name().to_owned());
    }
    let ended = rolling.wait_with_output().await.unwrap();
    let output = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success(), "{output}{}", String::from_utf8_lossy(&ended.stderr));
    assert_eq!(order.last(), Some(&leader), "the leader was not the last: {output}");
    // The other nodes learn of it a moment after the host is healthy.
    let known = wait::until("every node reports the new version", PATIENCE, async || {
        let status = hosts.cluster.wait_until_settled().await?;
        Ok(status.cluster.nodes.iter().all(|node| node.daemon_version == NEW).then_some(()))
    });
    known.await.unwrap();
    // A second run has nothing to do.
    let again = hosts.ctl().run(&arguments).await.unwrap().stdout;
    assert_eq!(again.trim(), "all nodes run this version");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_rolls_back_stops_the_upgrade_of_relupd() {
    let hosts = PackagedCluster::formed(3).await;
    hosts.trust().await;
    let rolling = hosts.start_upgrade();
    let (index, order) = hosts.wait_for_order().await;
    hosts.write_progress(index, &order, "reverted");
    let ended = rolling.wait_with_output().await.unwrap();
    let output = String::from_utf8_lossy(&ended.stdout);
    assert_eq!(ended.status.code(), Some(3), "{output}");
    assert!(output.contains("a test says so"), "{output}");
    for member in hosts.cluster.members() {
        assert!(
            !member.state_dir().with_file_name("installer").join("asked").exists(),
            "another host was ordered to upgrade"
        );
    }
    let shown: Value =
        hosts.ctl().json(&["node", "show", hosts.cluster.members()[index].name()]).await.unwrap();
    assert_eq!(shown["upgrade"]["phase"], "reverted", "{shown}");
}
