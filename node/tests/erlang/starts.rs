//! Compares releases started by relupd with the same releases started by their own scripts, by what `/proc` shows of
//! each VM: arguments, environment, limits, working directory and configuration.

use crate::elixir::samples;
use crate::support::{Host, archive, get, transition, vsn};
use relupd_core::driver::{Method, Transition};
use relupd_core::ids::Digest;
use relupd_host::driver::backend::{Installer as _, Process as _, StagedRelease};
use relupd_host::service::{Service as _, ServiceState};
use relupd_otp::launcher::proc::StartedVm;
use relupd_release::terms::external;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Changes the unpacked release, and returns the variables that it needs.
type Trait = fn(&Path) -> Vec<(&'static str, &'static str)>;

fn edit(path: PathBuf, change: impl FnOnce(String) -> String) {
    let text = fs::read_to_string(&path).unwrap();
    fs::write(path, change(text)).unwrap();
}

fn own(tree: &Path, file: &str) -> PathBuf {
    tree.join("releases/0.1.0").join(file)
}

fn add(path: PathBuf, line: &str) {
    edit(path, |text| format!("{text}\n{line}\n"));
}

fn named(tree: &Path) -> Vec<(&'static str, &'static str)> {
    add(own(tree, "vm.args"), "-sname shop -setcookie 'a b'");
    Vec::new()
}

/// Variations of relx releases.
const OF_RELX: [(&str, Trait); 7] = [
    ("a short name and a cookie", named),
    ("a long name and flags", |tree| {
        add(own(tree, "vm.args"), "-name shop@127.0.0.1 # mine\n+P 300000\n-kernel shell_history enabled");
        Vec::new()
    }),
    ("vm.args.src", |tree| {
        named(tree);
        fs::rename(own(tree, "vm.args"), own(tree, "vm.args.src")).unwrap();
        add(own(tree, "vm.args.src"), "+P ${PROCESSES:-400000}\n-env STAGE ${STAGE}");
        vec![("STAGE", "prod")]
    }),
    ("sys.config.src", |tree| {
        named(tree);
        fs::rename(own(tree, "sys.config"), own(tree, "sys.config.src")).unwrap();
        edit(own(tree, "sys.config.src"), |text| text.replace("hello from 0.1.0", "${GREETING}"));
        vec![("GREETING", "completed")]
    }),
    ("variables in sys.config", |tree| {
        named(tree);
        edit(own(tree, "sys.config"), |text| text.replace("hello from 0.1.0", "${GREETING}"));
        vec![("GREETING", "replaced"), ("RELX_REPLACE_OS_VARS", "true")]
    }),
    ("a hook and limits", |tree| {
        named(tree);
        fs::create_dir_all(tree.join("bin/hooks")).unwrap();
        fs::write(tree.join("bin/hooks/before"), "export HOOKED=yes\nulimit -n 777\n").unwrap();
        edit(tree.join("bin/shop"), |text| {
            text.replace("PRE_START_HOOKS=\"\"", "PRE_START_HOOKS=\"hooks/before\"")
        });
        Vec::new()
    }),
    ("a script of its own", |tree| {
        let script = "#!/bin/sh\nset -e\nROOTDIR=$(cd \"$(dirname \"$(readlink -f \"$0\")\")/..\" && pwd -P)\n\
                      export ROOTDIR EMU=beam PROGNAME=erl OWN=1\nBINDIR=$(echo \"$ROOTDIR\"/erts-*/bin)\nexport BINDIR\n\
                      exec \"$BINDIR/erlexec\" -mode embedded -boot \"$ROOTDIR/releases/0.1.0/start\" \
                      -config \"$ROOTDIR/releases/0.1.0/sys\" \"$@\"\n";
        fs::write(tree.join("bin/shop"), script).unwrap();
        Vec::new()
    }),
];

/// Variations of mix releases.
const OF_MIX: [(&str, Trait); 5] = [
    ("nothing of its own", |_| Vec::new()),
    ("env.sh with a long name", |tree| {
        let lines =
            "export RELEASE_DISTRIBUTION=name\nexport RELEASE_NODE=greeter@127.0.0.1\nexport FROM_ENV_SH=yes";
        add(own(tree, "env.sh"), lines);
        Vec::new()
    }),
    ("no distribution", |_| vec![("RELEASE_DISTRIBUTION", "none")]),
    ("a cookie and interactive mode", |_| {
        vec![("RELEASE_COOKIE", "secret"), ("RELEASE_MODE", "interactive")]
    }),
    ("a restart after its configuration", |tree| {
        edit(own(tree, "sys.config"), |text| {
            let text = text.replace("RUNTIME_CONFIG=false", "RUNTIME_CONFIG=true");
            text.replace("reboot_system_after_config => false", "reboot_system_after_config => true")
        });
        Vec::new()
    }),
];

