//! Checks that a relup can move a VM from one release to another and back.

use crate::disk::{RegisteredRelease, RegisteredReleases};
use crate::layout::{Layout, ReleaseTree};
use relupd_core::driver::CheckResult;
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::checks::{failed, not_hot};
use relupd_host::files::{AtPath, PathError, ReadResult, read_optional};
use relupd_release::FormatError;
use relupd_release::beam::Beam;
use relupd_release::relup::{Instruction, Relup, RelupScript};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug)]
pub(super) struct ReleasePair {
    pub(super) registered: RegisteredReleases,
    pub(super) from: ReleaseVersion,
    pub(super) to: ReleaseVersion,
    /// Set if `to` is not placed, in which case its entry exists only in `registered`.
    pub(super) unplaced: Option<UnplacedRelease>,
}

/// The known files of a release that is not placed.
#[derive(Clone, Debug)]
pub(super) struct UnplacedRelease {
    pub(super) relup: Option<Vec<u8>>,
}

const REMEDY: &str =
    "run `relupctl release relup --derive --from OLD --to NEW`, or fix the appup and rebuild the release";

/// The remedy for a relup that can upgrade but not downgrade.
const ONE_WAY: &str = "add downgrade instructions to the appups and regenerate the relup, set \
                       `method = \"restart\"`, or set `relup-down = \"warn\"` in [upgrade.checks]";

/// The script for a transition, and the script that reverses it, if any.
#[derive(Clone, Debug)]
pub(super) struct UsableRelup {
    forward: RelupScript,
    back: Option<RelupScript>,
    is_upgrade: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RelupProblem {
    #[error("{0} or {1} is not registered in RELEASES")]
    Unregistered(ReleaseVersion, ReleaseVersion),
    #[error("release {0} has no relup")]
    NoRelup(ReleaseVersion),
    #[error("cannot parse the relup of {of}: {error}")]
    Unreadable { of: ReleaseVersion, error: FormatError },
    #[error("the relup of {of} covers only the opposite direction between {of} and {other}")]
    OtherWay { of: ReleaseVersion, other: ReleaseVersion },
    #[error("the relup of {of} has no entry for {other}")]
    Unknown { of: ReleaseVersion, other: ReleaseVersion },
    #[error("{0}, and {1}")]
    Neither(Box<RelupProblem>, Box<RelupProblem>),
    #[error("the relup restarts the emulator")]
    Restarts,
    #[error("the relup has an unknown instruction: {0}")]
    Instruction(String),
    #[error("the relup loads {application}-{version}, which is not in the release")]
    Library { application: String, version: String },
    #[error("{0} is missing or is not a BEAM file")]
    Module(PathBuf),
}

impl ReleasePair {
    pub(super) fn placed(registered: RegisteredReleases, from: &ReleaseVersion, to: &ReleaseVersion) -> Self {
        Self { registered, from: from.clone(), to: to.clone(), unplaced: None }
    }

    pub(super) fn entries(&self) -> Option<(&RegisteredRelease, &RegisteredRelease)> {
        self.registered.entry(&self.from).zip(self.registered.entry(&self.to))
    }

