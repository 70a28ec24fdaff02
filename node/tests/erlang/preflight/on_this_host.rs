//! What a release needs of the host: libraries, permissions, space, hardening, and a runtime system that starts.

use super::{failure, has_remedy, reason_of};
use crate::support::{Host, transition};
use relupd_core::driver::{CheckResult, CheckStatus, Method, Transition};
use relupd_core::ids::{Digest, NodeId};
use relupd_core::spec::{self, NodeVariables};
use relupd_host::driver::backend::PlannedTransition;
use relupd_host::driver::start::AppUser;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn missing_host_libraries_are_reported_before_anything_runs() {
    let host = Host::new();
    host.place("0.1.0").await;
    let first = Transition { from: None, ..transition("0.1.0", "0.1.0", Method::First) };
    assert_eq!(failure(&host.preflight(&first).await), None);

    let erts = fs::read_dir(host.tree("0.1.0")).unwrap().map(|entry| entry.unwrap().path());
    let erts = erts.into_iter().find(|path| path.to_string_lossy().contains("/erts-")).unwrap();
    for (from, to, expected) in [
        (&b"GLIBC_2.3"[..], &b"GLIBC_9.3"[..], "lacks GLIBC_9.3"),
        (&b"libc.so.6\0"[..], &b"libq.so.6\0"[..], "libq.so.6 is not on this host"),
    ] {
        let program = erts.join("bin/epmd");
        let original = fs::read(&program).unwrap();
        fs::write(&program, replaced(&original, from, to)).unwrap();
        let checks = host.preflight(&first).await;
        fs::write(&program, &original).unwrap();
        assert_eq!(failure(&checks), Some(("P7", false)), "{checks:#?}");
        assert!(reason_of(&checks, "P7").contains(expected), "{checks:#?}");
    }

    // All of its libraries exist, but it does not start.
    let vm = erts.join("bin/beam.smp");
    let original = fs::read(&vm).unwrap();
    fs::write(&vm, "#!/bin/sh\necho broken >&2\nexit 3\n").unwrap();
    let checks = host.preflight(&first).await;
    fs::write(&vm, &original).unwrap();
    assert_eq!(failure(&checks), Some(("P14", false)), "{checks:#?}");
    assert!(reason_of(&checks, "P14").contains("broken"), "{checks:#?}");
    assert!(has_remedy(&checks));
}

