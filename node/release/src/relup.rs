//! The `relup` file: the instructions for hot upgrades from other versions to this one, and for the downgrades back.

use crate::ids::ReleaseVersion;
use crate::terms::{FormatError, Term, TermReader};
use std::collections::BTreeSet;
use std::fmt;

const READER: TermReader = TermReader { file: "relup" };

/// Modules whose functions start and stop children.
const SUPERVISORS: [&str; 3] = ["supervisor", "Elixir.Supervisor", "Elixir.DynamicSupervisor"];

/// The content of a `relup` file.
#[derive(Clone, Debug, PartialEq)]
pub struct Relup {
    pub version: ReleaseVersion,
    /// Upgrades from other versions to `version`.
    pub up: Vec<RelupScript>,
    /// Downgrades from `version` to other versions.
    pub down: Vec<RelupScript>,
}

/// The instructions between the relup's `version` and one other version.
#[derive(Clone, Debug, PartialEq)]
pub struct RelupScript {
    pub other: ReleaseVersion,
    /// The release handler returns it to its caller.
    pub description: Term,
    /// In execution order.
    pub instructions: Vec<Instruction>,
}

/// The script for an upgrade or a downgrade, and the script that reverses it, if any.
#[derive(Clone, Debug, PartialEq)]
pub struct Scripts {
    pub forward: RelupScript,
    pub back: Option<RelupScript>,
    pub is_upgrade: bool,
}

/// Whether a relup is applied to upgrade, or to return to the older release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Up,
    Down,
}

impl Scripts {
    /// OTP first looks for an upgrade in the target's relup, then for a downgrade in the running version's relup
    /// (release_handler(3), `install_release`), so both directions come from the same file.
    #[must_use]
    pub fn between([from, to]: [&ReleaseVersion; 2], [current, target]: [Option<&Relup>; 2]) -> Option<Self> {
        let up = target.and_then(|relup| Some((relup.up_from(from)?, relup.down_to(from), true)));
        let down = current.and_then(|relup| Some((relup.down_to(to)?, relup.up_from(to), false)));
        up.or(down).map(|(forward, back, is_upgrade)| Self {
            forward: forward.clone(),
            back: back.cloned(),
            is_upgrade,
        })
    }

    fn instructions(&self) -> impl Iterator<Item = &Instruction> {
        self.back.iter().chain([&self.forward]).flat_map(|script| &script.instructions)
    }

    /// The modules whose code is replaced in either direction.
    #[must_use]
    pub fn replaced(&self) -> BTreeSet<String> {
        self.instructions().filter_map(Instruction::replaced_module).map(str::to_owned).collect()
    }

    /// The modules whose processes OTP suspends or stops in either direction, searching the whole VM for them.
    #[must_use]
    pub fn suspended(&self) -> BTreeSet<String> {
        let modules = self.instructions().flat_map(|instruction| match instruction {
            Instruction::Suspend(modules) | Instruction::Stop(modules) => modules.clone(),
            _ => Vec::new(),
        });
        modules.collect()
    }

    /// Whether the release handler's check has side effects: it runs the instructions before the point of no return.
    #[must_use]
    pub fn acts_when_checked(&self) -> bool {
        let instructions = self.forward.instructions.iter();
        let mut before = instructions.take_while(|one| !matches!(one, Instruction::PointOfNoReturn));
        before.any(|one| !matches!(one, Instruction::LoadObjectCode { .. }))
    }
}

