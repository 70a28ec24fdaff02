//! Appup files, which describe how to upgrade one application between versions. OTP's `systools` consumes them;
//! relupd only validates them and drafts missing ones.

use crate::diff::{ChangeKind, ModuleChange};
use crate::ids::ApplicationVersion;
use crate::terms::{FormatError, Term, TermReader};
use std::collections::BTreeSet;

const READER: TermReader = TermReader { file: "appup" };

/// Behaviours whose processes hold state that a new version may have to migrate.
const WITH_STATE: [&str; 7] = [
    "gen_server",
    "gen_statem",
    "gen_event",
    "gen_fsm",
    "Elixir.GenServer",
    "Elixir.GenStage",
    "Elixir.Agent",
];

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

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum AppupError {
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error("the appup is for version {found}, but the release has {expected}; hint: fix its first element")]
    Version { found: String, expected: ApplicationVersion },
}

/// Drafts an appup from how each module changed and which behaviours it declares.
#[must_use]
pub fn template(from: &ApplicationVersion, to: &ApplicationVersion, modules: &[&ModuleChange]) -> String {
    let up: Vec<String> = modules.iter().map(|module| instruction(module, ChangeKind::Added)).collect();
    let down: Vec<String> = modules.iter().map(|module| instruction(module, ChangeKind::Removed)).collect();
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

/// The high-level instruction for a module. The downgrade deletes the modules that the upgrade adds.
fn instruction(module: &ModuleChange, direction: ChangeKind) -> String {
    let name = Term::atom(&module.module);
    match (module.change, direction) {
        (ChangeKind::Added, ChangeKind::Added) | (ChangeKind::Removed, ChangeKind::Removed) => {
            format!("{{add_module, {name}}}")
        }
        (ChangeKind::Added | ChangeKind::Removed, _) => format!("{{delete_module, {name}}}"),
        (ChangeKind::Changed, _) => changed(&name, &module.behaviours),
    }
}

fn changed(name: &Term, behaviours: &BTreeSet<String>) -> String {
    let has = |name: &str| behaviours.contains(name);
    if has("supervisor") || has("Elixir.Supervisor") {
        format!("{{update, {name}, supervisor}}")
    } else if WITH_STATE.iter().any(|behaviour| has(behaviour)) {
        format!("{{update, {name}, {{advanced, []}}}}")
    } else {
        format!("{{load_module, {name}}}")
    }
}
