//! The changed modules as an appup sees them: in their own application, even if that belongs to OTP, or if a consolidated
//! protocol takes their place.

use super::kind::ChangeKind;
use crate::beam::{self, Beam, Interface};
use crate::releases::{Program, Programs, have_same_content};
use relupd_release::ApplicationName;
use relupd_release::manifest::ManifestEntry;
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleChange {
    pub application: ApplicationName,
    pub module: String,
    pub change: ChangeKind,
    /// Both versions, as far as they exist and can be parsed.
    pub(super) beams: [Option<Beam>; 2],
}

impl ModuleChange {
    /// The interface in the second release, or in the first if the module was removed.
    pub(crate) fn interface(&self) -> Option<&Interface> {
        self.beams.iter().flatten().next_back().map(|beam| &beam.interface)
    }
}

/// The changed modules of the applications that `is_wanted` selects.
pub(crate) fn compare(
    programs: Programs<'_>,
    is_wanted: impl Fn(&ApplicationName) -> bool,
) -> Vec<ModuleChange> {
    let mut modules = BTreeMap::<_, [_; 2]>::new();
    for (side, program) in programs.both().into_iter().enumerate() {
        for application in program.info.applications.iter().filter(|one| is_wanted(&one.name)) {
            for (file_name, file) in program.manifest.below(&format!("lib/{application}/ebin/")) {
                if let Some(module) = file_name.strip_suffix(".beam") {
                    modules.entry((&application.name, module)).or_default()[side] = Some(file);
                }
            }
        }
    }
    let mut changed = Vec::new();
    for ((application, module), files) in modules {
        if code_differs(programs.to, files) {
            changed.push(ModuleChange {
                application: application.clone(),
                module: module.to_owned(),
                change: ChangeKind::between(files),
                beams: files.map(|file| programs.to.parse_beam(file?)),
            });
        }
    }
    changed
}

fn code_differs(program: &Program<'_>, files: [Option<&ManifestEntry>; 2]) -> bool {
    let [Some(before), Some(after)] = files else { return true };
    if have_same_content(files) {
        return false;
    }
    match [before, after].map(|file| beam::code_digest(&program.content(file))) {
        [Ok(old), Ok(new)] => old != new,
        // If a module cannot be parsed, any change in it counts.
        _ => true,
    }
}