impl Relup {
    /// Parses `{Vsn, [{From,Descr,Instructions}], [{To,Descr,Instructions}]}`. An unknown instruction is not an
    /// error: see [`Instruction::Unknown`].
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        let term = READER.only_term(bytes)?;
        let Some([version, up, down]) = term.as_tuple() else {
            return READER.mismatch("{Version, Up, Down}", &term);
        };
        Ok(Self {
            version: READER.text(version, "the release's version, a string")?,
            up: scripts(up)?,
            down: scripts(down)?,
        })
    }

    /// The script that upgrades from `from`. Like the release handler, this uses the first match.
    #[must_use]
    pub fn up_from(&self, from: &ReleaseVersion) -> Option<&RelupScript> {
        self.up.iter().find(|script| script.other == *from)
    }

    /// The script that downgrades to `to`.
    #[must_use]
    pub fn down_to(&self, to: &ReleaseVersion) -> Option<&RelupScript> {
        self.down.iter().find(|script| script.other == *to)
    }

    /// Versions from which it upgrades without restarting the emulator.
    #[must_use]
    pub fn hot_up_from(&self) -> BTreeSet<ReleaseVersion> {
        hot(&self.up)
    }

    /// Versions to which it downgrades without restarting the emulator.
    #[must_use]
    pub fn hot_down_to(&self) -> BTreeSet<ReleaseVersion> {
        hot(&self.down)
    }
}

impl RelupScript {
    /// Whether one of its instructions restarts the emulator.
    #[must_use]
    pub fn restarts_emulator(&self) -> bool {
        self.instructions.iter().any(Instruction::restarts_emulator)
    }

    /// The modules that it loads or removes.
    #[must_use]
    pub fn replaced_modules(&self) -> BTreeSet<&str> {
        self.instructions.iter().filter_map(Instruction::replaced_module).collect()
    }

    /// The names of the instructions that apply to a module, except `load_object_code`, which only reads the code.
    #[must_use]
    pub fn instructions_for(&self, module: &str) -> Vec<String> {
        let has = |modules: &[String]| modules.iter().any(|one| one == module);
        let name = |instruction: &Instruction| match instruction {
            Instruction::Load { module: one, .. } => (one == module).then_some("load"),
            Instruction::Remove { module: one, .. } => (one == module).then_some("remove"),
            Instruction::Purge(modules) => has(modules).then_some("purge"),
            Instruction::Suspend(modules) => has(modules).then_some("suspend"),
            Instruction::Resume(modules) => has(modules).then_some("resume"),
            Instruction::CodeChange { modules, .. } => has(modules).then_some("code_change"),
            Instruction::Stop(modules) => has(modules).then_some("stop"),
            Instruction::Start(modules) => has(modules).then_some("start"),
            _ => None,
        };
        self.instructions.iter().filter_map(name).map(str::to_owned).collect()
    }

    /// The modules whose processes it has convert their state.
    pub fn converted_modules(&self) -> impl Iterator<Item = (&str, CodeChange)> {
        let converted = self.instructions.iter().filter_map(|instruction| match instruction {
            Instruction::CodeChange { direction, modules } => Some((modules, *direction)),
            _ => None,
        });
        converted
            .flat_map(|(modules, direction)| modules.iter().map(move |module| (module.as_str(), direction)))
    }

    /// Whether it starts and stops children of supervisors itself.
    #[must_use]
    pub fn handles_children(&self) -> bool {
        self.calls(&SUPERVISORS).next().is_some()
    }

    /// The calls to functions of these modules, with their arguments.
    fn calls(&self, modules: &[&str]) -> impl Iterator<Item = (&str, &Term)> {
        self.instructions.iter().filter_map(|instruction| match instruction {
            Instruction::Apply { module, function, arguments } if modules.contains(&module.as_str()) => {
                Some((function.as_str(), arguments))
            }
            _ => None,
        })
    }

    /// The functions that it calls directly, as `module:function`. relupd cannot know what they do, so it shows their
    /// names to operators.
    #[must_use]
    pub fn applied_functions(&self) -> BTreeSet<String> {
        let mut functions = BTreeSet::new();
        for instruction in &self.instructions {
            if let Instruction::Apply { module, function, arguments: _ } = instruction {
                functions.insert(format!("{module}:{function}"));
            }
        }
        functions
    }
}

fn hot(scripts: &[RelupScript]) -> BTreeSet<ReleaseVersion> {
    scripts.iter().filter(|script| !script.restarts_emulator()).map(|script| script.other.clone()).collect()
}

fn scripts(term: &Term) -> Result<Vec<RelupScript>, FormatError> {
    READER.list(term, "a list of scripts")?.iter().map(script).collect()
}

