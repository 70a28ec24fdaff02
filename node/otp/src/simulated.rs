//! Runs the driver's own parsers and `classify` on a simulated host, so the simulator tests the real logic, not a copy.

use crate::observe::classify::{self, RawState, VmState, VmView};
use crate::root::disk::{DiskState, ReleasesFile, ScriptFile};
use crate::root::layout::PointerFile;
use relupd_core::chain;
use relupd_core::driver::Observation;
use relupd_core::ids::{BootNonce, ReleaseName, ReleaseVersion};
use relupd_release::pointer::{self, StartErl};
use std::collections::{BTreeMap, BTreeSet};

/// The files under the release root and in `/run`; `None` if a file does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// `releases/RELEASES`.
    pub releases: Option<Vec<u8>>,
    /// `releases/start_erl.data`.
    pub permanent: Option<Vec<u8>>,
    /// `bin/REL`.
    pub script: Option<Vec<u8>>,
    /// The trial file.
    pub trial: Option<Vec<u8>>,
    /// Directories that belong to no registered release.
    pub unregistered: Vec<String>,
}

#[derive(Clone, Debug)]
pub enum Process {
    None,
    Silent { reason: String },
    Answers(Vm),
}

/// A VM's responses. See `VmView` for the fields.
#[derive(Clone, Debug)]
pub struct Vm {
    pub boot_nonce: BootNonce,
    pub booted: ReleaseVersion,
    pub handler_permanent: Option<ReleaseVersion>,
    pub handler_current: Option<ReleaseVersion>,
    /// The version of all loaded modules; `None` if they belong to several.
    pub code: Option<ReleaseVersion>,
    pub applications: BTreeMap<String, String>,
}

/// What the driver reads from the files.
#[derive(Clone, Debug)]
pub struct ParsedFiles(DiskState);

#[must_use]
pub fn parse(name: &ReleaseName, files: &Files) -> ParsedFiles {
    ParsedFiles(DiskState {
        permanent: pointer_file(files.permanent.as_deref()),
        trial: pointer_file(files.trial.as_deref()),
        registered: ReleasesFile::parse(files.releases.as_deref(), name),
        script: script_file(files.script.as_deref()),
        unregistered: files.unregistered.clone(),
    })
}

#[must_use]
pub fn classify(ParsedFiles(disk): ParsedFiles, process: Process) -> Observation {
    let process = match process {
        Process::None => VmState::None,
        Process::Silent { reason } => VmState::Silent { reason },
        Process::Answers(vm) => VmState::Answers(Box::new(view(&disk, vm))),
    };
    classify::classify(&RawState { disk, process })
}

/// The driver compares modules only with those of registered releases.
fn view(disk: &DiskState, vm: Vm) -> VmView {
    let is_registered = |version: &ReleaseVersion| match &disk.registered {
        ReleasesFile::Read(registered) => registered.entry(version).is_some(),
        ReleasesFile::Absent | ReleasesFile::Torn { .. } => false,
    };
    let code: BTreeSet<ReleaseVersion> = vm.code.into_iter().filter(is_registered).collect();
    let code_detail = if code.is_empty() { "the loaded modules match no registered release" } else { "" };
    VmView {
        boot_nonce: vm.boot_nonce,
        booted: vm.booted.to_string(),
        has_sasl: true,
        handler_permanent: vm.handler_permanent.map(String::from),
        handler_current: vm.handler_current.map(String::from),
        code,
        code_detail: code_detail.to_owned(),
        applications: vm.applications,
        environment: Vec::new(),
    }
}

fn pointer_file(bytes: Option<&[u8]>) -> PointerFile {
    match bytes.map(StartErl::parse) {
        None => PointerFile::Absent,
        Some(Ok(target)) => PointerFile::Points(target),
        Some(Err(error)) => PointerFile::Torn { reason: chain(&error) },
    }
}

fn script_file(bytes: Option<&[u8]>) -> ScriptFile {
    match bytes.map(pointer::script_version) {
        None | Some(Ok(None)) => ScriptFile::Follows,
        Some(Ok(Some(version))) => ScriptFile::Names(version),
        Some(Err(error)) => ScriptFile::Torn { reason: chain(&error) },
    }
}
