//! Determines the node's condition by comparing all sources. No single source is trusted: the release handler may be
//! wrong, the application environment changes before the code does, and there are several pointers on disk.

use crate::root::disk::{DiskState, ReleasesFile, ScriptFile};
use crate::root::layout::PointerFile;
use relupd_core::Message;
use relupd_core::driver::{Condition, Observation, Running};
use relupd_core::ids::{BootNonce, ReleaseVersion};
use relupd_core::message::escaped;
use relupd_host::driver::pointer::LEFTOVER_TRIAL;
use relupd_host::service::foreign::ForeignProcess;
use std::collections::{BTreeMap, BTreeSet};

/// The raw inputs of an observation.
#[derive(Clone, Debug)]
pub(crate) struct RawState {
    pub(crate) disk: DiskState,
    pub(crate) process: VmState,
}

#[derive(Clone, Debug)]
pub(crate) enum VmState {
    None,
    /// There is a process, but its VM does not respond.
    Silent {
        reason: String,
    },
    Answers(Box<VmView>),
    /// A process that relupd did not start. `description` describes it and the remedy.
    Foreign {
        found: ForeignProcess,
        description: Message,
    },
}

/// The VM's responses, reduced to versions.
#[derive(Clone, Debug)]
pub(crate) struct VmView {
    pub(crate) boot_nonce: BootNonce,
    /// The version that the VM booted.
    pub(crate) booted: String,
    /// Whether there should be a release handler.
    pub(crate) has_sasl: bool,
    pub(crate) handler_permanent: Option<String>,
    pub(crate) handler_current: Option<String>,
    /// Registered versions whose modules are exactly the loaded ones. Several if versions have the same code; none if
    /// the code is mixed.
    pub(crate) code: BTreeSet<ReleaseVersion>,
    /// A human-readable list of the mismatched modules.
    pub(crate) code_detail: String,
    /// Loaded applications and their reported versions.
    pub(crate) applications: BTreeMap<String, String>,
    /// Parameters left by an unfinished installation.
    pub(crate) environment: Vec<String>,
}

pub(crate) fn classify(raw: &RawState) -> Observation {
    let permanent = permanent(&raw.disk);
    let disk = disk_condition(&raw.disk);
    let (running, condition) = match &raw.process {
        VmState::None => (Running::Down, disk.unwrap_or_else(|| at_rest(&raw.disk))),
        VmState::Silent { reason } => {
            let unknown = Condition::Unknown { reason: reason.clone() };
            (Running::Unknown { reason: reason.clone() }, disk.unwrap_or(unknown))
        }
        VmState::Foreign { description, .. } => {
            (Running::Unknown { reason: description.line() }, at_rest(&raw.disk))
        }
        VmState::Answers(vm) => {
            let (version, condition) = running(&raw.disk, vm, permanent.as_ref());
            let running = match version {
                Some(version) => Running::Up { version: version.into(), boot_nonce: vm.boot_nonce.clone() },
                None => Running::Unknown { reason: escaped(&vm.code_detail) },
            };
            (running, disk.unwrap_or(condition))
        }
    };
    let condition = match condition {
        Condition::Clean | Condition::Stopped | Condition::Absent if !raw.disk.unregistered.is_empty() => {
            Condition::Debris { detail: escaped(&raw.disk.unregistered.join(", ")) }
        }
        other => other,
    };
    Observation { permanent: permanent.map(Into::into), running, condition, old_instance: None }
}

pub(crate) fn permanent(disk: &DiskState) -> Option<ReleaseVersion> {
    disk.permanent.target().map(|pointer| pointer.release.clone())
}

fn at_rest(disk: &DiskState) -> Condition {
    if disk.permanent.target().is_some() { Condition::Stopped } else { Condition::Absent }
}

