//! Unpacks the disks of a released version, and runs the current daemons on them.

use super::PATIENCE;
use chaos_tests::artifacts::Binaries;
use chaos_tests::ctl::Ctl;
use chaos_tests::{cluster, wait};
use jiff::Timestamp;
use relupd_core::format::Format;
use serde_json::{Value, json};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{env, io};

/// The configurations on the disks contain this path.
pub(super) const FOLDER: &str = "/tmp/relupd-released";

/// Dropping it kills every daemon and VM.
pub(super) struct Disks {
    /// `three` or `midway`.
    cluster: PathBuf,
    /// The variables that set a process's clock back to a time at which the certificates were valid.
    clock: [(&'static str, String); 4],
    daemons: Vec<Child>,
    /// All disks name the same folder and addresses, so only one test can use them at a time.
    _lock: File,
}

impl Disks {
    pub(super) fn unpack(archive: &str, cluster: &str, now: &str) -> Self {
        let lock = File::create(format!("{FOLDER}.lock")).unwrap();
        lock.lock().unwrap();
        // A run that was killed leaves its VMs behind.
        for earlier in ["three", "midway"] {
            cluster::clean_up(&Path::new(FOLDER).join(earlier));
        }
        remove_folder();
        fs::create_dir(link_target()).unwrap();
        symlink(link_target(), FOLDER).unwrap();
        extract(archive, Path::new(FOLDER), cluster);
        let offset = now.parse::<Timestamp>().unwrap().duration_since(relupd_sys::clock::wall()).as_secs();
        let clock = [
            ("LD_PRELOAD", crate::support::libfaketime().to_string_lossy().into_owned()),
            ("FAKETIME", format!("{offset:+}")),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            // Each process that is killed would leave two files in /dev/shm.
            ("FAKETIME_DISABLE_SHM", "1".to_owned()),
        ];
        Self { cluster: Path::new(FOLDER).join(cluster), clock, daemons: Vec::new(), _lock: lock }
    }

    /// Fills in the files that `archive` stores empty because an earlier archive has their content. Each of those comes
    /// with the directory under which the list of shared files refers to it.
    pub(super) fn fill_in_shared_files(&self, archive: &str, earlier: &[(&str, &str)]) {
        let folder = Path::new(FOLDER);
        let list = self.cluster.with_extension("shared");
        extract(archive, folder, &list.file_name().unwrap().to_string_lossy());
        let sources = folder.join("earlier");
        for (archive, directory) in earlier {
            fs::create_dir_all(sources.join(directory)).unwrap();
            extract(archive, &sources.join(directory), "three");
        }
        for line in fs::read_to_string(list).unwrap().lines() {
            let (path, source) = line.split_once('\t').unwrap();
            let mut file = File::options().write(true).open(folder.join(path)).unwrap();
            let modified = file.metadata().unwrap().modified().unwrap();
            io::copy(&mut File::open(sources.join(source)).unwrap(), &mut file).unwrap();
            file.set_modified(modified).unwrap();
        }
        fs::remove_dir_all(sources).unwrap();
    }

    pub(super) fn node(&self, number: u8) -> PathBuf {
        self.cluster.join(number.to_string())
    }

    /// Gives an app's VMs the daemons' clock, because they check certificates, too.
    pub(super) fn set_clock_of(&self, app: &str) {
        (1..=3).for_each(|number| self.add_variables(number, app, &self.clock));
    }

    /// Gives the proxies the daemons' clock, because they check each other's certificates. A daemon starts HAProxy without
    /// any variables, so a script takes its place on the daemons' `PATH`.
    pub(super) fn set_clock_of_proxies(&self) {
        let haproxy =
            relupd_sys::program::haproxy().expect("haproxy is missing: run `deploy/setup.sh integration`");
        let mut script = "#!/bin/sh\n".to_owned();
        for (name, value) in &self.clock {
            script += &format!("export {name}='{value}'\n");
        }
        script += &format!("exec '{}' \"$@\"\n", haproxy.display());
        fs::create_dir(self.programs()).unwrap();
        let path = self.programs().join("haproxy");
        fs::write(&path, script).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }

    /// The daemons search this directory for programs first.
    fn programs(&self) -> PathBuf {
        self.cluster.join("bin")
    }

    /// The hosts share this machine's epmd, so of two VMs that boot with one name, the second would crash.
    pub(super) fn separate_node_names_of(&self, app: &str) {
        for number in 1..=3 {
            self.add_variables(number, app, &[("RELEASE_NODE", format!("{app}_on_{number}"))]);
        }
    }

    /// A daemon passes none of its own variables on, so these are added to the ones that it has stored for the app.
    fn add_variables(&self, number: u8, app: &str, added: &[(&str, String)]) {
        let path = self.node(number).join(format!("state/apps/{app}.variables"));
        let mut stored: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        for variables in stored.as_object_mut().unwrap().values_mut() {
            for (name, value) in added {
                variables["given"][name] = json!(value);
            }
            // They are not in the operator's file, so they must not count as a change of it.
            variables["parsed"] = variables["written"].clone();
        }
        fs::write(path, stored.to_string()).unwrap();
    }

    pub(super) fn start(&mut self, number: u8) {
        let node = self.node(number);
        fs::create_dir_all(node.join("run")).unwrap();
        let mut daemon = Command::new(Binaries::of_this_build().unwrap().relupd);
        daemon.arg("--config").arg(node.join("relupd.toml")).envs(self.clock.clone());
        daemon.env("PATH", format!("{}:{}", self.programs().display(), env::var("PATH").unwrap()));
        daemon.stdin(Stdio::null()).stderr(File::create(node.join("log")).unwrap());
        self.daemons.push(daemon.spawn().unwrap());
    }

    /// Starts all three nodes. Returns relupctl on the first, once they are alive and have raised an old format.
    pub(super) async fn start_all(&mut self) -> Ctl {
        let ctl = self.start_some(&[1, 2, 3]).await;
        wait_until_live(&ctl).await;
        ctl
    }

    /// Starts these nodes. Returns relupctl on the first of them, once they are alive and have a leader.
    pub(super) async fn start_some(&mut self, numbers: &[u8]) -> Ctl {
        numbers.iter().for_each(|number| self.start(*number));
        let ctl = self.ctl_on(numbers[0]);
        let alive = async || {
            let status = ctl.status().await?.cluster;
            let alive = status.nodes.iter().filter(|node| node.liveness == "alive").count();
            Ok((alive == numbers.len() && !status.leader.is_empty()).then_some(()))
        };
        wait::until("the nodes are alive", PATIENCE, alive).await.unwrap();
        ctl
    }

    pub(super) fn ctl(&self) -> Ctl {
        self.ctl_on(1)
    }

    pub(super) fn ctl_on(&self, number: u8) -> Ctl {
        Ctl::new(&Binaries::of_this_build().unwrap().relupctl, &self.node(number).join("run/relupd.sock"))
    }

    /// Returns relupctl with the daemons' clock, because with an identity it checks certificates.
    pub(super) fn relupctl(&self) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(Binaries::of_this_build().unwrap().relupctl);
        command.envs(self.clock.clone());
        command
    }

    pub(super) fn kill_all(&mut self) {
        for mut daemon in self.daemons.drain(..) {
            // It may have exited already.
            let _killed = daemon.kill();
            let _reaped = daemon.wait();
        }
        cluster::clean_up(&self.cluster);
    }
}

/// Waits for the automatic raise, and checks that it has kept the fallback to the previous release.
pub(super) async fn wait_until_live(ctl: &Ctl) {
    let live = u64::from(Format::OLDEST_LIVE.0);
    let raised = async || {
        let status: Value = ctl.json(&["status"]).await?;
        Ok(status["cluster"]["format"].as_u64().filter(|format| *format >= live))
    };
    assert_eq!(wait::until("the format is raised", PATIENCE, raised).await.unwrap(), live);
}

impl Drop for Disks {
    fn drop(&mut self) {
        self.kill_all();
        if std::thread::panicking() {
            for number in 1..=3 {
                let log = fs::read_to_string(self.node(number).join("log")).unwrap_or_default();
                eprintln!("log of node {number}:\n{log}");
            }
        }
        remove_folder();
    }
}

/// `FOLDER` is a link to this directory, which is usually in memory, like those of the other tests. On a disk, the
/// daemons' syncs can wait so long for other writes that the cluster loses its leader.
fn link_target() -> PathBuf {
    env::temp_dir().join("relupd-released.files")
}

/// The next run removes whatever is left.
fn remove_folder() {
    let _removed = fs::remove_dir_all(FOLDER);
    let _removed = fs::remove_dir_all(link_target());
}

fn extract(archive: &str, folder: &Path, member: &str) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(archive);
    // An archive that is sorted by content returns to each directory many times.
    let mut tar = Command::new("tar");
    tar.args(["--delay-directory-restore", "-xf"]).arg(archive).arg("-C").arg(folder).arg(member);
    assert!(tar.status().unwrap().success());
}
