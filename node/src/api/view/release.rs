//! Releases (records, contents and diffs) and quarantines.

use super::{optional, time};
use crate::releases::relup::MissingAppup;
use relupd_analysis::{
    ApplicationChange, BuildInfo, ChangeKind, Changes, Children, KeyChange, ModuleChange, ReleaseDiff,
    SupervisorChange,
};
use relupd_core::checks::verdict::failed_check;
use relupd_core::checks::{CheckId, CheckName};
use relupd_core::ids::{Digest, ReleaseName};
use relupd_core::state::release::{Commit, ReleaseRecord};
use relupd_core::state::{ClusterState, Quarantine};
use relupd_core::words;
use relupd_proto::api::v1;
use relupd_release::info::{Binary, BinaryKind, Configuration};
use relupd_release::relup::{Relup, RelupScript};
use relupd_release::verdict::{Reason, RestartCause, UpgradeVerdict};
use relupd_release::{ApplicationName, Contents};
use std::collections::BTreeSet;

pub(crate) fn release(state: &ClusterState, record: &ReleaseRecord) -> v1::Release {
    let quarantine = state.quarantine.get(&record.id.manifest);
    v1::Release {
        name: record.id.name.to_string(),
        version: record.id.version.to_string(),
        manifest: record.id.manifest.to_string(),
        erts: optional(record.erts.as_ref()),
        applications: record.applications.clone(),
        hot_up_from: texts(&record.hot_up_from),
        hot_down_to: texts(&record.hot_down_to),
        size: record.size,
        files: record.files,
        pushed_by: record.pushed_by.clone(),
        pushed_at: Some(time(record.pushed_at)),
        relup_made_for: record.made_from.iter().flat_map(|made| texts(&made.versions)).collect(),
        pushed_manifest: optional(record.made_from.as_ref().map(|made| &made.pushed)),
        built_as: record.built_as().to_string(),
        content: optional(record.origin.as_ref().map(|origin| &origin.content)),
        commit: record.origin.as_ref().and_then(|origin| origin.commit.as_ref()).map(commit),
        derived_from: record.attachments.relups.keys().map(ToString::to_string).collect(),
        quarantined: quarantine.map(|quarantine| quarantine.reason.words(words::failure)).unwrap_or_default(),
        only_for: record.only_for.iter().map(ToString::to_string).collect(),
        quarantine_hint: quarantine
            .and_then(|quarantine| quarantine_hint(state, quarantine))
            .unwrap_or_default(),
    }
}

fn quarantine_hint(state: &ClusterState, quarantine: &Quarantine) -> Option<String> {
    words::stale_state(state.rollouts.get(&quarantine.rollout)?, state).map(|(_, _, remedy)| remedy)
}

pub(crate) fn commit(commit: &Commit) -> v1::Commit {
    let Commit { id, subject, author, is_dirty } = commit.clone();
    v1::Commit { id, subject, author, dirty: is_dirty }
}

/// Shortens the texts, because the state keeps them.
pub(crate) fn stored_commit(v1::Commit { id, subject, author, dirty }: v1::Commit) -> Commit {
    let [id, subject, author] = [id, subject, author].map(|text| text.chars().take(120).collect());
    Commit { id, subject, author, is_dirty: dirty }
}

pub(crate) fn build_info(info: BuildInfo) -> v1::BuildInfo {
    let definition = |(name, fields)| v1::RecordDefinition { name, fields };
    let modules = info.records.into_iter().map(|(module, records)| {
        (module, v1::ModuleRecords { records: records.into_iter().map(definition).collect() })
    });
    let dependencies = info.dependencies.into_iter().collect();
    v1::BuildInfo { directory: info.directory.unwrap_or_default(), modules: modules.collect(), dependencies }
}

pub(crate) fn missing_appup(missing: MissingAppup) -> v1::MissingAppup {
    v1::MissingAppup {
        application: missing.application.to_string(),
        from: missing.from.to_string(),
        to: missing.to.to_string(),
        template: missing.template,
    }
}