/// Replaces every occurrence by something of the same length.
fn replaced(content: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let mut edited = content.to_vec();
    let places: Vec<usize> = (0..content.len()).filter(|at| content[*at..].starts_with(from)).collect();
    assert!(!places.is_empty());
    for at in places {
        edited[at..at + to.len()].copy_from_slice(to);
    }
    edited
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_apps_user_cannot_read_or_others_can_write_is_refused() {
    let host = Host::for_user(Some(AppUser { name: "nobody".to_owned(), uid: 65534, gid: 65534 }));
    host.place("0.1.0").await;
    let first = Transition { from: None, ..transition("0.1.0", "0.1.0", Method::First) };
    for (path, mode, expected) in [
        ("versions", 0o777, "is writable by its group or by other users"),
        ("versions/0.1.0/lib/shop-0.1.0", 0o700, "is not readable by the app's user nobody"),
        ("versions/0.1.0/releases/0.1.0/sys.config", 0o600, "is not readable by the app's user nobody"),
    ] {
        let path = host.root().join(path);
        let original = fs::metadata(&path).unwrap().permissions();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        let checks = host.preflight(&first).await;
        fs::set_permissions(&path, original).unwrap();
        assert!(reason_of(&checks, "P8").contains(expected), "{checks:#?}");
        assert!(has_remedy(&checks));
    }
    // An app must not be able to change its own release. Only root can change an owner.
    let library = host.tree("0.1.0").join("lib/shop-0.1.0");
    if chown(&library, Some(65534), None).is_ok() {
        let checks = host.preflight(&first).await;
        assert!(reason_of(&checks, "P8").contains("is owned by the app's user nobody"), "{checks:#?}");
    }
}

/// A file system in memory, unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: PathBuf, size: &str) -> Self {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o"]).arg(format!("size={size},mode=755")).arg("tmpfs").arg(&path);
        assert!(mount.status().unwrap().success());
        Self(path)
    }

    fn resize(&self, size: &str) {
        let mut mount = Command::new("mount");
        assert!(mount.arg("-o").arg(format!("remount,size={size}")).arg(&self.0).status().unwrap().success());
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn required_hardening_that_a_program_lacks_is_refused() {
    let host = Host::with(|settings| settings.required_hardening = BTreeSet::from(["pie".to_owned()]));
    host.place("0.1.0").await;
    let first = Transition { from: None, ..transition("0.1.0", "0.1.0", Method::First) };
    assert_eq!(failure(&host.preflight(&first).await), None, "Debian builds all of it PIE");

    let host =
        Host::with(|settings| settings.required_hardening = BTreeSet::from(["immediate-binding".to_owned()]));
    host.place("0.1.0").await;
    let checks = host.preflight(&first).await;
    assert_eq!(failure(&checks), Some(("P15", false)), "{checks:#?}");
    assert!(reason_of(&checks, "P15").contains("lacks immediate-binding"), "{checks:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_requires_the_hardening_of_its_own_spec() {
    let address = std::net::Ipv4Addr::LOCALHOST.into();
    let node =
        NodeVariables { id: NodeId::from_parts(0, 0), name: "n1".to_owned(), address, labels: [].into() };
    for (applied, proposed) in [(false, true), (true, false)] {
        let required = |is_set: bool| BTreeSet::from_iter(is_set.then(|| "immediate-binding".to_owned()));
        let host = Host::with(|settings| settings.required_hardening = required(applied));
        host.place("0.1.0").await;
        let mut spec = spec::parse("name = 'shop'\nroot = '/opt/shop'").unwrap();
        spec.upgrade.preflight.require_hardening = required(proposed);
        let planned = PlannedTransition {
            transition: Transition { from: None, ..transition("0.1.0", "0.1.0", Method::First) },
            manifest: Digest::of(b"0.1.0"),
            size: 0,
            spec: Some(Arc::new(spec::resolve(&spec, &node).unwrap())),
            finished: Default::default(),
        };
        let checks = host.driver.checks.dry_run(&planned).await.unwrap();
        let refuses = checks.iter().any(|found| {
            found.name.key() == "P15"
                && matches!(found.status, CheckStatus::Known(CheckResult::Failed { .. }))
        });
        assert_eq!(refuses, proposed, "{checks:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn native_code_for_another_architecture_passes_if_there_is_also_a_build_for_this_one() {
    let host = Host::new();
    host.place("0.1.0").await;
    let first = Transition { from: None, ..transition("0.1.0", "0.1.0", Method::First) };
    let erts = fs::read_dir(host.tree("0.1.0")).unwrap().map(|entry| entry.unwrap().path());
    let erts = erts.into_iter().find(|path| path.to_string_lossy().contains("/erts-")).unwrap();
    let program = erts.join("bin/epmd");
    let own = fs::read(&program).unwrap();
    // The ELF header's machine number, in this machine's byte order. 243 is RISC-V.
    let mut foreign = own.clone();
    foreign[18..20].copy_from_slice(&243_u16.to_ne_bytes());

    let library = host.tree("0.1.0").join("lib/shop-0.1.0/priv");
    fs::create_dir_all(library.join("riscv")).unwrap();
    fs::write(library.join("riscv/shop_nif.so"), &foreign).unwrap();
    let checks = host.preflight(&first).await;
    assert_eq!(failure(&checks), None, "it may be firmware: {checks:#?}");
    let warned = checks.iter().find(|check| check.name.key() == "P7").unwrap();
    let CheckResult::Warning { reason } = &warned.result else { panic!("{warned:?}") };
    assert!(reason.contains("lib/shop-0.1.0/priv/riscv/shop_nif.so"), "{reason}");
    assert!(checks.iter().any(|check| check.name.key() == "P14"), "{checks:#?}");

    fs::write(library.join("shop_nif.so"), &own).unwrap();
    let checks = host.preflight(&first).await;
    assert!(checks.iter().all(|check| check.result == CheckResult::Passed), "{checks:#?}");

    fs::write(&program, &foreign).unwrap();
    let checks = host.preflight(&first).await;
    assert_eq!(failure(&checks), Some(("P7", false)), "{checks:#?}");
    assert!(reason_of(&checks, "P7").contains("bin/epmd was built for another architecture"), "{checks:#?}");
}

mod needs_mounts {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_host_low_on_disk_space_is_refused_before_it_fills_up() {
        let host = Host::new();
        fs::create_dir(host.root()).unwrap();
        let disk = SmallDisk::mount(host.root(), "512m");
        host.place("0.1.0").await;
        let first = Transition { from: None, ..transition("0.1.0", "0.1.0", Method::First) };
        assert_eq!(failure(&host.preflight(&first).await), None);
        fs::write(host.root().join("filler"), vec![0; 32 << 20]).unwrap();
        disk.resize("64m");
        assert_eq!(failure(&host.preflight(&first).await), None, "a placed release needs little space");
        let space = rustix::fs::statvfs(host.root()).unwrap();
        let free = usize::try_from(space.f_bavail * space.f_frsize).unwrap();
        fs::write(host.root().join("rest"), vec![0; free - (512 << 10)]).unwrap();
        let checks = host.preflight(&first).await;
        assert_eq!(failure(&checks), Some(("P8", false)), "{checks:#?}");
        assert!(reason_of(&checks, "P8").contains("inodes free"), "{checks:#?}");
        // A plan reports it as well, for a release that is not on the node.
        let other = Transition { from: None, ..transition("0.2.0", "0.2.0", Method::First) };
        let space = async |size| {
            let (transition, manifest) = (other.clone(), Digest::of(b"0.2.0"));
            let planned =
                PlannedTransition { transition, manifest, size, spec: None, finished: Default::default() };
            let planned_checks = host.driver.checks.dry_run(&planned).await.unwrap();
            planned_checks.into_iter().find(|found| found.name.key() == "P8").unwrap().status
        };
        assert!(matches!(space(0).await, CheckStatus::Known(CheckResult::Failed { .. })));
        // A new release must also leave room for logs and crash dumps.
        fs::remove_file(host.root().join("rest")).unwrap();
        assert!(matches!(space(1).await, CheckStatus::Known(CheckResult::Failed { .. })));
        // The release's size matters, too: there is enough space for the running app, but not for another release.
        disk.resize("256m");
        assert_eq!(space(0).await, CheckStatus::Known(CheckResult::Passed));
        assert!(matches!(space(256 << 20).await, CheckStatus::Known(CheckResult::Failed { .. })));
    }
}
