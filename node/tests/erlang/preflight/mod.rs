//! The preflight checks of real releases, intact and sabotaged, and those of a plan whose target is not prepared.

mod on_this_host;

use crate::support::{Host, is_timeout, transition};
use relupd_core::driver::{Check, CheckResult, CheckStatus, Liveness, Method, PlannedCheck};
use relupd_core::ids::Digest;
use relupd_host::driver::backend::{Installer as _, PlannedTransition, Process as _};
use rustix::process::Signal;
use std::assert_matches;
use std::fs;
use std::process::Command;

/// The first check that did not pass, and whether an upgrade by restart is still possible.
fn failure(checks: &[Check]) -> Option<(&str, bool)> {
    checks.iter().find_map(|check| match &check.result {
        CheckResult::Passed | CheckResult::Warning { .. } => None,
        CheckResult::NotHot { .. } => Some((check.name.key(), true)),
        CheckResult::Failed { .. } => Some((check.name.key(), false)),
    })
}

/// Makes the relup downgrade to another version.
fn without_rollback(relup: &str) -> String {
    let (there, back) = relup.rsplit_once("{\"0.1.0\"").unwrap();
    format!("{there}{{\"0.0.9\"{back}")
}

/// Whether every check that fails has a remedy.
fn has_remedy(checks: &[Check]) -> bool {
    checks.iter().all(|check| match &check.result {
        CheckResult::Passed | CheckResult::Warning { .. } => true,
        CheckResult::NotHot { remedy, .. } | CheckResult::Failed { remedy, .. } => !remedy.is_empty(),
    })
}

