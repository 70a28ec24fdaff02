//! Reads the relup in the release root, and checks that the release handler could run it.

use crate::root::disk::{RegisteredRelease, RegisteredReleases};
use crate::root::layout::{Layout, ReleaseTree};
use relupd_core::ids::ReleaseVersion;
use relupd_core::{Message, message};
use relupd_host::files::{AtPath, PathError, ReadResult, read_optional};
use relupd_release::relup::{Instruction, Relup, RelupScript, Scripts};
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

/// Finds the scripts between two placed releases and checks them, including the modules that they load.
pub(crate) fn read(
    layout: &Layout,
    registered: &RegisteredReleases,
    [from, to]: [&ReleaseVersion; 2],
) -> ReadResult<Scripts, Message> {
    let Some((source, target)) = registered.entry(from).zip(registered.entry(to)) else {
        return Ok(Err(message!("{from} or {to} is not registered in RELEASES")));
    };
    let (current, next) = (relup_of(layout, from)?, relup_of(layout, to)?);
    let Some(scripts) = Scripts::between([from, to], [current.as_ref().ok(), next.as_ref().ok()]) else {
        let (of_next, of_current) = (lack(next, to, from), lack(current, from, to));
        return Ok(Err(message!("{of_next}, and {of_current}").with_hints_of(&of_next)));
    };
    let back = scripts.back.iter().map(|script| (script, source, from));
    for (script, target, version) in [(&scripts.forward, target, to)].into_iter().chain(back) {
        if let Some(problem) = fault(script, target, &layout.tree(version))? {
            return Ok(Err(problem));
        }
    }
    Ok(Ok(scripts))
}

/// Why the relup of `of` is of no use.
fn lack(relup: Result<Relup, Message>, of: &ReleaseVersion, other: &ReleaseVersion) -> Message {
    match relup {
        Err(problem) => problem,
        Ok(relup) if relup.up_from(other).or(relup.down_to(other)).is_some() => {
            message!("the relup of {of} covers only the opposite direction between {of} and {other}")
        }
        Ok(_) => message!("the relup of {of} has no entry for {other}"),
    }
}

fn relup_of(layout: &Layout, version: &ReleaseVersion) -> ReadResult<Relup, Message> {
    let path = layout.release(version).join("relup");
    let Some(bytes) = read_optional(&path).at(&path)? else {
        return Ok(Err(message!("release {version} has no relup")));
    };
    let relup = Relup::parse(&bytes);
    Ok(relup.map_err(|error| message!("cannot parse the relup of {version}: {error}").with_hints_of(&error)))
}

/// Why the running VM could not execute a script. `tree` has the target's modules.
fn fault(
    script: &RelupScript,
    target: &RegisteredRelease,
    tree: &ReleaseTree,
) -> Result<Option<Message>, PathError> {
    for instruction in &script.instructions {
        match instruction {
            Instruction::RestartEmulator | Instruction::RestartNewEmulator => {
                return Ok(Some(message!("the relup restarts the emulator")));
            }
            Instruction::Unknown(term) => {
                return Ok(Some(message!("the relup has an unknown instruction: {term}")));
            }
            Instruction::LoadObjectCode { application, version, modules } => {
                let registered = target.applications.iter().find(|(name, _)| name.as_str() == application);
                if registered.is_none_or(|(_, known)| known.as_str() != version) {
                    let problem =
                        message!("the relup loads {application}-{version}, which is not in the release");
                    return Ok(Some(problem));
                }
                let ebin = tree.libraries().join(format!("{application}-{version}")).join("ebin");
                for module in modules {
                    let beam = ebin.join(format!("{module}.beam"));
                    if !is_beam(&beam)? {
                        return Ok(Some(message!("{} is missing or is not a BEAM file", beam.display())));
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