    pub(super) fn same_erts(&self) -> CheckResult {
        match self.entries() {
            Some((from, to)) if from.erts == to.erts => CheckResult::Passed,
            Some((from, to)) => {
                let reason = format!("{} uses ERTS {}, {} uses {}", self.from, from.erts, self.to, to.erts);
                not_hot(reason, "build both releases with the same OTP version")
            }
            None => {
                let reason = format!("{} or {} is not registered in RELEASES", self.from, self.to);
                not_hot(reason, "plan again; a rollout registers missing releases while it prepares")
            }
        }
    }
}

/// Finds the relup and checks both of its scripts, including the modules they load. OTP first looks for an upgrade in
/// the target's relup, then for a downgrade in the running version's relup (release_handler(3), `install_release`), so
/// both directions come from the same file.
pub(super) fn read(layout: &Layout, pair: &ReleasePair) -> ReadResult<UsableRelup, RelupProblem> {
    let Some((from, to)) = pair.entries() else {
        return Ok(Err(RelupProblem::Unregistered(pair.from.clone(), pair.to.clone())));
    };
    let of_target = match &pair.unplaced {
        None => relup_of(layout, &pair.to)?,
        Some(unplaced) => parsed(unplaced.relup.as_deref(), &pair.to),
    };
    let upwards = of_target.and_then(|relup| {
        scripts_of(&pair.to, &pair.from, relup.up_from(&pair.from), relup.down_to(&pair.from), true)
    });
    let found = match upwards {
        Ok(scripts) => Ok(scripts),
        Err(up_problem) => relup_of(layout, &pair.from)?
            .and_then(|relup| {
                scripts_of(&pair.from, &pair.to, relup.down_to(&pair.to), relup.up_from(&pair.to), false)
            })
            .map_err(|down_problem| RelupProblem::Neither(up_problem.into(), down_problem.into())),
    };
    let found = match found {
        Ok(scripts) => scripts,
        Err(problem) => return Ok(Err(problem)),
    };
    let back = found.back.iter().map(|script| (script, from, Some(layout.tree(&pair.from))));
    let code_of_target = pair.unplaced.is_none().then(|| layout.tree(&pair.to));
    for (script, target, code) in [(&found.forward, to, code_of_target)].into_iter().chain(back) {
        if let Some(problem) = fault(script, target, code.as_ref())? {
            return Ok(Err(problem));
        }
    }
    Ok(Ok(found))
}

fn scripts_of(
    of: &ReleaseVersion,
    other: &ReleaseVersion,
    forward: Option<&RelupScript>,
    back: Option<&RelupScript>,
    is_upgrade: bool,
) -> Result<UsableRelup, RelupProblem> {
    let (of, other) = (of.clone(), other.clone());
    match (forward, back) {
        (Some(forward), back) => {
            Ok(UsableRelup { forward: forward.clone(), back: back.cloned(), is_upgrade })
        }
        (None, Some(_)) => Err(RelupProblem::OtherWay { of, other }),
        (None, None) => Err(RelupProblem::Unknown { of, other }),
    }
}

fn relup_of(layout: &Layout, version: &ReleaseVersion) -> ReadResult<Relup, RelupProblem> {
    let path = layout.release(version).join("relup");
    Ok(parsed(read_optional(&path).at(&path)?.as_deref(), version))
}

fn parsed(relup: Option<&[u8]>, version: &ReleaseVersion) -> Result<Relup, RelupProblem> {
    let bytes = relup.ok_or_else(|| RelupProblem::NoRelup(version.clone()))?;
    Relup::parse(bytes).map_err(|error| RelupProblem::Unreadable { of: version.clone(), error })
}

/// Why the running VM could not execute a script. `code` is the tree with the target's modules, if it is placed.
fn fault(
    script: &RelupScript,
    target: &RegisteredRelease,
    code: Option<&ReleaseTree>,
) -> Result<Option<RelupProblem>, PathError> {
    for instruction in &script.instructions {
        match instruction {
            Instruction::RestartEmulator | Instruction::RestartNewEmulator => {
                return Ok(Some(RelupProblem::Restarts));
            }
            Instruction::Unknown(term) => {
                return Ok(Some(RelupProblem::Instruction(term.to_string())));
            }
            Instruction::LoadObjectCode { application, version, modules } => {
                let registered = target.applications.iter().find(|(name, _)| name.as_str() == application);
                if registered.is_none_or(|(_, known)| known.as_str() != version) {
                    let (application, version) = (application.clone(), version.clone());
                    return Ok(Some(RelupProblem::Library { application, version }));
                }
                let Some(tree) = code else { continue };
                let ebin = tree.libraries().join(format!("{application}-{version}")).join("ebin");
                for module in modules {
                    let beam = ebin.join(format!("{module}.beam"));
                    if !is_beam(&beam)? {
                        return Ok(Some(RelupProblem::Module(beam)));
                    }
                }
            }
            Instruction::PointOfNoReturn
            | Instruction::Load { .. }
            | Instruction::Remove { .. }
            | Instruction::Purge(_)
            | Instruction::Suspend(_)
            | Instruction::Resume(_)
            | Instruction::CodeChange { .. }
            | Instruction::Stop(_)
            | Instruction::Start(_)
            | Instruction::SyncNodes
            | Instruction::Apply { .. } => {}
        }
    }
    Ok(None)
}

/// A plain BEAM file starts with `FOR1`, a compressed one with the gzip magic number.
fn is_beam(path: &Path) -> Result<bool, PathError> {
    if !path.try_exists().at(path)? {
        return Ok(false);
    }
    let mut magic = Vec::new();
    File::open(path).and_then(|file| file.take(4).read_to_end(&mut magic)).at(path)?;
    Ok(magic == b"FOR1" || magic.starts_with(&[0x1f, 0x8b]))
}

/// The results of `relup` and `relup-down`.
pub(super) fn relup_results(read: &Result<UsableRelup, RelupProblem>) -> [CheckResult; 2] {
    match read {
        Err(problem) => [not_hot(problem.to_string(), REMEDY), CheckResult::Passed],
        Ok(UsableRelup { back: Some(_), .. }) => [CheckResult::Passed, CheckResult::Passed],
        Ok(UsableRelup { back: None, is_upgrade, .. }) => {
            let reason = "the relup cannot be reversed, so a rollback would need a restart";
            // An irreversible upgrade is an oversight, so the check fails. An irreversible downgrade uses a restart.
            let back = if *is_upgrade { failed(reason, ONE_WAY) } else { not_hot(reason, REMEDY) };
            [CheckResult::Passed, back]
        }
    }
}

impl UsableRelup {
    fn scripts(&self) -> impl Iterator<Item = (&RelupScript, &'static str)> {
        let back = self.back.iter().map(|script| (script, "rollback"));
        std::iter::once((&self.forward, "forward")).chain(back)
    }

