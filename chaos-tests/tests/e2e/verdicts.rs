//! The verdict on every upgrade of the differential suite and the zoo, from its recording. Nothing here starts a VM.

use chaos_tests::changes::change::{Change, Outcome};
use chaos_tests::verdicts::{RecordedSuite, RecordedUpgrade};
use chaos_tests::zoo::release::{ExpectedMethod, ZooRelease};
use relupd_analysis::{Changes, Inspection, verdict_on};
use relupd_core::checks::verdict::{failed_check, under_policy};
use relupd_core::spec;
use relupd_release::Digest;
use relupd_release::verdict::UpgradeVerdict;
use std::fmt::Write as _;

fn recording<'s>(
    suite: &'s RecordedSuite,
    name: &str,
    definition: Digest,
    command: &str,
) -> &'s RecordedUpgrade {
    let upgrade = suite.upgrades.get(name).filter(|upgrade| upgrade.definition == definition);
    upgrade.unwrap_or_else(|| {
        panic!("{name} is new or was edited; run `UPDATE_RECORDINGS=1 ./target/debug/chaos {command}`")
    })
}

/// `upgrade` holds the lines of the spec's `[upgrade]`.
fn verdict(changes: &Changes, seen: Option<&Inspection>, upgrade: &str) -> UpgradeVerdict {
    let policy = spec::parse(&format!("name = 'shop'\n[upgrade]\n{upgrade}")).unwrap().upgrade;
    let accepted = policy.hot.for_rollout(policy.hot_options().is_required).accepted();
    under_policy(verdict_on(changes, seen, &accepted), &policy.preflight)
}

/// The verdict's line, and everything that `--verbose` adds.
fn describe(title: &str, verdict: &UpgradeVerdict) -> String {
    let mut text = format!("{title}: {verdict}\n");
    for (kind, reasons) in [("reason", &verdict.reasons), ("warning", &verdict.warnings)] {
        for reason in reasons {
            writeln!(text, "  {kind} ({}): {}", failed_check(verdict, reason).key(), reason.description)
                .unwrap();
            let cause = &reason.cause;
            let details = [
                cause.call_path().join(" -> "),
                cause.holders().join(", "),
                cause.remedy().unwrap_or_default(),
            ];
            for (label, detail) in
                ["path", "holders", "remedy"].iter().zip(details).filter(|(_, detail)| !detail.is_empty())
            {
                writeln!(text, "    {label}: {detail}").unwrap();
            }
        }
    }
    text
}

fn verdicts_on_changes(language: &str) -> String {
    let (suite, mut text) = (RecordedSuite::load(language).unwrap(), String::new());
    for change in Change::all(&[]).unwrap().iter().filter(|change| change.language == language) {
        for (index, step) in change.steps.iter().enumerate() {
            let (name, command) = (change.step_name(index), format!("changes {}", change.name));
            let recorded = recording(&suite, &name, change.definition(index), &command);
            let relup = recorded.derived(&mut |entry| suite.read(entry)).unwrap();
            let [before_upgrade, before_rollback] = recorded.inspections.each_ref().map(Option::as_ref);
            let up = verdict(&relup.up.changes, before_upgrade, &change.upgrade);
            // Either method can fail.
            assert!(
                step.verdict == Outcome::Fails || up.is_hot() == (step.verdict != Outcome::Restart),
                "{name}: {up}"
            );
            text += &describe(&name, &up);
            for module in &relup.up.changes.remounts {
                writeln!(text, "  renews: {module}").unwrap();
            }
            if before_rollback.is_some() {
                text += &describe(
                    &format!("{name}, back"),
                    &verdict(&relup.down.changes, before_rollback, &change.upgrade),
                );
            }
        }
    }
    text
}

#[test]
fn every_erlang_change_keeps_its_verdict() {
    insta::assert_snapshot!("erlang", verdicts_on_changes("erlang"));
}

#[test]
fn every_elixir_change_keeps_its_verdict() {
    insta::assert_snapshot!("elixir", verdicts_on_changes("elixir"));
}

#[test]
fn every_change_that_needs_evidence_keeps_its_verdict() {
    insta::assert_snapshot!("evidence", verdicts_on_changes("evidence"));
}

#[test]
fn every_change_that_meets_traffic_keeps_its_verdict() {
    insta::assert_snapshot!("traffic", verdicts_on_changes("traffic"));
}

#[test]
fn every_change_with_a_holder_keeps_its_verdict() {
    insta::assert_snapshot!("holders", verdicts_on_changes("holders"));
}

#[test]
fn every_change_to_an_open_page_keeps_its_verdict() {
    insta::assert_snapshot!("pages", verdicts_on_changes("pages"));
}

#[test]
fn every_change_to_a_busy_app_keeps_its_verdict() {
    insta::assert_snapshot!("busy", verdicts_on_changes("busy"));
}

#[test]
fn every_shipped_relup_of_the_zoo_keeps_its_verdict() {
    let (suite, mut text) = (RecordedSuite::load("zoo").unwrap(), String::new());
    for release in
        ZooRelease::all(&[]).unwrap().iter().filter(|release| release.way != ExpectedMethod::Refused)
    {
        let name = &release.name;
        let recorded = recording(&suite, name, release.definition(), &format!("zoo {name}"));
        let changes = recorded.shipped(&mut |entry| suite.read(entry)).unwrap();
        let needs_vm = changes.as_ref().is_some_and(|changes| !changes.shapes.is_empty());
        assert!(!needs_vm || recorded.inspections[0].is_some(), "{name} was recorded without its VM");
        let verdict =
            changes.map(|changes| verdict(&changes, recorded.inspections[0].as_ref(), &release.spec));
        // OTP's own checks of the running VM may still rule out an upgrade that this verdict allows.
        assert!(
            release.way == ExpectedMethod::Restart || verdict.as_ref().is_some_and(UpgradeVerdict::is_hot),
            "{name}"
        );
        text += &verdict.map_or_else(|| format!("{name}: no relup\n"), |verdict| describe(name, &verdict));
    }
    insta::assert_snapshot!("zoo", text);
}