/// Whether the pointers on disk contradict each other; `None` if they agree.
fn disk_condition(disk: &DiskState) -> Option<Condition> {
    let torn = |detail: String| Some(Condition::TornPointers { detail });
    let pointer = match &disk.permanent {
        PointerFile::Torn { reason } => return torn(reason.clone()),
        PointerFile::Points(pointer) => Some(pointer.release.as_str()),
        PointerFile::Absent => None,
    };
    let in_releases = match &disk.registered {
        ReleasesFile::Torn { reason } => return torn(reason.clone()),
        ReleasesFile::Read(registered) => match registered.permanent() {
            Ok(version) => version.map(ReleaseVersion::as_str),
            Err([a, b]) => return torn(format!("RELEASES has several permanent releases: {a} and {b}")),
        },
        ReleasesFile::Absent => None,
    };
    if pointer != in_releases {
        let [pointer, in_releases] = [pointer, in_releases].map(|version| version.unwrap_or("nothing"));
        return torn(format!("the permanent pointer names {pointer}, but RELEASES names {in_releases}"));
    }
    match (&disk.script, pointer) {
        (ScriptFile::Torn { reason }, _) => torn(reason.clone()),
        (ScriptFile::Names(script), Some(pointer)) if script.as_str() != pointer => {
            torn(format!("the permanent pointer names {pointer}, but the script in bin/ names {script}"))
        }
        (ScriptFile::Names(_) | ScriptFile::Follows, _) => None,
    }
}

fn running(
    disk: &DiskState,
    vm: &VmView,
    permanent: Option<&ReleaseVersion>,
) -> (Option<ReleaseVersion>, Condition) {
    let trial = disk.trial.target().map(|pointer| &pointer.release);
    let Some(version) = loaded_version(vm, permanent, trial) else {
        return (None, Condition::MixedCode { detail: escaped(&vm.code_detail) });
    };
    let condition = if let Some(detail) = foreign_environment(disk, vm, &version) {
        Condition::HalfEnvironment { detail: escaped(&detail) }
    } else if let Some(detail) = handler_mismatch(vm, permanent, trial, &version) {
        Condition::HandlerLies { detail }
    } else if Some(&version) != permanent {
        Condition::Trial
    } else if disk.trial == PointerFile::Absent {
        Condition::Clean
    } else {
        Condition::TornPointers { detail: LEFTOVER_TRIAL.to_owned() }
    };
    (Some(version), condition)
}

/// The version whose code is loaded. If several versions have the same code, the one that the other sources name.
fn loaded_version(
    vm: &VmView,
    permanent: Option<&ReleaseVersion>,
    trial: Option<&ReleaseVersion>,
) -> Option<ReleaseVersion> {
    let named = |name: &str| vm.code.iter().find(|version| version.as_str() == name);
    let booted_trial = trial.filter(|version| version.as_str() == vm.booted).and_then(|v| vm.code.get(v));
    vm.handler_current
        .as_deref()
        .and_then(named)
        .or(booted_trial)
        .or_else(|| permanent.and_then(|version| vm.code.get(version)))
        .or_else(|| named(&vm.booted))
        .or_else(|| vm.code.first())
        .cloned()
}

/// Detects an application environment from another version. An installation that fails before its point of no return
/// has already changed the environment. If both releases have the same applications, only the parameters show it.
fn foreign_environment(disk: &DiskState, vm: &VmView, version: &ReleaseVersion) -> Option<String> {
    let ReleasesFile::Read(registered) = &disk.registered else { return None };
    if !vm.environment.is_empty() {
        return Some(format!("{version} is running, but {}", vm.environment.join(", ")));
    }
    registered.entry(version)?.applications.iter().find_map(|(name, expected)| {
        let claimed = vm.applications.get(name.as_str())?;
        (claimed != expected.as_str())
            .then(|| format!("{name} has the code of {expected} but the environment of {claimed}"))
    })
}