pub(crate) fn quarantine(digest: &Digest, quarantine: &Quarantine) -> v1::Quarantine {
    v1::Quarantine {
        digest: digest.to_string(),
        name: quarantine.name.to_string(),
        version: quarantine.version.to_string(),
        rollout: quarantine.rollout.to_string(),
        reason: quarantine.reason.words(words::failure),
        since: Some(time(quarantine.since)),
    }
}

pub(crate) fn quarantines(state: &ClusterState) -> Vec<v1::Quarantine> {
    state.quarantine.iter().map(|(digest, found)| quarantine(digest, found)).collect()
}

fn texts<T: ToString>(set: &BTreeSet<T>) -> Vec<String> {
    set.iter().map(ToString::to_string).collect()
}

pub(crate) fn description(
    state: &ClusterState,
    record: &ReleaseRecord,
    contents: &Contents,
) -> v1::ReleaseDescription {
    let info = &contents.info;
    let paths = |side: fn(&Relup) -> &[RelupScript]| contents.relup.iter().flat_map(side).map(path).collect();
    v1::ReleaseDescription {
        release: Some(release(state, record)),
        otp: info.erts.otp().unwrap_or_default(),
        includes_erts: info.includes_erts,
        sasl: info.has_sasl,
        configuration: match info.configuration {
            Configuration::Ready => "ready",
            Configuration::Template => "template",
            Configuration::Absent => "absent",
        }
        .to_owned(),
        config_providers: contents.config_providers.clone(),
        up: paths(|relup| &relup.up),
        down: paths(|relup| &relup.down),
        binaries: contents.binaries.iter().map(binary).collect(),
    }
}

fn path(script: &RelupScript) -> v1::UpgradePath {
    v1::UpgradePath {
        version: script.other.to_string(),
        restarts_emulator: script.restarts_emulator(),
        applies: script.applied_functions().into_iter().collect(),
        instructions: script.instructions.iter().map(ToString::to_string).collect(),
    }
}

fn binary(binary: &Binary) -> v1::Binary {
    let findings = binary.hardening().map(|hardening| hardening.findings());
    let hardening = findings.into_iter().flatten().map(|(name, found)| (name.to_owned(), found.to_string()));
    v1::Binary { path: binary.path.clone(), kind: kind(binary.kind).into(), hardening: hardening.collect() }
}

const fn kind(kind: BinaryKind) -> v1::BinaryKind {
    match kind {
        BinaryKind::Runtime => v1::BinaryKind::Runtime,
        BinaryKind::Nif => v1::BinaryKind::Nif,
        BinaryKind::SharedObject => v1::BinaryKind::SharedObject,
        BinaryKind::Program => v1::BinaryKind::Program,
    }
}

pub(crate) fn diff(name: &ReleaseName, diff: &ReleaseDiff) -> v1::ReleaseDiff {
    v1::ReleaseDiff {
        name: name.to_string(),
        from: diff.from.to_string(),
        to: diff.to.to_string(),
        erts_from: optional(diff.erts.as_ref().map(|(from, _)| from)),
        erts_to: optional(diff.erts.as_ref().map(|(_, to)| to)),
        applications: diff.applications.iter().map(application).collect(),
        modules: diff.modules.iter().map(module).collect(),
        configuration: diff.configuration.iter().map(key).collect(),
        supervisors: diff.supervisors.iter().map(supervisor).collect(),
        evaluated: diff.evaluated.clone(),
        ..v1::ReleaseDiff::default()
    }
}

