//! Appup files, which describe how to upgrade one application between versions. OTP's `systools` consumes them;
//! relupd only validates them and drafts missing ones.

use crate::beam::Interface;
use crate::compare::{ChangeKind, ModuleChange};
use crate::ids::ApplicationVersion;
use crate::terms::{FormatError, Term, TermReader};
use std::collections::BTreeSet;

const READER: TermReader = TermReader { file: "appup" };

/// Checks that an `.appup` file starts with `{Vsn, [{UpFrom, Instructions}], [{DownTo, Instructions}]}` for this
/// version. More terms may follow: Ranch ships the appups of earlier versions there, and OTP ignores them.
pub fn check(content: &[u8], version: &ApplicationVersion) -> Result<(), AppupError> {
    let term = READER.first_term(content)?;
    let Some([own, Term::List(_), Term::List(_)]) = term.as_tuple() else {
        return Ok(READER.mismatch("{Version, UpFrom, DownTo}", &term)?);
    };
    match own.as_text() {
        Some(text) if text == version.as_str() => Ok(()),
        Some(text) => Err(AppupError::Version { found: text.into_owned(), expected: version.clone() }),
        None => Ok(READER.mismatch("a version, a string", own)?),
    }
}

/// Whether the appup has an upgrade from this version. Only OTP evaluates patterns, so any pattern counts if
/// `accepts_patterns` is set.
#[must_use]
pub fn may_cover(content: &[u8], from: &str, accepts_patterns: bool) -> bool {
    let Ok(term) = READER.first_term(content) else { return false };
    let upgrades = term.as_tuple().and_then(|parts| parts.get(1)?.as_list()).unwrap_or_default();
    let mut versions = upgrades.iter().filter_map(|entry| entry.as_tuple()?.first());
    versions.any(|version| {
        version.as_text().as_deref() == Some(from) || (accepts_patterns && version.as_bytes().is_some())
    })
}

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum AppupError {
    #[error(transparent)]
    #[diagnostic(transparent)]
    Format(#[from] FormatError),
    #[error("the appup is for version {found}, but the release has {expected}")]
    #[diagnostic(help("fix its first element"))]
    Version { found: String, expected: ApplicationVersion },
}

/// Drafts an appup from how each module changed and which callbacks it has.
#[must_use]
pub fn template(from: &ApplicationVersion, to: &ApplicationVersion, modules: &[&ModuleChange]) -> String {
    // OTP loads one module at a time, so a caller must never get ahead of its callees.
    let mut ordered = callees_first(modules);
    ordered.sort_by_key(|module| match module.change {
        ChangeKind::Added => 0,
        ChangeKind::Changed => 1,
        ChangeKind::Removed => 2,
    });
    let up: Vec<String> = ordered.iter().map(|module| instruction(module, ChangeKind::Added)).collect();
    let down: Vec<String> =
        ordered.iter().rev().map(|module| instruction(module, ChangeKind::Removed)).collect();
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

/// Among modules that call each other, the order is arbitrary.
fn callees_first<'m>(modules: &[&'m ModuleChange]) -> Vec<&'m ModuleChange> {
    let (mut ordered, mut seen) = (Vec::new(), BTreeSet::new());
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
fn instruction(module: &ModuleChange, direction: ChangeKind) -> String {
    let name = Term::atom(&module.module);
    match (module.change, direction) {
        (ChangeKind::Added, ChangeKind::Added) | (ChangeKind::Removed, ChangeKind::Removed) => {
            format!("{{add_module, {name}}}")
        }
        (ChangeKind::Added | ChangeKind::Removed, _) => format!("{{delete_module, {name}}}"),
        (ChangeKind::Changed, _) => changed(&name, module.interface()),
    }
}

fn changed(name: &Term, interface: Option<&Interface>) -> String {
    match interface {
        Some(interface) if interface.is_supervisor() => format!("{{update, {name}, supervisor}}"),
        Some(interface) if interface.has_code_change() => format!("{{update, {name}, {{advanced, []}}}}"),
        Some(_) | None => format!("{{load_module, {name}}}"),
    }
}