fn handler_mismatch(
    vm: &VmView,
    permanent: Option<&ReleaseVersion>,
    trial: Option<&ReleaseVersion>,
    version: &ReleaseVersion,
) -> Option<String> {
    if !vm.has_sasl {
        return None;
    }
    let reported = vm.handler_permanent.as_deref();
    if reported != permanent.map(ReleaseVersion::as_str) {
        let on_disk = permanent.map_or("nothing", ReleaseVersion::as_str);
        return Some(format!(
            "it reports {} as permanent, but the disk has {on_disk}",
            reported.unwrap_or("nothing")
        ));
    }
    let by_restart = trial == Some(version) && vm.booted == version.as_str();
    let expected = vm.handler_current.as_deref().or(reported);
    (expected != Some(version.as_str()) && !by_restart).then(|| {
        format!("it reports {} as running, but the loaded code is {version}", expected.unwrap_or("nothing"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::root::disk::RegisteredReleases;
    use relupd_release::pointer::StartErl;

    fn version(text: &str) -> ReleaseVersion {
        text.parse().unwrap()
    }

    fn pointer(text: &str) -> PointerFile {
        PointerFile::Points(StartErl::parse(format!("13.1.5 {text}").as_bytes()).unwrap())
    }

    /// A host where 0.1.0 and 0.2.0 are registered and the given one is permanent.
    fn disk(permanent: &str) -> DiskState {
        let status = |this: &str| if this == permanent { "permanent" } else { "old" };
        let entry = |v: &str| {
            format!(
                "{{release,\"shop\",\"{v}\",\"13.1.5\",[{{shop,\"{v}\",\"lib/shop-{v}\"}}],{}}}",
                status(v)
            )
        };
        let text = format!("[{},{}].", entry("0.1.0"), entry("0.2.0"));
        DiskState {
            permanent: pointer(permanent),
            trial: PointerFile::Absent,
            registered: ReleasesFile::Read(
                RegisteredReleases::parse(text.as_bytes(), &"shop".parse().unwrap()).unwrap(),
            ),
            script: ScriptFile::Names(version(permanent)),
            unregistered: Vec::new(),
        }
    }

    /// A VM where every source names this version.
    fn vm(v: &str) -> VmView {
        VmView {
            boot_nonce: BootNonce("n1".to_owned()),
            booted: v.to_owned(),
            has_sasl: true,
            handler_permanent: Some(v.to_owned()),
            handler_current: None,
            code: BTreeSet::from([version(v)]),
            code_detail: String::new(),
            applications: BTreeMap::from([("shop".to_owned(), v.to_owned())]),
            environment: Vec::new(),
        }
    }

    fn hot_trial() -> VmView {
        VmView {
            handler_permanent: Some("0.1.0".to_owned()),
            handler_current: Some("0.2.0".to_owned()),
            ..vm("0.2.0")
        }
    }

    #[track_caller]
    fn seen(disk: DiskState, vm: VmView) -> Observation {
        classify(&RawState { disk, process: VmState::Answers(Box::new(vm)) })
    }

    fn is_up(observation: &Observation, v: &str) -> bool {
        matches!(&observation.running, Running::Up { version, .. } if version.version.as_str() == v)
    }

    #[test]
    fn agreement_is_clean() {
        let observed = seen(disk("0.1.0"), vm("0.1.0"));
        assert!(is_up(&observed, "0.1.0"));
        assert_eq!(observed.condition, Condition::Clean);
    }

    #[test]
    fn a_committed_hot_upgrade_is_clean_although_the_vm_was_booted_as_the_old_version() {
        let observed = seen(disk("0.2.0"), VmView { booted: "0.1.0".to_owned(), ..vm("0.2.0") });
        assert_eq!(observed.condition, Condition::Clean);
    }

    #[test]
    fn the_handlers_current_release_is_a_trial() {
        let observed = seen(disk("0.1.0"), hot_trial());
        assert!(is_up(&observed, "0.2.0"));
        assert_eq!(
            (observed.condition, observed.permanent),
            (Condition::Trial, Some(version("0.1.0").into()))
        );
    }

    #[test]
    fn a_version_booted_from_the_trial_file_is_a_trial() {
        let on_trial = DiskState { trial: pointer("0.2.0"), ..disk("0.1.0") };
        let booted = VmView { handler_permanent: Some("0.1.0".to_owned()), ..vm("0.2.0") };
        assert_eq!(seen(on_trial, booted).condition, Condition::Trial);
    }

    #[test]
    fn the_code_decides_the_version_if_the_environment_is_newer() {
        let claims = BTreeMap::from([("shop".to_owned(), "0.2.0".to_owned())]);
        let observed = seen(disk("0.1.0"), VmView { applications: claims, ..vm("0.1.0") });
        assert!(is_up(&observed, "0.1.0"));
        assert!(matches!(observed.condition, Condition::HalfEnvironment { .. }), "{observed:?}");
    }

    #[test]
    fn a_leftover_environment_is_detected_even_if_the_code_is_identical() {
        let both = BTreeSet::from([version("0.1.0"), version("0.2.0")]);
        let left = vec!["shop greeting has the value of the other version".to_owned()];
        let observed = seen(disk("0.1.0"), VmView { code: both, environment: left, ..vm("0.1.0") });
        assert!(is_up(&observed, "0.1.0"));
        assert!(
            matches!(&observed.condition, Condition::HalfEnvironment { detail } if detail.contains("greeting"))
        );
    }

    #[test]
    fn a_handler_that_forgot_its_current_release_is_a_mismatch() {
        let observed = seen(disk("0.1.0"), VmView { handler_current: None, ..hot_trial() });
        assert!(is_up(&observed, "0.2.0"));
        assert!(matches!(observed.condition, Condition::HandlerLies { .. }), "{observed:?}");
    }

    #[test]
    fn a_handler_with_another_permanent_release_is_a_mismatch() {
        let observed =
            seen(disk("0.2.0"), VmView { handler_permanent: Some("0.1.0".to_owned()), ..vm("0.2.0") });
        assert!(matches!(observed.condition, Condition::HandlerLies { .. }), "{observed:?}");
    }

    #[test]
    fn code_that_matches_no_release_is_mixed_and_its_version_unknown() {
        let observed = seen(disk("0.1.0"), VmView { code: BTreeSet::new(), ..vm("0.1.0") });
        assert!(matches!(observed.condition, Condition::MixedCode { .. }), "{observed:?}");
        assert!(matches!(observed.running, Running::Unknown { .. }), "{observed:?}");
    }

    #[test]
    fn versions_with_identical_code_are_distinguished_by_the_other_sources() {
        let both = BTreeSet::from([version("0.1.0"), version("0.2.0")]);
        assert!(is_up(&seen(disk("0.1.0"), VmView { code: both.clone(), ..vm("0.1.0") }), "0.1.0"));
        assert!(is_up(&seen(disk("0.1.0"), VmView { code: both, ..hot_trial() }), "0.2.0"));
    }

    #[test]
    fn pointers_that_disagree_are_inconsistent_whatever_is_running() {
        let script = DiskState { script: ScriptFile::Names(version("0.2.0")), ..disk("0.1.0") };
        let start = DiskState { permanent: pointer("0.2.0"), ..disk("0.1.0") };
        let absent = DiskState { permanent: PointerFile::Absent, ..disk("0.1.0") };
        let registered = DiskState {
            registered: ReleasesFile::Torn { reason: "RELEASES: empty".to_owned() },
            ..disk("0.1.0")
        };
        for torn in [script, start, absent, registered] {
            let observed = seen(torn, vm("0.1.0"));
            assert!(matches!(observed.condition, Condition::TornPointers { .. }), "{observed:?}");
        }
    }

    #[test]
    fn a_silent_process_is_neither_up_nor_down() {
        let process = VmState::Silent { reason: "booting".to_owned() };
        let observed = classify(&RawState { disk: disk("0.1.0"), process });
        assert!(matches!(observed.running, Running::Unknown { .. }));
        assert!(matches!(observed.condition, Condition::Unknown { .. }));
    }

    #[test]
    fn an_empty_host_is_absent_and_its_debris_is_reported() {
        let empty = DiskState {
            permanent: PointerFile::Absent,
            registered: ReleasesFile::Absent,
            script: ScriptFile::Follows,
            ..disk("0.1.0")
        };
        let observed = classify(&RawState { disk: empty.clone(), process: VmState::None });
        assert_eq!((observed.condition, observed.permanent), (Condition::Absent, None));
        let littered = DiskState { unregistered: vec!["lib/shop-0.3.0".to_owned()], ..empty };
        let observed = classify(&RawState { disk: littered, process: VmState::None });
        assert!(matches!(observed.condition, Condition::Debris { detail } if detail.contains("shop-0.3.0")));
    }

    #[test]
    fn a_release_without_sasl_has_no_handler_to_compare() {
        let without = VmView { has_sasl: false, handler_permanent: None, ..vm("0.1.0") };
        assert_eq!(seen(disk("0.1.0"), without).condition, Condition::Clean);
    }

    #[test]
    fn a_leftover_trial_file_is_inconsistent() {
        for left in [pointer("0.1.0"), pointer("0.2.0"), PointerFile::Torn { reason: "empty".to_owned() }] {
            let observed = seen(DiskState { trial: left, ..disk("0.1.0") }, vm("0.1.0"));
            assert!(matches!(observed.condition, Condition::TornPointers { .. }), "{observed:?}");
            assert!(is_up(&observed, "0.1.0"), "{observed:?}");
        }
    }
}