/// A process that is killed on drop.
struct Started(Child);

impl Drop for Started {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn inspect(pid: u32, tree: &Path) -> StartedVm {
    StartedVm::look(|path| fs::read(path), pid, tree).unwrap()
}

async fn until_it_answers(port: u16) {
    while get(port, "/").is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn compare(name: &str, command: &str, unpack: &Path, change: Trait) {
    let tree = tempfile::tempdir().unwrap();
    let tree = tree.path().join("shipped");
    fs::create_dir_all(&tree).unwrap();
    assert!(Command::new("tar").arg("xzf").arg(unpack).arg("-C").arg(&tree).status().unwrap().success());
    let more = change(&tree);
    let epmd = crate::support::free_port();
    let release = if command == "start" { "greeter" } else { "shop" };
    let host = Host::with(|settings| {
        settings.app = release.parse().unwrap();
        settings.release = release.parse().unwrap();
        // Keeps the names of these VMs apart from those of other tests.
        settings.environment.insert("ERL_EPMD_PORT".to_owned(), epmd.to_string());
        settings.environment.insert("LC_ALL".to_owned(), "C.UTF-8".to_owned());
        settings.environment.insert("PATH".to_owned(), "/usr/bin:/bin".to_owned());
        settings
            .environment
            .extend(more.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    });
    let placed = host.directory.path().join("staged");
    assert!(Command::new("cp").arg("-a").arg(&tree).arg(&placed).status().unwrap().success());

    let arguments: &[&str] =
        if name == "a script of its own" { &["-noshell", "-noinput", "+Bd"] } else { &[command] };
    let script = Command::new(tree.join("bin").join(release))
        .args(arguments)
        .env_clear()
        .envs(host.environment())
        .env("HOME", host.directory.path())
        .current_dir(host.directory.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .unwrap();
    let script = Started(script);
    until_it_answers(host.port).await;
    let by_script = inspect(script.0.id(), &tree);
    drop(script);

    let staged = StagedRelease {
        version: vsn("0.1.0"),
        manifest: Digest::of(name.as_bytes()),
        tree: placed,
        whole: true,
    };
    host.driver.store.place(&staged).await.unwrap();
    let first = Transition { from: None, ..transition("0.1.0", "0.1.0", Method::First) };
    host.driver.install(&first).await.unwrap();
    host.driver.verify(&first).await.unwrap();
    let ServiceState::Running { pid, .. } = host.service.state(release).await.unwrap() else { panic!() };
    let by_relupd = inspect(pid, &host.tree("0.1.0"));
    assert_eq!(by_relupd, by_script, "{name}");
    assert_eq!(
        fs::read_link(format!("/proc/{pid}/cwd")).unwrap(),
        host.root().canonicalize().unwrap(),
        "{name}"
    );
    host.driver.stop().await.unwrap();
    stop_epmd(&tree, epmd);
}

/// Stops the epmd that these VMs have started.
fn stop_epmd(tree: &Path, port: u16) {
    let erts = fs::read_dir(tree).unwrap().map(|entry| entry.unwrap().path());
    let erts: BTreeSet<PathBuf> = erts.filter(|path| path.join("bin/epmd").exists()).collect();
    let mut epmd = Command::new(erts.first().unwrap().join("bin/epmd"));
    epmd.args(["-port", &port.to_string(), "-kill"]).stdout(Stdio::null()).stderr(Stdio::null());
    let _ended = epmd.status();
}

#[tokio::test(flavor = "multi_thread")]
async fn relx_releases_start_as_their_own_script_starts_them() {
    for (name, change) in OF_RELX {
        compare(name, "foreground", &archive("0.1.0"), change).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mix_releases_start_as_their_own_script_starts_them() {
    let samples = samples();
    for (name, change) in OF_MIX {
        compare(name, "start", &samples.join("plain-0.1.0.tar.gz"), change).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_without_a_start_script_boots_with_the_hook_that_records_it() {
    let host = Host::new();
    let staged = host.stage("0.1.0");
    fs::remove_dir_all(staged.tree.join("bin")).unwrap();
    host.driver.store.place(&staged).await.unwrap();
    let first = Transition { from: None, ..transition("0.1.0", "0.1.0", Method::First) };
    host.driver.install(&first).await.unwrap();
    host.driver.verify(&first).await.unwrap();
    let ServiceState::Running { pid, .. } = host.service.state("shop").await.unwrap() else { panic!() };
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    let boot = arguments.split('\0').skip_while(|argument| *argument != "-boot").nth(1).unwrap();
    let script = external::decode(&fs::read(format!("{boot}.boot")).unwrap()).unwrap().to_string();
    assert!(script.replace(' ', "").contains("{apply,{file,eval,"), "{script}");
    host.driver.stop().await.unwrap();
}