/// Shows the instructions of the releases' own relup, and what they leave out.
pub(crate) fn show_shipped(shown: &mut v1::ReleaseDiff, script: &RelupScript, changes: &Changes) {
    shown.instructions = script.instructions.iter().map(ToString::to_string).collect();
    shown.modules.iter_mut().for_each(|one| one.relup = script.instructions_for(&one.module));
    let left_out = changes.restart.iter().chain(&changes.warnings).filter_map(|reason| match &reason.cause {
        RestartCause::Irreversible { .. }
        | RestartCause::NativeModule { .. }
        | RestartCause::RestartsApplication { .. } => None,
        RestartCause::Configuration { change, .. } => {
            Some(format!("{change}, and takes effect only where it is read again"))
        }
        _ => Some(reason.description.clone()),
    });
    shown.not_applied = left_out.collect();
}

pub(crate) fn restart_reasons(verdict: &UpgradeVerdict) -> Vec<v1::RestartReason> {
    verdict.reasons.iter().map(|reason| restart_reason(&failed_check(verdict, reason), reason)).collect()
}

pub(super) fn restart_reason(
    check: &CheckName,
    Reason { description, cause, .. }: &Reason,
) -> v1::RestartReason {
    v1::RestartReason {
        check: check.id.map(CheckId::name).unwrap_or_default().to_owned(),
        description: description.clone(),
        call_path: cause.call_path().to_vec(),
        holders: cause.holders(),
        remedy: cause.remedy().unwrap_or_default(),
    }
}

pub(crate) fn show_derived(shown: &mut v1::ReleaseDiff, changes: &Changes) {
    shown.derived = true;
    for one in &mut shown.modules {
        let words = [
            ("load", changes.loads.iter().any(|load| load.module == one.module)),
            ("remove", changes.removes.contains(&one.module)),
            ("appup", changes.by_appup.contains(&one.module)),
            ("code_change", changes.conversions.contains(&one.module)),
            ("remount", changes.remounts.contains(&one.module)),
        ];
        one.relup =
            words.iter().filter(|(_, applies)| *applies).map(|(word, _)| (*word).to_owned()).collect();
    }
}

/// The applications for which an appup could replace the derived instructions.
pub(crate) fn derived_applications(
    changes: &Changes,
    [from, to]: [&ReleaseRecord; 2],
) -> Vec<v1::ApplicationChange> {
    let application = |name: &ApplicationName| v1::ApplicationChange {
        name: name.to_string(),
        change: v1::Change::Changed.into(),
        from: from.library(name.as_str()).unwrap_or_default().to_owned(),
        to: to.library(name.as_str()).unwrap_or_default().to_owned(),
    };
    changes.applications.keys().map(application).collect()
}

const fn change(change: ChangeKind) -> v1::Change {
    match change {
        ChangeKind::Added => v1::Change::Added,
        ChangeKind::Removed => v1::Change::Removed,
        ChangeKind::Changed => v1::Change::Changed,
    }
}

fn application(one: &ApplicationChange) -> v1::ApplicationChange {
    v1::ApplicationChange {
        name: one.name.to_string(),
        change: change(one.change).into(),
        from: optional(one.from.as_ref()),
        to: optional(one.to.as_ref()),
    }
}

fn module(one: &ModuleChange) -> v1::ModuleChange {
    v1::ModuleChange {
        application: one.application.to_string(),
        module: one.module.clone(),
        change: change(one.change).into(),
        relup: Vec::new(),
    }
}

fn key(one: &KeyChange) -> v1::ConfigurationChange {
    v1::ConfigurationChange {
        application: one.application.clone(),
        key: one.key.clone(),
        change: change(one.change).into(),
    }
}

fn supervisor(one: &SupervisorChange) -> v1::SupervisorChange {
    let (children, added, removed) = match &one.children {
        Children::Change { added, removed } => {
            ("changed", added.iter().cloned().collect(), removed.iter().cloned().collect())
        }
        Children::SameInit => ("same init/1", Vec::new(), Vec::new()),
        Children::Undetermined => ("cannot be told", Vec::new(), Vec::new()),
    };
    v1::SupervisorChange {
        application: one.application.to_string(),
        module: one.module.clone(),
        children: children.to_owned(),
        added,
        removed,
    }
}
