//! Drafts an appup for an application that lacks one.

use crate::beam::Interface;
use crate::diff::kind::ChangeKind;
use crate::diff::library_modules::ModuleChange;
use relupd_release::ApplicationVersion;
use relupd_release::relup::Direction;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

/// Drafts an appup from how each module changed and which callbacks it has.
#[must_use]
pub fn appup_template(
    from: &ApplicationVersion,
    to: &ApplicationVersion,
    modules: &[&ModuleChange],
) -> String {
    // OTP loads one module at a time, so a caller must never get ahead of its callees.
    let mut ordered = callees_first(modules);
    ordered.sort_by_key(|module| match module.change {
        ChangeKind::Added => 0,
        ChangeKind::Changed => 1,
        ChangeKind::Removed => 2,
    });
    let up: Vec<String> = ordered.iter().map(|module| instruction(module, Direction::Up)).collect();
    let down: Vec<String> = ordered.iter().rev().map(|module| instruction(module, Direction::Down)).collect();
    let side = |instructions: &[String]| {
        let list = instructions.join(",\n    ");
        format!("[{{{},\n   [{list}]}}]", Term::string(from.as_str()))
    };
    format!(
        "%% Review each line: a changed state needs code_change/3, and a process is suspended during\n\
         %% its update.\n\
         {{{},\n {},\n {}}}.\n",
        Term::string(to.as_str()),
        side(&up),
        side(&down)
    )
}

/// Sorts the modules so that each follows those that it calls. Among modules that call each other, the order is arbitrary.
fn callees_first<'m>(modules: &[&'m ModuleChange]) -> Vec<&'m ModuleChange> {
    let mut ordered = Vec::new();
    let mut seen = BTreeSet::new();
    let mut stack: Vec<_> = modules.iter().rev().map(|module| (*module, false)).collect();
    while let Some((module, has_callees_listed)) = stack.pop() {
        if has_callees_listed {
            ordered.push(module);
        } else if seen.insert(&module.module) {
            let callees: BTreeSet<_> = module
                .interface()
                .into_iter()
                .flat_map(|one| one.imports())
                .map(|(module, ..)| module)
                .collect();
            stack.push((module, true));
            stack.extend(
                modules.iter().filter(|one| callees.contains(one.module.as_str())).map(|one| (*one, false)),
            );
        }
    }
    ordered
}

/// The high-level instruction for a module. The downgrade deletes the modules that the upgrade adds.
fn instruction(module: &ModuleChange, direction: Direction) -> String {
    let name = Term::atom(&module.module);
    match (module.change, direction) {
        (ChangeKind::Added, Direction::Up) | (ChangeKind::Removed, Direction::Down) => {
            format!("{{add_module, {name}}}")
        }
        (ChangeKind::Added, Direction::Down) | (ChangeKind::Removed, Direction::Up) => {
            format!("{{delete_module, {name}}}")
        }
        (ChangeKind::Changed, _) => instruction_for_changed_module(&name, module.interface()),
    }
}

fn instruction_for_changed_module(name: &Term, interface: Option<&Interface>) -> String {
    match interface {
        Some(interface) if interface.is_supervisor() => format!("{{update, {name}, supervisor}}"),
        Some(interface) if interface.has_code_change() => format!("{{update, {name}, {{advanced, []}}}}"),
        Some(_) | None => format!("{{load_module, {name}}}"),
    }
}