fn script(term: &Term) -> Result<RelupScript, FormatError> {
    let Some([other, description, instructions]) = term.as_tuple() else {
        return READER.mismatch("{Version, Description, Instructions}", term);
    };
    let instructions = READER.list(instructions, "a list of instructions")?;
    Ok(RelupScript {
        other: READER.text(other, "the other version, a string")?,
        description: description.clone(),
        instructions: instructions.iter().map(Instruction::from_term).collect(),
    })
}

/// A low-level instruction of a relup, as the release handler executes it (OTP manual, appup).
#[derive(Clone, Debug, PartialEq)]
pub enum Instruction {
    /// Reads object code into memory. Comes before the point of no return.
    LoadObjectCode { application: String, version: String, modules: Vec<String> },
    /// From here on, a failure restarts the node.
    PointOfNoReturn,
    /// Makes previously read object code the module's current code.
    Load { module: String, pre_purge: PurgeMode, post_purge: PurgeMode },
    /// Marks a module's current code as old.
    Remove { module: String, pre_purge: PurgeMode, post_purge: PurgeMode },
    /// Kills the processes that run old code, and removes that code.
    Purge(Vec<String>),
    /// Suspends the processes of modules.
    Suspend(Vec<String>),
    /// Resumes the processes of modules.
    Resume(Vec<String>),
    /// Makes suspended processes migrate their state.
    CodeChange { direction: CodeChange, modules: Vec<String> },
    /// Stops processes through their supervisors.
    Stop(Vec<String>),
    /// Starts the stopped processes again.
    Start(Vec<String>),
    /// Waits for other nodes.
    SyncNodes,
    /// Calls an arbitrary function, whose effect relupd cannot know.
    Apply { module: String, function: String, arguments: Term },
    /// Restarts into the new emulator, then continues.
    RestartNewEmulator,
    /// Restarts the emulator at the end.
    RestartEmulator,
    /// The release handler does not know this instruction.
    Unknown(Term),
}

/// What happens to processes that still run old code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeMode {
    /// They are killed.
    Brutal,
    /// The upgrade is refused, or the old code stays until they exit.
    Soft,
}

/// Whether a state is migrated for an upgrade or a downgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodeChange {
    Up,
    Down,
}

impl Instruction {
    #[must_use]
    pub fn from_term(term: &Term) -> Self {
        let known = match term {
            Term::Atom(name) => from_atom(name),
            Term::Tuple(parts) => from_tuple(parts),
            _ => None,
        };
        known.unwrap_or_else(|| Self::Unknown(term.clone()))
    }

    #[must_use]
    pub const fn restarts_emulator(&self) -> bool {
        matches!(self, Self::RestartEmulator | Self::RestartNewEmulator)
    }

    /// The module that it loads or removes.
    #[must_use]
    pub fn replaced_module(&self) -> Option<&str> {
        match self {
            Self::Load { module, .. } | Self::Remove { module, .. } => Some(module),
            _ => None,
        }
    }
}

/// Human-readable: the instruction's name, followed by its targets.
impl fmt::Display for Instruction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = |modules: &[String]| modules.join(", ");
        match self {
            Self::LoadObjectCode { application, version, modules } => {
                write!(f, "load_object_code {application}-{version}: {}", listed(modules))
            }
            Self::PointOfNoReturn => f.write_str("point_of_no_return"),
            Self::Load { module, pre_purge: _, post_purge } => write!(f, "load {module} ({post_purge})"),
            Self::Remove { module, pre_purge: _, post_purge } => write!(f, "remove {module} ({post_purge})"),
            Self::Purge(modules) => write!(f, "purge {}", listed(modules)),
            Self::Suspend(modules) => write!(f, "suspend {}", listed(modules)),
            Self::Resume(modules) => write!(f, "resume {}", listed(modules)),
            Self::CodeChange { direction: CodeChange::Up, modules } => {
                write!(f, "code_change up {}", listed(modules))
            }
            Self::CodeChange { direction: CodeChange::Down, modules } => {
                write!(f, "code_change down {}", listed(modules))
            }
            Self::Stop(modules) => write!(f, "stop {}", listed(modules)),
            Self::Start(modules) => write!(f, "start {}", listed(modules)),
            Self::SyncNodes => f.write_str("sync_nodes"),
            Self::Apply { module, function, arguments } => {
                write!(f, "apply {module}:{function} {arguments}")
            }
            Self::RestartNewEmulator => f.write_str("restart_new_emulator"),
            Self::RestartEmulator => f.write_str("restart_emulator"),
            Self::Unknown(term) => write!(f, "unknown: {term}"),
        }
    }
}