fn reason_of<'c>(checks: &'c [Check], key: &str) -> &'c str {
    let reason =
        checks.iter().filter(|check| check.name.key() == key).find_map(|check| match &check.result {
            CheckResult::NotHot { reason, .. } | CheckResult::Failed { reason, .. } => Some(reason.as_str()),
            CheckResult::Passed | CheckResult::Warning { .. } => None,
        });
    reason.unwrap_or_else(|| panic!("{key} passed: {checks:#?}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_intact_release_passes_every_check_and_nothing_changes() {
    let host = Host::running("0.1.0").await;
    let before = (host.info(), host.driver.observe().await.unwrap());
    host.place("0.2.0").await;
    let checks = host.preflight(&transition("0.1.0", "0.2.0", Method::Hot)).await;
    assert_eq!(failure(&checks), None, "{checks:#?}");
    for check in
        ["P1", "P2", "P3", "P3b", "P4", "P5", "P6", "P7", "P8", "P9", "P10", "P11", "P12", "P13", "P14"]
    {
        assert!(checks.iter().any(|found| found.name.key() == check), "{check} in {checks:#?}");
    }
    assert_eq!((host.info(), host.driver.observe().await.unwrap()), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_without_a_relup_requires_a_restart() {
    let host = Host::running("0.2.0").await;
    host.place("0.4.0").await;
    let hot = host.preflight(&transition("0.2.0", "0.4.0", Method::Hot)).await;
    assert_eq!(failure(&hot), Some(("P3", true)), "{hot:#?}");
    let restart = host.preflight(&transition("0.2.0", "0.4.0", Method::Restart)).await;
    assert_eq!(failure(&restart), None, "{restart:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_sabotage_fails_the_matching_check() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    let relup = "releases/0.2.0/relup";
    let without = |from: &'static str, to: &'static str| move |text: String| text.replace(from, to);
    type Edit = Box<dyn Fn(String) -> String>;
    let cases: Vec<(&str, Edit, (&str, bool))> = vec![
        (relup, Box::new(|_| String::new()), ("P3", true)),
        (relup, Box::new(without("point_of_no_return", "restart_new_emulator")), ("P3", true)),
        (relup, Box::new(without("{resume,[shop_counter]}", "{undress,shop_counter}")), ("P3", true)),
        (relup, Box::new(without("{load,{shop_routes,brutal_purge,brutal_purge}},", "")), ("P4", true)),
        (relup, Box::new(|text: String| text.replacen("\"0.1.0\"", "\"0.0.9\"", 1)), ("P3", true)),
        (relup, Box::new(|text: String| without_rollback(&text)), ("P3b", false)),
        ("versions/0.2.0/lib/shop-0.2.0/ebin/shop_counter.beam", Box::new(|_| String::new()), ("P3", true)),
        ("releases/0.2.0/sys.config", Box::new(|_| "[{shop, [}]".to_owned()), ("P5", false)),
        ("releases/0.1.0/sys.config", Box::new(|_| "[{shop, [}]".to_owned()), ("P5", false)),
        ("releases/0.1.0/start_erl.data", Box::new(|_| String::new()), ("P6", false)),
        ("releases/0.1.0/start_erl.data", Box::new(without("0.1.0", "0.2.0")), ("P6", false)),
        ("releases/RELEASES", Box::new(without("permanent", "unpacked")), ("P6", false)),
        ("bin/shop", Box::new(|_| "REL_VSN=\"0.2.0\"\n".to_owned()), ("P6", false)),
    ];
    for (file, edit, expected) in cases {
        let path = host.root().join(file);
        let original = fs::read(&path).unwrap();
        let edited = edit(String::from_utf8_lossy(&original).into_owned());
        assert_ne!(edited.as_bytes(), original, "{file} was not edited");
        fs::write(&path, edited).unwrap();
        let checks = host.preflight(&up).await;
        fs::write(&path, original).unwrap();
        assert_eq!(failure(&checks), Some(expected), "{file}: {checks:#?}");
        assert!(has_remedy(&checks), "{checks:#?}");
    }
    assert_eq!(failure(&host.preflight(&up).await), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_torn_releases_file_prevents_an_upgrade() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let reason = edited(&host, "releases/RELEASES", |text| text[..text.len() / 2].to_owned(), "P6").await;
    assert!(reason.contains("RELEASES"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_that_do_not_answer_or_linger_in_old_code_are_listed() {
    let host = Host::running("0.1.0").await;
    host.get("/linger").unwrap();
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);

    host.get("/freeze").unwrap();
    let checks = host.preflight(&up).await;
    assert_eq!(failure(&checks), Some(("P11", true)), "{checks:#?}");
    assert!(reason_of(&checks, "P11").contains("shop_counter is suspended"), "{checks:#?}");
    host.get("/thaw").unwrap();

    host.place("0.3.0").await;
    host.driver.install(&up).await.unwrap();
    let next = transition("0.2.0", "0.3.0", Method::Hot);
    let checks = host.preflight(&next).await;
    assert_eq!(failure(&checks), Some(("P13", false)), "{checks:#?}");
    assert!(reason_of(&checks, "P13").contains("0.2.0 is still a trial"), "{checks:#?}");

    // Old code was not drained, so the next load would kill the process.
    host.driver.commit(&up).await.unwrap();
    let checks = host.preflight(&next).await;
    assert_eq!(failure(&checks), Some(("P12", true)), "{checks:#?}");
    assert!(reason_of(&checks, "P12").contains("shop_lingering"), "{checks:#?}");
    assert!(has_remedy(&checks));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_could_not_be_booted_as_it_is_configured_is_refused() {
    // Releases in the shared layout do not use their start script, which would complete the configuration.
    let host = Host::running_shared("0.1.0").await;
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Restart);
    let release = host.root().join("releases/0.2.0");
    for (from, to, expected) in [
        ("sys.config", "sys.config.src", "only sys.config.src"),
        ("sys.config", "aside", "sys.config is missing"),
        ("vm.args", "vm.args.src", "only vm.args.src"),
        ("start.boot", "aside", "has no start.boot"),
    ] {
        fs::rename(release.join(from), release.join(to)).unwrap();
        let checks = host.preflight(&up).await;
        fs::rename(release.join(to), release.join(from)).unwrap();
        assert_eq!(failure(&checks), Some(("P5", false)), "{checks:#?}");
        assert!(reason_of(&checks, "P5").contains(expected), "{checks:#?}");
        assert!(has_remedy(&checks));
    }
    // In this layout the configuration is as open as in the archive.
    let mut checks = host.preflight(&up).await;
    checks.retain(|check| check.name.key() != "P16");
    assert_eq!(failure(&checks), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_whose_next_start_would_fail_is_refused_before_anything_changes() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    for (file, from, to, expected) in [
        ("versions/0.2.0/releases/0.2.0/vm.args", "+sbwt none", "+zzz 3", "bad -z option"),
        ("versions/0.2.0/releases/0.2.0/sys.config", "[{shop,", "[\"other\",{shop,", "other.config"),
        ("releases/0.2.0/stand/bin/shop", "\n", "\nexit 3\n", "did not start a VM (exit status: 3)"),
    ] {
        let reason = edited(&host, file, |text| text.replacen(from, to, 1), "P14").await;
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relup_that_replaces_native_code_prevents_a_hot_upgrade() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    let source = host.directory.path().join("shop_routes.erl");
    let native = "-module(shop_routes).\n-export([load/0]).\nload() -> erlang:load_nif(\"priv/x\", 0).\n";
    fs::write(&source, native).unwrap();
    let ebin = host.tree("0.2.0").join("lib/shop-0.2.0/ebin");
    let original = fs::read(ebin.join("shop_routes.beam")).unwrap();
    let compiled = Command::new("erlc").arg("-o").arg(&ebin).arg(&source).status().unwrap();
    assert!(compiled.success());
    let checks = host.preflight(&up).await;
    fs::write(ebin.join("shop_routes.beam"), original).unwrap();
    assert_eq!(failure(&checks), Some(("P7b", true)), "{checks:#?}");
    assert!(reason_of(&checks, "P7b").contains("shop_routes"), "{checks:#?}");
    assert!(has_remedy(&checks));
    assert_eq!(failure(&host.preflight(&up).await), None);
}

/// The reason that the check gives with the edited file. Without the edit every check must pass.
async fn edited(host: &Host, file: &str, edit: impl FnOnce(String) -> String, key: &str) -> String {
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    let path = host.root().join(file);
    let original = fs::read_to_string(&path).unwrap();
    let sabotaged = edit(original.clone());
    assert_ne!(sabotaged, original, "{file} was not edited");
    fs::write(&path, sabotaged).unwrap();
    let checks = host.preflight(&up).await;
    fs::write(&path, original).unwrap();
    assert!(has_remedy(&checks), "{checks:#?}");
    assert_eq!(failure(&host.preflight(&up).await), None);
    reason_of(&checks, key).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_is_missing_or_incomplete_is_refused() {
    let host = Host::running("0.1.0").await;
    let checks = host.preflight(&transition("0.1.0", "0.2.0", Method::Hot)).await;
    assert_eq!(failure(&checks), Some(("P1", false)), "{checks:#?}");
    assert!(reason_of(&checks, "P1").contains("0.2.0 is not registered"), "{checks:#?}");
    host.place("0.2.0").await;
    for missing in ["versions/0.2.0/lib/shop-0.2.0", "releases/0.2.0"] {
        let (path, aside) = (host.root().join(missing), host.directory.path().join("aside"));
        fs::rename(&path, &aside).unwrap();
        for method in [Method::Hot, Method::Restart] {
            let checks = host.preflight(&transition("0.1.0", "0.2.0", method)).await;
            assert_eq!(failure(&checks), Some(("P1", false)), "{checks:#?}");
            assert!(reason_of(&checks, "P1").contains(missing), "{checks:#?}");
            assert!(has_remedy(&checks));
        }
        fs::rename(&aside, &path).unwrap();
    }
    let checks = host.preflight(&transition("0.1.0", "0.2.0", Method::Hot)).await;
    assert_eq!(failure(&checks), None, "{checks:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_runtime_system_prevents_a_hot_upgrade() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let tree = host.tree("0.2.0");
    let erts = fs::read_dir(&tree).unwrap().map(|entry| entry.unwrap().file_name());
    let erts = erts.map(|name| name.into_string().unwrap()).find(|name| name.starts_with("erts-")).unwrap();
    let version = erts.strip_prefix("erts-").unwrap().to_owned();
    let reason = edited(
        &host,
        "versions/0.2.0/releases/0.2.0/shop.rel",
        |rel| rel.replacen(&version, "99.0", 1),
        "P2",
    )
    .await;
    assert!(reason.contains("99.0") && reason.contains(&version), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_app_or_its_release_handler_there_is_no_hot_upgrade() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let up = transition("0.1.0", "0.2.0", Method::Hot);
    host.get("/unhand").unwrap();
    let checks = host.preflight(&up).await;
    assert!(reason_of(&checks, "P9").contains("no release handler"), "{checks:#?}");
    assert!(has_remedy(&checks));
    host.driver.stop().await.unwrap();
    let checks = host.preflight(&up).await;
    assert!(reason_of(&checks, "P9").contains("is not running"), "{checks:#?}");
    assert!(has_remedy(&checks));
    let restart = host.preflight(&transition("0.1.0", "0.2.0", Method::Restart)).await;
    assert_eq!(failure(&restart), None, "{restart:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_by_the_release_handler_is_quoted() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    // OTP carries out the instructions before the point of no return to find out whether they work.
    let fails = |relup: String| {
        relup.replacen("point_of_no_return", "{apply,{erlang,error,[sabotage]}},point_of_no_return", 1)
    };
    let reason = edited(&host, "releases/0.2.0/relup", fails, "P10").await;
    assert!(reason.contains("sabotage"), "{reason}");
    // With a soft purge, OTP refuses to continue while a process runs old code.
    let soft = |relup: String| relup.replace("brutal_purge,brutal_purge", "soft_purge,brutal_purge");
    host.get("/linger").unwrap();
    host.get("/reload").unwrap();
    let path = host.root().join("releases/0.2.0/relup");
    let original = fs::read_to_string(&path).unwrap();
    fs::write(&path, soft(original)).unwrap();
    let checks = host.preflight(&transition("0.1.0", "0.2.0", Method::Hot)).await;
    assert_eq!(failure(&checks), Some(("P10", true)), "{checks:#?}");
    assert!(reason_of(&checks, "P10").contains("shop_routes"), "{checks:#?}");
    assert!(has_remedy(&checks));
}

/// A planned upgrade from 0.1.0 to the 0.2.0 with this manifest.
fn up(manifest: &str) -> PlannedTransition {
    let transition = transition("0.1.0", "0.2.0", Method::Hot);
    let manifest = Digest::of(manifest.as_bytes());
    PlannedTransition { transition, manifest, size: 0, spec: None, finished: Default::default() }
}

/// Repeats the request until the VM answers in time, which may take several attempts on a busy machine.
async fn planned_checks(host: &Host, planned: &PlannedTransition) -> Vec<PlannedCheck> {
    loop {
        let found = host.driver.checks.dry_run(planned).await.unwrap();
        if !found.iter().any(|found| is_timeout(&format!("{:?}", found.status))) {
            return found;
        }
    }
}

fn keys(planned_checks: &[PlannedCheck], which: impl Fn(&CheckStatus) -> bool) -> Vec<&str> {
    let found = planned_checks.iter().filter(|found| which(&found.status));
    found.map(|found| found.name.key()).collect()
}

fn unknown(planned_checks: &[PlannedCheck]) -> Vec<&str> {
    keys(planned_checks, |status| matches!(status, CheckStatus::Unknown { .. }))
}

fn unmet(planned_checks: &[PlannedCheck]) -> Vec<&str> {
    keys(planned_checks, |status| {
        !matches!(status, CheckStatus::Unknown { .. } | CheckStatus::Known(CheckResult::Passed))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_checks_what_it_can_before_the_release_is_placed() {
    let host = Host::running("0.1.0").await;
    let nothing_here = ["P1", "P5", "P7", "P14", "P3", "P10", "P11", "P12", "P2", "P3b", "P7b", "P4", "P4b"];
    let before = planned_checks(&host, &up("0.2.0")).await;
    assert_eq!((unknown(&before), unmet(&before)), (nothing_here.to_vec(), vec![]));
    host.place("0.2.0").await;
    let placed = planned_checks(&host, &up("0.2.0")).await;
    assert_eq!((unknown(&placed), unmet(&placed)), (vec![], vec![]));
    // The same version with another manifest is another release.
    assert_eq!(unknown(&planned_checks(&host, &up("another")).await), nothing_here);

    host.driver.stop().await.unwrap();
    let down = planned_checks(&host, &up("another")).await;
    assert!(unmet(&down).contains(&"P9"), "{down:#?}");
}

/// OTP's own check carries out the instructions before the relup's point of no return. This one works only once.
#[tokio::test(flavor = "multi_thread")]
async fn planning_carries_out_no_part_of_a_relup() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let relup = host.root().join("releases/0.2.0/relup");
    let acts = "{apply,{ets,new,[works_once,[named_table]]}},\n    point_of_no_return";
    fs::write(&relup, fs::read_to_string(&relup).unwrap().replace("point_of_no_return", acts)).unwrap();
    let up = up("0.2.0");
    for _ in 0..2 {
        let found = planned_checks(&host, &up).await;
        assert_eq!((unknown(&found), unmet(&found)), (vec!["P10"], vec![]));
    }
    // `Host::preflight` may run the checks twice.
    let prepared = host.driver.checks.preflight(&up.transition).await.unwrap();
    assert_eq!(failure(&prepared), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_vm_that_hangs_affects_only_the_checks_that_need_it() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    host.signal(Signal::STOP).await;
    let is_late = |check: &PlannedCheck| match &check.status {
        CheckStatus::Known(CheckResult::Warning { reason }) => is_timeout(reason),
        _ => false,
    };
    let mut found = host.driver.checks.dry_run(&up("0.2.0")).await.unwrap();
    // On a busy machine, even reading the process from /proc can time out.
    while found.iter().any(is_late) {
        found = host.driver.checks.dry_run(&up("0.2.0")).await.unwrap();
    }
    host.signal(Signal::CONT).await;
    assert_eq!(unmet(&found), ["P9"], "{found:#?}");
    assert_eq!(unknown(&found), ["P6", "P13", "P10", "P11", "P12"], "{found:#?}");
}

/// A VM cannot decode an atom of more than 255 characters.
#[tokio::test(flavor = "multi_thread")]
async fn a_relup_with_an_impossible_module_name_does_not_harm_the_vm() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let relup = host.root().join("releases/0.2.0/relup");
    let long = format!("point_of_no_return,\n    {{suspend,[{}]}}", "a".repeat(300));
    fs::write(&relup, fs::read_to_string(&relup).unwrap().replace("point_of_no_return", &long)).unwrap();
    assert_eq!(unmet(&planned_checks(&host, &up("0.2.0")).await), ["P3"]);
    let liveness = host.driver.liveness().borrow().clone();
    assert_matches!(liveness, Liveness::Up { .. });
}
