//! Programs that run as the app's user and in its environment: tasks run once per rollout, and hooks run around each
//! stop and start.

use super::check;
use super::template::check_text;
use crate::Message;
use crate::toml_reader::{POSITIVE, Section};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Programs {
    /// Run in this order, on one node, before the rollout changes any node.
    pub tasks: Vec<Task>,
    pub hooks: Hooks,
    /// The spec says `task = []`, so its migrations run in another way. Stored from format 16 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_no_task: bool,
}

/// A command from the release being deployed, such as a database migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// Shown in messages.
    pub name: String,
    /// A program inside the release, and its arguments, which may use node variables.
    pub run: Vec<String>,
    pub if_unknown: IfUnknown,
}

/// What to do if a task's outcome is unknown, for example because its host lost power.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IfUnknown {
    /// An operator decides.
    Ask,
    /// The task runs again.
    Again,
}

/// Each hook is a program and its arguments, which may use node variables. relupd appends an argument that describes
/// what is happening to the app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hooks {
    /// Runs before relupd stops the app.
    pub before_stop: Vec<String>,
    /// Runs once an app that relupd has started is healthy.
    pub after_start: Vec<String>,
    /// For each run.
    pub timeout: Duration,
}

/// The name under which the hook appears among an app's health checks.
pub const AFTER_START: &str = "after_start";

impl Default for Hooks {
    fn default() -> Self {
        Self { before_stop: Vec::new(), after_start: Vec::new(), timeout: Duration::from_secs(30) }
    }
}

impl Programs {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Every string that may use node variables.
    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        let tasks = self.tasks.iter().flat_map(|task| &task.run);
        tasks.chain(&self.hooks.before_stop).chain(&self.hooks.after_start)
    }
}

/// Reads `[[task]]` and `[hooks]`.
pub(super) fn programs(root: &mut Section<'_, '_>) -> Programs {
    let is_set = root.has("task");
    let mut tasks: Vec<Task> = Vec::new();
    for mut section in root.sections("task") {
        let run = section.strings("run").unwrap_or_default();
        // The release is the same on every node, so the program's path cannot use variables.
        check_command(&section, "run", &run, |program| {
            run.first().map_or(Ok(()), |written| check::is_plain(written))?;
            check::relative_program(program).map(drop)
        });
        let name = section.string("name").unwrap_or_else(|| "task".to_owned());
        if name.trim().is_empty() || tasks.iter().any(|other| other.name == name) {
            section.reject("name", format_args!("{name:?} is empty or taken; give each task a unique name"));
        }
        let if_unknown = section.choice(
            "if_unknown",
            &[("ask", IfUnknown::Ask), ("again", IfUnknown::Again)],
            IfUnknown::Ask,
        );
        tasks.push(Task { name, run, if_unknown });
        section.finish();
    }
    Programs { needs_no_task: is_set && tasks.is_empty(), tasks, hooks: hooks(root) }
}

fn hooks(root: &mut Section<'_, '_>) -> Hooks {
    let mut section = root.section("hooks");
    let mut hook = |key| {
        let command = section.strings(key);
        if let Some(command) = &command {
            check_command(&section, key, command, |program| match Path::new(program).is_absolute() {
                true => Ok(()),
                false => check::relative_program(program).map(drop),
            });
        }
        command.unwrap_or_default()
    };
    let (before_stop, after_start) = (hook("before_stop"), hook("after_start"));
    let timeout = section.duration("timeout", POSITIVE, Hooks::default().timeout);
    section.finish();
    Hooks { before_stop, after_start, timeout }
}

fn check_command(
    section: &Section<'_, '_>,
    key: &str,
    command: &[String],
    is_program: impl Fn(&str) -> Result<(), Message>,
) {
    let Some((program, arguments)) = command.split_first() else {
        return section.reject(
            key,
            "empty; specify the program and its arguments, e.g. [\"bin/shop\", \"eval\", \"..\"]",
        );
    };
    check_text(section, key, program, is_program);
    for argument in arguments {
        check_text(section, key, argument, |_| Ok(()));
    }
}