impl fmt::Display for PurgeMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Brutal => "brutal_purge",
            Self::Soft => "soft_purge",
        })
    }
}

fn from_atom(name: &str) -> Option<Instruction> {
    match name {
        "point_of_no_return" => Some(Instruction::PointOfNoReturn),
        "restart_emulator" => Some(Instruction::RestartEmulator),
        "restart_new_emulator" => Some(Instruction::RestartNewEmulator),
        _ => None,
    }
}

fn from_tuple(parts: &[Term]) -> Option<Instruction> {
    match parts {
        [tag, argument] => from_pair(tag.as_atom()?, argument),
        [tag, mode, modules] if tag.as_atom() == Some("code_change") => {
            let direction = match mode.as_atom()? {
                "up" => CodeChange::Up,
                "down" => CodeChange::Down,
                _ => return None,
            };
            Some(Instruction::CodeChange { direction, modules: code_changed(modules)? })
        }
        [tag, _, _] if tag.as_atom() == Some("sync_nodes") => Some(Instruction::SyncNodes),
        _ => None,
    }
}

fn from_pair(tag: &str, argument: &Term) -> Option<Instruction> {
    match tag {
        "load_object_code" => {
            let [application, version, names] = argument.as_tuple()? else { return None };
            Some(Instruction::LoadObjectCode {
                application: application.as_atom()?.to_owned(),
                version: version.as_text()?.into_owned(),
                modules: modules(names)?,
            })
        }
        "load" => {
            let (module, pre_purge, post_purge) = replacement(argument)?;
            Some(Instruction::Load { module, pre_purge, post_purge })
        }
        "remove" => {
            let (module, pre_purge, post_purge) = replacement(argument)?;
            Some(Instruction::Remove { module, pre_purge, post_purge })
        }
        "purge" => modules(argument).map(Instruction::Purge),
        "resume" => modules(argument).map(Instruction::Resume),
        "stop" => modules(argument).map(Instruction::Stop),
        "start" => modules(argument).map(Instruction::Start),
        "suspend" => argument.as_list()?.iter().map(suspend).collect::<Option<_>>().map(Instruction::Suspend),
        "code_change" => {
            Some(Instruction::CodeChange { direction: CodeChange::Up, modules: code_changed(argument)? })
        }
        "apply" => {
            let [module, function, arguments] = argument.as_tuple()? else { return None };
            Some(Instruction::Apply {
                module: module.as_atom()?.to_owned(),
                function: function.as_atom()?.to_owned(),
                arguments: arguments.clone(),
            })
        }
        _ => None,
    }
}

fn modules(term: &Term) -> Option<Vec<String>> {
    term.as_list()?.iter().map(|module| module.as_atom().map(str::to_owned)).collect()
}

fn code_changed(term: &Term) -> Option<Vec<String>> {
    let pairs = term.as_list()?.iter();
    pairs
        .map(|pair| match pair.as_tuple()? {
            [module, _] => module.as_atom().map(str::to_owned),
            _ => None,
        })
        .collect()
}

fn replacement(term: &Term) -> Option<(String, PurgeMode, PurgeMode)> {
    let [module, pre, post] = term.as_tuple()? else { return None };
    Some((module.as_atom()?.to_owned(), purge(pre)?, purge(post)?))
}

fn purge(term: &Term) -> Option<PurgeMode> {
    match term.as_atom()? {
        "brutal_purge" => Some(PurgeMode::Brutal),
        "soft_purge" => Some(PurgeMode::Soft),
        _ => None,
    }
}

/// The module in `Module` or `{Module, Timeout}`.
fn suspend(term: &Term) -> Option<String> {
    let module = if let Some([module, _timeout]) = term.as_tuple() { module } else { term };
    module.as_atom().map(str::to_owned)
}