    /// A changed module that the relup omits would silently keep its old code until the next restart.
    pub(super) fn covers(&self, changed: &BTreeSet<String>) -> CheckResult {
        for (script, direction) in self.scripts() {
            let replaced = script.replaced_modules();
            let forgotten: Vec<_> =
                changed.iter().map(String::as_str).filter(|module| !replaced.contains(module)).collect();
            if !forgotten.is_empty() {
                let modules = forgotten.join(", ");
                let reason =
                    format!("the relup's {direction} script omits {modules}, leaving old code loaded");
                return not_hot(reason, "add the modules to the appup and regenerate the relup");
            }
        }
        CheckResult::Passed
    }

    /// Whether the release handler's check has side effects: it runs the instructions before the point of no return.
    pub(super) fn acts_when_checked(&self) -> bool {
        let instructions = self.forward.instructions.iter();
        let mut before = instructions.take_while(|one| !matches!(one, Instruction::PointOfNoReturn));
        before.any(|one| !matches!(one, Instruction::LoadObjectCode { .. }))
    }

    /// Modules whose processes OTP suspends or stops, searching the whole VM for them.
    pub(super) fn suspended(&self) -> BTreeSet<String> {
        let stopped = |script: &RelupScript| {
            let instructions = script.instructions.iter();
            let modules = instructions.filter_map(|instruction| match instruction {
                Instruction::Stop(modules) => Some(modules.clone()),
                _ => None,
            });
            modules.flatten().collect::<Vec<_>>()
        };
        let suspended = self.scripts().flat_map(|(script, _)| script.suspended_modules()).map(str::to_owned);
        suspended.chain(self.scripts().flat_map(|(script, _)| stopped(script))).collect()
    }

    /// Modules whose code is replaced in either direction.
    pub(super) fn replaced(&self) -> BTreeSet<String> {
        self.scripts().flat_map(|(script, _)| script.replaced_modules()).map(str::to_owned).collect()
    }
}

/// `native-modules`: none of these modules loads native code. Reloading such a module loads a second copy of its
/// library, and the first copy's state is lost unless the library supports upgrades, so it needs a restart.
pub(super) fn check_native_modules(
    releases: &[(ReleaseTree, &RegisteredRelease)],
    modules: &BTreeSet<String>,
) -> Result<CheckResult, PathError> {
    let ebin_of = |(tree, release): &(ReleaseTree, &RegisteredRelease)| {
        let libraries = tree.libraries();
        release.directories().map(|name| libraries.join(name).join("ebin")).collect::<Vec<_>>()
    };
    let directories: BTreeSet<PathBuf> = releases.iter().flat_map(ebin_of).collect();
    let mut native = BTreeSet::new();
    for directory in &directories {
        for module in modules {
            let path = directory.join(format!("{module}.beam"));
            let Some(content) = read_optional(&path).at(&path)? else { continue };
            // The `relup` check reports unreadable modules.
            if Beam::parse(&content).is_ok_and(|beam| beam.interface.loads_nif()) {
                native.insert(module.as_str());
            }
        }
    }
    if native.is_empty() {
        return Ok(CheckResult::Passed);
    }
    let named: Vec<&str> = native.into_iter().collect();
    let reason = format!("the relup replaces modules that load native code: {}", named.join(", "));
    Ok(not_hot(reason, "upgrade by restart, or leave these modules unchanged"))
}
